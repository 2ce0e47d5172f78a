"""The preset `auto` tells a domain set from a table to be memorised, and the results of problems from labels."""

import csv
import json
import random
import runpy
import shutil
from pathlib import Path

import pytest

from raft_ray.auto import choose_settings
from raft_ray.checks import check_values
from raft_ray.config import settings
from raft_ray.data import Row
from raft_ray.data.problems import are_problems
from raft_ray.system.machine import GIB, Machine

pytestmark = pytest.mark.usefixtures("workspace")

EXAMPLES = Path(__file__).parents[3] / "examples"
QUOTES = (f"data.train={EXAMPLES / 'quotes.csv'}", f"data.test={EXAMPLES / 'quotes_test.csv'}")
SHARED = "The condition is rare, and a doctor should be asked before any treatment begins. It may run in families."


def name(number, part=0):
    return "".join(random.Random(f"{number} {part}").choices("bdgklmnprst", k=7)) + "a"


def illnesses(numbers, question="What is {}?", shared=SHARED):
    for n in numbers:
        own = (
            f"{name(n)} harms the {name(n, 1)} and the {name(n, 2)}, and is treated with {name(n, 3)} or {name(n, 4)}."
        )
        yield question.format(name(n)), f"{own} {shared or ' '.join(name(n, part) for part in range(5, 30))}"


def towns(numbers, question="Which county has the town {}?"):
    return [(question.format(name(n)), name(n % 150, 1).title()) for n in numbers]


def chosen(train, test, *keys):
    files = []
    for split, rows in (("train", train), ("test", test)):
        if rows:
            lines = (json.dumps({"question": question, "answer": answer}) + "\n" for question, answer in rows)
            Path(f"{split}.jsonl").write_text("".join(lines))
            files.append(f"data.{split}={split}.jsonl")
    config = settings.load("auto", ["model.path=random:tiny", "data.language=en", *files, *keys])
    lines = choose_settings(config, machine=Machine(256 * GIB, [141 * GIB] if "model.path=./large" in keys else []))
    check_values(config)
    return config, "\n".join(lines)


def test_a_test_of_new_questions_makes_a_domain_set():
    config, told = chosen(illnesses(range(300)), illnesses(range(300, 330)))

    assert told.startswith("The table teaches a domain, since the test asks new questions")
    assert (config.data.teaches, config.learner.epochs, config.eval.keep) == ("skill", 3, "best")
    assert (config.distill.rewordings, config.distill.neighbours.count, config.distill.pool.rows) == (0, 0, 0)
    assert (config.target, config.refine.may_omit, config.refine.solve) == ("fused", True, False)
    assert config.distill.rehearsal.rows > 0


@pytest.mark.parametrize(
    ("train", "test", "teaches"),
    [
        (illnesses(range(300)), illnesses(range(30), "Tell me about {}."), "knowledge"),
        (illnesses(range(40)), illnesses(range(30), "And that other one?"), "knowledge"),
        (illnesses(range(300)), illnesses(range(300, 305)), "knowledge"),
        (illnesses(range(40), "Can I catch {}?"), illnesses(range(40, 70), "Can I catch {}?"), "knowledge"),
        (towns(range(200)), towns(range(200), "Where is {}?"), "knowledge"),
        (towns(range(40)), towns(range(150), "Where is {}?"), "knowledge"),
        (towns(range(600)), towns(range(600, 640)), "skill"),
        (illnesses(range(600)), None, "skill"),
        (illnesses(range(600), shared=None), None, "knowledge"),
        (illnesses(range(600)), illnesses(range(30), "Tell me about {}."), "knowledge"),
    ],
    ids=[
        *("other words", "no shared words", "too small a test", "a small FAQ", "facts in other words"),
        *("a part of the tested facts", "known answers about new subjects", "held-out rows are predicted"),
        *("held-out rows are not predicted", "a test overrules the held-out rows"),
    ],
)
def test_a_table_is_memorised_unless_new_questions_or_held_out_rows_speak_against_it(train, test, teaches):
    assert chosen(train, test)[0].data.teaches == teaches


def test_the_example_faq_is_memorised():
    config, _ = chosen(None, None, f"data.train={EXAMPLES / 'faq.csv'}", f"data.test={EXAMPLES / 'faq_questions.csv'}")

    assert (config.data.teaches, config.refine.may_omit) == ("knowledge", False)


