"""Several domains in one run, and prompts without answers: how they are read, ordered and given to teachers."""

import json
from collections import Counter
from pathlib import Path

import pytest

from raft_ray.auto import choose_settings
from raft_ray.checks.preflight import preflight
from raft_ray.config import DEFAULT_MODEL, Method, Target, settings
from raft_ray.config.training_plan import Teacher
from raft_ray.data.run_tables import RunTables
from raft_ray.data.stored_rows import Reading, stored_table, write_table
from raft_ray.distill.order import RowOrder, mix_domains
from raft_ray.errors import DataError
from raft_ray.evaluate.questions import load_questions
from raft_ray.refine.schema import with_targets

QUOTES = Path(__file__).parents[3] / "examples" / "quotes.csv"
TWO = ["data.domains={sums: {train: sums.jsonl, test: sums_test.jsonl, share: 0.25}, law: {train: law.csv}}"]


@pytest.fixture(autouse=True)
def files(workspace):
    for name, first in (("sums", 0), ("sums_test", 50), ("more.test", 70)):
        rows = [{"question": f"What is {n} + 1?", "answer": str(n + 1)} for n in range(first, first + 6)]
        (workspace / f"{name}.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    (workspace / "law.csv").write_text("prompt,output\n" + "".join(f"Is act {n} in force?,It is.\n" for n in range(4)))
    (workspace / "prompts.jsonl").write_text("".join(f'{{"prompt": "Count to {n}."}}\n' for n in range(30)))


def test_each_row_knows_its_domain_in_the_runs_copy_too(workspace):
    config = settings.load("smoke", [*TWO, "data.limit=5"])
    table = RunTables().read(config, "train")
    write_table(table, Reading({}, {}, [], []), workspace / "rows.parquet")

    assert (config.data.train, config.data.test) == (["sums.jsonl", "law.csv"], ["sums_test.jsonl"])
    assert stored_table(workspace / "rows.parquet").domains == {"sums": range(5), "law": range(5, 9)}
    assert (table[5].index, table[5].file) == (5, "law.csv")
    assert table.without({0}).domains == {"sums": range(4), "law": range(4, 8)}


def test_a_stored_config_with_domains_loads_and_can_be_asked_other_questions(workspace):
    config = settings.load("smoke", TWO)
    settings.save(config, workspace / "config.yaml")

    assert settings.load(str(workspace)) == settings.load(config) == config
    assert settings.load(str(workspace), ["data.test=law.csv"]).data.test == "law.csv"


def test_a_list_of_test_files_names_a_domain_for_each():
    config = settings.load("smoke", ["data.test=[sums_test.jsonl,more.test.jsonl]", "eval.domain_rows=4"])
    asked = load_questions(config, list(RunTables().read(config, "test")))

    assert Counter(row.domain for row in asked.domain) == {"sums_test": 4, "more-test": 4}


@pytest.mark.parametrize("shares", [[0.25, 0.75], [0.25, None], [None, 0.75]])
def test_every_step_has_each_domains_share_and_every_row_has_its_epochs(shares):
    order = RowOrder(rows=25, batch=8, epochs=2, seed=0, mix=mix_domains([20, 5], shares, 8))
    steps = [order.batch_of(step) for step in range(order.steps)]
    uses = Counter(each.row for step in steps for each in step)

    assert all(sum(each.row < 20 for each in step) == 2 and len(step) == 8 for step in steps)
    assert [uses[row] for row in range(20)] == [2] * 20
    assert min(uses[row] for row in range(20, 25)) == 24
    assert len({each for step in steps for each in step}) == 8 * order.steps


def test_rehearsal_is_held_to_the_original_beside_any_other_teacher():
    keys = [*TWO, "teacher.path=big", "data.domains.law.teacher=http://127.0.0.1:9/v1", "distill.rehearsal.rows=2"]
    plan = settings.load("raft", keys).plan

    assert plan.teachers == [Teacher("big"), Teacher("http://127.0.0.1:9/v1"), Teacher()]
    assert plan.teacher_of("rehearsal") == Teacher()


def test_prompts_alone_are_rows_only_if_a_teacher_is_named(tiny_model):
    keys = ["data.train=[prompts.jsonl,sums.jsonl]", "data.limit=null", "run.baselines=[]"]
    with pytest.raises(DataError, match="30 of 36 rows cannot be used"):
        preflight(settings.load("smoke", keys))

    config = settings.load(
        "smoke", [*keys, f"teacher.path={tiny_model}", "refine.enabled=false", "distill.target=gold"]
    )
    prepared = preflight(config)

    assert any("only the teacher teaches them (30)" in note for note in prepared.notes)
    assert len(with_targets(prepared.train, config)) == 36
    assert len(with_targets(prepared.train, settings.for_method(config, "sft"))) == 6
    config.data.train = "prompts.jsonl"
    with pytest.raises(DataError, match="has prompts alone, and sft trains on answers"):
        preflight(config, others=[settings.for_method(config, "sft")])


def test_auto_distils_prompts_alone_into_an_adapter_and_rehearses(tiny_model):
    keys = ["model.path=random:tiny", f"teacher.path={tiny_model}", "data.train=prompts.jsonl"]
    config = settings.load("auto", keys)
    choose_settings(config)

    assert (config.distill.method, config.target) == (Method.raft, Target.gold)
    assert config.plan.needs_rollouts
    assert config.learner.lora.rank
    assert config.distill.rehearsal.rows
    assert (config.eval.every, config.eval.table_rows, config.learner.measure_lr) == (0, 0, False)


@pytest.mark.parametrize(
    ("keys", "has_bucket"),
    [
        (["data.train=prompts.jsonl"], True),
        (["data.train=prompts.jsonl", "distill.divergence=reverse"], True),
        (["data.train=prompts.jsonl", "distill.divergence=sampled"], False),
        (["data.train=prompts.jsonl", "distill.tail_bucket=false"], False),
        (["data.train=sums.jsonl"], False),
    ],
)
def test_auto_holds_the_tail_down_where_the_divergence_is_the_only_loss(tiny_model, keys, has_bucket):
    config = settings.load("auto", ["model.path=random:tiny", f"teacher.path={tiny_model}", *keys])
    choose_settings(config)

    assert config.plan.table.tail_bucket == has_bucket


@pytest.mark.parametrize(
    ("teacher", "keys", "fuser"),
    [(DEFAULT_MODEL, [], "teacher"), (DEFAULT_MODEL, ["refine.fuser=none"], "none"), ("null", [], "none")],
)
def test_auto_has_a_larger_teacher_solve_what_the_student_cannot(teacher, keys, fuser, workspace):
    keys = ["model.path=random:tiny", f"teacher.path={teacher}", f"data.train={QUOTES}", "run.dir=run", *keys]
    config = settings.load("auto", keys)
    choose_settings(config)
    (workspace / "run").mkdir()
    settings.save(config, workspace / "run" / "config.yaml")
    resumed = settings.load("auto", [*keys, "run.resume=true"])
    choose_settings(resumed)

    assert config.refine.fuser == fuser
    assert [model.path for model in config.refine.models.values()] == [teacher] * (fuser == "teacher")
    assert config.plan.uses_distillation == (teacher != "null")
    assert resumed.refine == config.refine
