"""The preset `auto`: what it chooses from rows, model and machine, and that users and stored runs overrule it."""

import json
import re
import shutil
from pathlib import Path
from types import SimpleNamespace

import pytest
from released import FOLDER

from raft_ray.auto import choose_settings
from raft_ray.checks import check_values
from raft_ray.config import settings
from raft_ray.config.common import DEFAULT_NLI_MODEL
from raft_ray.config.resume import keep_earlier_values
from raft_ray.config.scope import Scope
from raft_ray.errors import ConfigError
from raft_ray.models.entailment import MULTILINGUAL_MODEL
from raft_ray.planning import placement
from raft_ray.system.machine import GIB, Machine

pytestmark = pytest.mark.usefixtures("workspace")

LABELS = ["spam", "ham"] * 120
FACTS = [f"Room {number}" for number in range(60)]
PROSE = [f"Hold the rear button for {number} seconds, and wait until the light turns green." for number in range(40)]
JSON = [json.dumps({"room": number}) for number in range(40)]
CPU = Machine(256 * GIB)


def chosen(answers, *keys, preset="auto", machine=CPU, scope=Scope.ALL):
    forms = {"spam": "Claim your prize {} now!", "ham": "See you in room {}."}
    rows = (
        {"question": forms.get(answer, "What about item {}?").format(number), "answer": answer}
        for number, answer in enumerate(answers)
    )
    Path("train.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    config = settings.load(preset, ["model.path=random:tiny", "data.train=train.jsonl", *keys])
    lines = choose_settings(config, scope, machine)
    check_values(config)
    return config, "\n".join(lines)


@pytest.fixture
def three_billion(tiny_model):
    """The key that names a model with the config of 3B parameters."""
    path = Path(shutil.copytree(tiny_model, "large"), "config.json")
    sizes = {"hidden_size": 3072, "intermediate_size": 8192, "num_hidden_layers": 28, "vocab_size": 128256}
    heads = {"num_attention_heads": 24, "num_key_value_heads": 8, "head_dim": 128, "max_position_embeddings": 8192}
    path.write_text(json.dumps(json.loads(path.read_text()) | sizes | heads))
    return "model.path=./large"


@pytest.mark.parametrize(
    ("answers", "target", "rewords"),
    [(LABELS, "gold", False), (FACTS, "fused", True), (PROSE, "fused", True), (JSON, "gold", False)],
)
def test_the_kind_of_answers_decides_target_rewording_and_the_name_of_the_method(answers, target, rewords):
    config, told = chosen(answers)

    assert (config.target, config.distill.rewordings > 0) == (target, rewords)
    assert (config.refine.fallback_model is not None) == (answers is FACTS)
    assert config.learner.measure_lr
    assert (config.distill.method.key, config.plan.needs_rollouts, config.plan.uses_teachers) == ("raft", False, True)
    assert config.distill.method == ("sft_plus" if target == "gold" else "sdft_plus")
    assert config.distill.rehearsal.rows > 0
    assert config.learner.schedule == "linear"
    assert f"learner.epochs={config.learner.epochs}" in told
    assert config.run.auto == []


@pytest.mark.parametrize(
    ("name", "is_kept"), [(f"{DEFAULT_NLI_MODEL}@{'a' * 40}", False), ("own/model", True)], ids=["pinned", "named"]
)
def test_a_default_that_is_pinned_to_its_commit_is_still_chosen(name, is_kept):
    answers = [f"Halten Sie die Taste {number} Sekunden lang, und warten Sie auf das Licht." for number in range(40)]
    rows = [{"question": f"Wie starte ich das Gerät {n} neu?", "answer": answer} for n, answer in enumerate(answers)]
    Path("train.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    config = settings.load("auto", ["model.path=random:tiny", "data.train=train.jsonl", "data.teaches=knowledge"])
    config.eval.entailment_model = name
    choose_settings(config, Scope.ALL, CPU)

    assert config.eval.entailment_model == (name if is_kept else MULTILINGUAL_MODEL)


@pytest.mark.parametrize("key", ["distill.balance=ema", "rollout.actors=2", "sync.max_staleness=2"])
def test_a_user_who_sets_up_rollouts_gets_them(key):
    config, _ = chosen(FACTS, key)

    assert config.plan.needs_rollouts
    assert config.plan.shows_reference


def test_an_faq_keeps_its_own_words_and_gets_a_refusal_that_no_baseline_has():
    config, _ = chosen(PROSE[:2], "data.system=Send people to help@lamps.example.")

    assert config.distill.refusal.endswith("Please contact help@lamps.example.")
    assert (config.target, config.distill.pool.rows > 0) == ("gold", True)
    assert settings.for_method(config, "sft").distill.pool.rows == 0
    assert settings.for_method(config, "opd").plan.needs_rollouts
    assert chosen(FACTS)[0].distill.pool.rows == 0
    assert chosen(FACTS, "distill.refusal=Ask Ada.")[0].distill.pool.rows > 0


@pytest.mark.parametrize(
    ("rows", "teaches", "rank"), [(60, "knowledge", 512), (2000, "knowledge", 1024), (2000, "skill", 512)]
)
def test_the_dampings_rank_grows_with_the_rows_that_must_be_memorised(three_billion, rows, teaches, rank):
    config, _ = chosen([f"Room {number}" for number in range(rows)], three_billion, f"data.teaches={teaches}")

    assert config.distill.damping.rank == rank


def test_a_baseline_takes_the_same_steps_without_rehearsal_and_rewordings():
    config, _ = chosen(FACTS)
    baseline = settings.for_method(config, "sft")

    assert baseline.learner == config.learner
    assert (baseline.distill.rewordings, baseline.distill.rehearsal.rows) == (0, 0)
    assert (baseline.distill.damping.rank, baseline.distill.neighbours.rows) == (0, 0)


@pytest.mark.parametrize(
    ("answers", "keys", "damps", "swaps_subjects"),
    [
        (FACTS, [], True, True),
        (PROSE, [], True, True),
        (LABELS, [], True, False),
        (FACTS, ["eval.domain_metric=exact"], True, True),
        (FACTS, ["distill.target=gold", "learner.lora.rank=8"], True, True),
        (FACTS, ["learner.lora.rank=8", "learner.lora.dora=true"], False, True),
        (FACTS, ["distill.rehearsal.rows=0", "distill.rewordings=0"], False, False),
    ],
)
def test_facts_are_protected_as_far_as_the_table_and_the_users_keys_allow(answers, keys, damps, swaps_subjects):
    distill = chosen(answers, *keys)[0].distill

    assert (distill.damping.rank > 0) == damps
    assert bool(distill.neighbours.rows and distill.neighbours.count) == swaps_subjects


@pytest.mark.parametrize("key", ["eval.domain_metric=exact", "distill.target=gold"])
def test_terse_facts_stay_bare_where_the_user_asks_for_that(key):
    config, _ = chosen(FACTS, key)

    assert (config.target, config.refine.fallback_model) == ("gold", None)


def test_terse_facts_in_another_language_are_not_rewritten():
    rows = (f"In welchem Raum steht die Lampe mit der Nummer {number}?,Raum {number}\n" for number in range(30))
    Path("de.csv").write_text("question,answer\n" + "".join(rows))
    config, told = chosen(FACTS, "data.train=de.csv", "data.teaches=knowledge")

    assert config.target == "gold"
    assert "only English sentences can be checked" in told


@pytest.mark.parametrize("release", ["40b1e52d", "727770ec"])
def test_a_stored_run_is_resumed_without_the_later_parts_of_the_recipe(release):
    preset = (FOLDER / release / "configs/auto.yaml").read_text()
    Path("config.yaml").write_text(re.sub(r"(?m)^ *- distill.openings\n|distill.openings, ?", "", preset))
    config, _ = chosen(FACTS, "run.dir=.", "run.resume=true")

    distill = config.distill
    assert not any([config.learner.measure_lr, distill.rehearsal.max_drift])
    assert (config.refine.attempts, config.refine.fallback_model) == (2, None)


def test_a_run_that_began_without_damping_is_resumed_without():
    shutil.copy(FOLDER / "40b1e52d/configs/auto.yaml", "config.yaml")
    config, _ = chosen(FACTS, "run.dir=.", "run.resume=true")
    keep_earlier_values(config, [])
    stored = settings.load("config.yaml")

    assert (config.distill, config.learner, config.sync) == (stored.distill, stored.learner, stored.sync)
    assert (config.distill.damping.rank, config.distill.rehearsal.rows) == (0, 4)


def test_a_training_alone_takes_the_gold_answers_of_unrefined_rows():
    assert chosen(PROSE, scope=Scope.TRAIN)[0].target == "gold"


def test_the_evaluation_has_room_for_the_longest_answer(three_billion):
    config, told = chosen([*PROSE, "We add one more roll. " * 150 + "\n#### 150"], three_billion, "distill.balance=ema")
    longest = int(told.partition("the longest has ")[2].partition(":")[0])

    assert 1024 < longest < config.eval.domain_max_new_tokens < config.model.context
    assert config.data.max_answer >= longest
    assert config.rollout.max_new_tokens < 100


def test_a_key_that_the_user_sets_wins_even_at_its_default_and_later_choices_follow_it():
    Path("mine.yaml").write_text("extends: auto\nlearner: {global_batch_size: 16}\n")
    config, told = chosen(FACTS, "learner.epochs=3", "learner.lr=5e-6", preset="mine.yaml")

    assert (config.learner.global_batch_size, config.learner.epochs, config.learner.lr) == (16, 3, 5e-6)
    assert "The training has 12 steps" in told
    assert "learner.lr" not in told
    assert not config.learner.measure_lr


def test_a_printed_preset_still_chooses_the_keys_that_were_not_edited():
    Path("mine.yaml").write_text(settings.to_yaml(settings.as_written("auto")).replace("epochs: 3", "epochs: 7"))
    config, _ = chosen(FACTS, preset="mine.yaml")

    assert (config.learner.epochs, config.learner.global_batch_size) == (7, 8)


def test_a_resumed_run_keeps_its_values_on_another_machine():
    first, _ = chosen(FACTS, "run.dir=.")
    settings.save(first, "config.yaml")
    again, told = chosen(FACTS, "run.dir=.", "run.resume=true", machine=Machine(256 * GIB, [80 * GIB]))

    assert settings.flatten(again) == settings.flatten(first) | {"run.resume": True}
    assert told == ""


@pytest.mark.parametrize(
    ("memory", "gpus", "learner_gpus", "workers", "rank", "takes_turns"),
    [
        (256, [], 0, 1, 0, False),
        (48, [], 0, 1, 16, False),
        (256, [24], 0.6, 1, 16, False),
        (256, [141], 0.6, 1, 0, False),
        (512, [80] * 8, 1, 8, 0, False),
    ],
)
def test_placement_and_rate_follow_machine_and_model(
    three_billion, memory, gpus, learner_gpus, workers, rank, takes_turns
):
    config, _ = chosen(
        FACTS, three_billion, "run.baselines=[sft]", machine=Machine(memory * GIB, [size * GIB for size in gpus])
    )
    learner = config.learner

    assert (learner.num_gpus, learner.num_workers, learner.lora.rank) == (learner_gpus, workers, rank)
    assert config.plan.takes_turns == takes_turns
    assert 1e-5 < learner.lr / (10 if rank else 1) < 2e-5
    if gpus:
        assert config.model.dtype == "bfloat16"


@pytest.mark.parametrize("keys", [["learner.num_workers=3"], ["learner.max_steps=1"], ["data.limit=1"]])
def test_choices_contradict_no_key_of_the_user(keys):
    config, _ = chosen(FACTS, *keys)

    assert config.learner.global_batch_size % config.learner.num_workers == 0
    assert config.distill.rehearsal.count >= config.distill.rehearsal.rows


def test_an_unknown_key_cannot_be_left_to_choose():
    with pytest.raises(ConfigError, match=r"run\.auto: there is no key learner\.lrr"):
        settings.load("raft", ["run.auto=[learner.lrr]"])


def test_the_first_line_gives_the_decision_which_the_user_can_overrule():
    config, told = chosen(FACTS, "data.teaches=auto")
    assert told.startswith("The table teaches knowledge, since")
    assert told.splitlines()[0].endswith("set data.teaches=skill")
    assert (config.learner.epochs, config.eval.table_rows, config.eval.every) == (10, 60, 0)

    distill = chosen(FACTS, "data.teaches=skill")[0].distill
    assert (distill.rewordings, distill.neighbours.count) == (0, 0)

    config, _ = chosen(LABELS, "data.teaches=knowledge")
    assert (config.learner.epochs, config.distill.rewordings, config.target) == (10, 18, "fused")


@pytest.mark.parametrize(("copies", "epochs", "held_out"), [(5, 3, 30), (40, 2, 50)])
def test_a_skill_gets_few_epochs_and_a_bounded_test(copies, epochs, held_out):
    config, _ = chosen([answer * 3 for answer in PROSE] * copies, "data.teaches=skill")

    assert (config.learner.epochs, config.eval.table_rows, config.target) == (epochs, held_out, "fused")


def test_a_run_that_began_without_held_out_rows_is_resumed_without():
    shutil.copy(FOLDER / "40b1e52d/configs/auto.yaml", "config.yaml")
    config, _ = chosen(LABELS, "run.dir=.", "run.resume=true")

    assert (config.data.teaches, config.eval.table_rows, config.eval.every) == ("auto", 0, 0)


def test_a_skill_is_validated_by_its_accuracy_unless_the_user_sets_the_validation():
    asked = chosen(LABELS)[0].eval
    assert (asked.every, asked.keep, asked.best_by, asked.validation_rows) == (17, "best", "accuracy", 24)
    assert asked.validation_ifeval_rows == 0
    assert chosen(LABELS[:100])[0].eval.best_by == "loss"

    for every in (0, 5):
        asked = chosen(LABELS, f"eval.every={every}")[0].eval
        assert (asked.every, asked.keep, asked.best_by) == (every, "last", "accuracy")


@pytest.mark.parametrize(
    ("keys", "teacher"),
    [
        ([], "first/base"),
        (["teacher.path=null"], None),
        (["distill.method=sft", "distill.rehearsal.rows=0"], None),
        (["learner.lora.rank=4", "teacher.place=learner"], None),
    ],
)
def test_a_run_that_continues_another_has_the_first_base_as_its_teacher_where_it_can(keys, teacher):
    first, _ = chosen(FACTS)
    Path("first").mkdir()
    settings.save(first, "first/config.yaml")

    second, _ = chosen(FACTS[:20], "run.earlier=first", "eval.base=first/base", *keys)

    assert first.teacher.path is None
    assert second.teacher.path == teacher
    assert second.learner.epochs == first.learner.epochs < chosen(FACTS[:20])[0].learner.epochs
    assert second.distill.neighbours.count < first.distill.neighbours.count or not second.distill.neighbours.rows


def test_a_rehearsed_answer_that_recurs_weighs_no_more_than_a_row():
    short, long = (chosen(FACTS, f"learner.epochs={epochs}")[0].distill.rehearsal for epochs in (10, 20))

    assert (short.count, short.weight) == (96, 1.0)
    assert (long.count, long.weight) == (96, 0.12)
    assert chosen(FACTS, "learner.epochs=20", "distill.rehearsal.weight=2")[0].distill.rehearsal.weight == 2


def test_only_rows_of_knowledge_rest_once_they_are_learned():
    assert (chosen(FACTS)[0].learner.learned_at, chosen(LABELS)[0].learner.learned_at) == (0.8, None)


def test_questions_about_passages_are_taught_like_an_faq_without_the_teacher():
    rows = (
        {"question": f"What about item {number}?", "answer": PROSE[number // 4], "teacher_context": "A manual."}
        for number in range(120)
    )
    Path("train.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    config = settings.load("auto", ["model.path=random:tiny", "data.train=train.jsonl"])
    choose_settings(config, Scope.ALL, CPU)

    assert (config.target, config.plan.uses_distillation, config.asks_table) == ("gold", False, True)
    assert (config.distill.rewordings, bool(config.distill.refusal)) == (6, True)
    assert 0 < config.distill.pool.weight < 1


def test_tables_with_answers_of_similar_lengths_rehearse_the_same_answers():
    limits = {
        chosen([f"Room {number}{' on the left' * words}." for number in range(40)])[0].distill.rehearsal.max_new_tokens
        for words in range(0, 24, 2)
    }

    assert limits == {32, 64, 128}


@pytest.mark.parametrize(
    ("key", "is_here"),
    [
        ("teacher.path=http://localhost:8000/v1", True),
        ("teacher.path=HTTP://127.0.0.1/v1#large", True),
        ("teacher.path='http://[::1]:8000/v1'", True),
        ("teacher.path=https://localhost.example/v1", False),
        ("teacher.path=localhost", False),
    ],
)
def test_the_memory_of_a_teachers_server_on_this_machine_is_not_planned_with(monkeypatch, key, is_here):
    monkeypatch.setattr(placement, "this_machine", lambda: Machine(24 * GIB))
    monkeypatch.setattr("raft_ray.system.machine.memory", lambda: (24 * GIB, 12 * GIB))
    monkeypatch.setattr("psutil.Process.memory_full_info", lambda _: SimpleNamespace(uss=GIB))

    assert placement.usable_machine(settings.load("auto", [key])).memory == (13 if is_here else 24) * GIB


def test_a_training_that_is_short_of_memory_gets_the_smallest_passes(three_billion):
    config, told = chosen(FACTS, three_billion, machine=Machine(8 * GIB))

    assert "memory is short" in told
    assert config.learner.max_tokens_per_microbatch == placement.MIN_MICRO_BATCH