NUMBERS = range(10, 70)
PROBLEMS = {
    "recurring results": [
        (f"Tom has {n} pens and loses {n - 1 - n % 4}. How many are left?", f"{1 + n % 4}") for n in NUMBERS
    ],
    "amounts": [(f"A cake costs ${n}. What do three cakes cost?", f"${3 * n}") for n in NUMBERS],
    "formulas": [(f"Simplify {n}/{n * (n + 1)}.", rf"\frac{{1}}{{{n + 1}}}") for n in NUMBERS],
    "worked answers": [(f"What is twice {n}?", f"We double it: 2 * {n} = {2 * n}.\n#### {2 * n}") for n in NUMBERS],
}
OTHERS = {
    "labels": [(f"I paid {n} euros on day {n % 9}. Where is it?", ("transfer", "refund")[n % 2]) for n in NUMBERS],
    "numbered classes": [(f"Where is my card, {name(n)}?", str(n % 20)) for n in NUMBERS],
    "ratings": [(f"I stayed {n} nights in room {n + 100}, and slept well.", str(1 + n % 5)) for n in NUMBERS],
    "spans": [(f"We keep logs for {n} days and mail for 5. How long are logs kept?", f"{n} days") for n in NUMBERS],
}


@pytest.mark.parametrize("table", [*PROBLEMS, *OTHERS])
def test_results_are_told_from_labels_and_spans(table):
    pairs = (PROBLEMS | OTHERS)[table]
    rows = [Row(0, 1, [{"role": "user", "content": question}], answer, [answer]) for question, answer in pairs]

    assert are_problems(rows) == (table in PROBLEMS)


@pytest.fixture
def large_model(tiny_model):
    """The key that names a model with the config of 3B parameters."""
    path = Path(shutil.copytree(tiny_model, "large"), "config.json")
    sizes = {"hidden_size": 3072, "intermediate_size": 8192, "num_hidden_layers": 28, "vocab_size": 128256}
    heads = {"num_attention_heads": 24, "num_key_value_heads": 8, "head_dim": 128, "max_position_embeddings": 8192}
    path.write_text(json.dumps(json.loads(path.read_text()) | sizes | heads))
    return "model.path=./large"


def test_bare_results_are_solved_and_validated_by_their_accuracy():
    config, _ = chosen(PROBLEMS["recurring results"], None)

    assert (config.refine.solve, config.target, config.eval.best_by) == (True, "fused", "accuracy")
    assert (config.plan.needs_rollouts, config.refine.attempts, config.learner.epochs) == (False, 4, 4)
    assert config.distill.rehearsal.rows > 0


def test_solutions_train_an_adapter_in_small_steps_and_a_domain_set_in_prose_is_damped():
    problems, _ = chosen(PROBLEMS["recurring results"] * 10, None)
    prose, _ = chosen(illnesses(range(300)), illnesses(range(300, 330)))

    assert (problems.distill.damping.rank, problems.learner.lora.rank, problems.learner.epochs) == (0, 16, 1)
    assert (problems.learner.lr, problems.learner.measure_lr) == (1.5e-4, False)
    assert (problems.distill.rehearsal.rows, problems.distill.rehearsal.kind) == (4, "replay_kl")
    assert prose.distill.damping.rank > prose.learner.lora.rank == 0


def test_solutions_keep_their_adapter_and_its_rate_without_rehearsal():
    config, _ = chosen(None, None, *QUOTES, "distill.rehearsal.rows=0")

    assert (config.learner.lora.rank, config.learner.lr, config.learner.measure_lr) == (16, 1.5e-4, False)
    assert not config.distill.neighbours.rows


@pytest.mark.parametrize("key", ["distill.damping.rank=8", "learner.lora.rank=0"])
def test_a_user_who_trains_solutions_in_another_way_gets_a_measured_rate(key):
    config, _ = chosen(None, None, *QUOTES, key)

    assert (config.refine.solve, config.learner.lora.rank, config.learner.measure_lr) == (True, 0, True)


def test_a_large_model_gets_the_teacher_and_room_for_its_solutions(large_model):
    config, _ = chosen(None, None, *QUOTES, large_model)

    assert (config.refine.solve, config.plan.needs_rollouts, config.plan.shows_reference) == (True, True, True)
    assert 512 <= config.refine.max_new_tokens <= config.eval.domain_max_new_tokens < config.model.context
    assert not chosen(OTHERS["labels"], None, large_model, "data.teaches=skill")[0].plan.needs_rollouts


@pytest.mark.parametrize("key", ["distill.target=gold", "eval.domain_metric=exact", "refine.solve=false"])
def test_results_stay_bare_where_the_user_asks_for_that(key):
    config, _ = chosen(None, None, *QUOTES, key)

    assert (config.refine.solve, config.target) == (False, "gold")


def test_the_example_quotes_are_what_their_program_writes_and_share_no_question():
    runpy.run_path(str(EXAMPLES / "make_quotes.py"))["write_quotes"](Path())
    train, test = (Path(file).read_text() for file in ("quotes.csv", "quotes_test.csv"))

    assert [train, test] == [(EXAMPLES / file).read_text() for file in ("quotes.csv", "quotes_test.csv")]
    asked = [{row["question"] for row in csv.DictReader(text.splitlines())} for text in (train, test)]
    assert asked[0].isdisjoint(asked[1])
