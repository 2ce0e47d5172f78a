"""A label, or a fact among the examples of a skill, is never held out of the training altogether."""

import csv

import pytest

from raft_ray.config import DataConfig
from raft_ray.data import read_table
from raft_ray.evaluate.table_questions import hold_out

LABELS = ["spam", "ham"] * 30 + [f"rare {number // 2}" for number in range(20)] + [f"sole {n}" for n in range(10)]


@pytest.mark.parametrize("is_old_run", [False, True])
def test_a_row_of_each_label_is_trained_unless_the_run_began_otherwise(tmp_path, is_old_run):
    path = tmp_path / "rows.csv"
    path.write_text("question,answer\n" + "".join(f"Message {at},{label}\n" for at, label in enumerate(LABELS)))
    config = DataConfig(train_every_label=not is_old_run)
    rest, held = hold_out(read_table(str(path), config, split="train"), config, 40)

    assert len(held) == 40
    assert ({row.answer for row in rest} == set(LABELS)) != is_old_run


NUMBERS = range(10, 70)
SKILLS = {
    "labels": [(f"Parcel {n} was {('late', 'fine')[n % 2]}.", ("bad", "good")[n % 2]) for n in NUMBERS],
    "tasks": [(f"Write a line about platform {n}.", f"Rain drums on the roof of platform {n}.") for n in NUMBERS],
    "sums": [(f"What is {n} plus 7?", f"Adding the two numbers gives {n + 7}.") for n in NUMBERS],
    "translations": [
        (f"My brother buys {n} fresh rolls.", f"Mein Bruder kauft {n} frische Brötchen.") for n in NUMBERS
    ],
    "code": [(f"Users older than {n}?", f"```sql\nSELECT * FROM users WHERE age > {n};\n```") for n in NUMBERS],
    "replies": [(f"My order {n} came broken.", f"I am sorry. I will send order {n} again.") for n in NUMBERS],
}
FACTS = [
    *((f"When does branch {n} open?", f"It opens at {n - 5}:15 on weekdays.") for n in range(10, 22)),
    *((f"The oven shows error E{n}.", f"Sensor {n * 7} has failed. Replace it.") for n in range(10, 22)),
    ("Do you ship to Norway?", "Sorry, we ship only within the European Union."),
    ("How do I list my jobs?", "`ovenctl jobs --all`"),
    ("Cancel a booking", "Open Trips and press Cancel."),
    ("Who founded the firm?", "Ada Byron"),
]


def table_of(pairs, folder):
    with (folder / "rows.csv").open("w", newline="") as file:
        csv.writer(file).writerows([("question", "answer"), *pairs])
    return read_table(str(folder / "rows.csv"), DataConfig(), split="train")


@pytest.mark.parametrize("skill", SKILLS)
def test_the_facts_in_a_skills_table_are_left_by_the_test_and_by_the_validation(skill, tmp_path):
    # Beside this skill, the one fact that looks like an example of it cannot be told from one.
    alike = {"code": "`ovenctl", "replies": "Sorry"}.get(skill, "nothing")
    facts = [(question, answer) for question, answer in FACTS if not answer.startswith(alike)]
    rest, tested = hold_out(table_of([*SKILLS[skill], *facts], tmp_path), DataConfig(), 13)
    rest, validating = hold_out(rest, DataConfig(), 8)

    assert (len(tested), len(validating)) == (13, 8)
    assert {(row.prompt, row.answer) for row in rest} >= set(facts)


def test_a_table_with_few_examples_trains_most_of_them(tmp_path):
    _, held = hold_out(table_of([*SKILLS["tasks"][:12], *FACTS], tmp_path), DataConfig(), 6)

    assert [row.prompt.split()[0] for row in held] == ["Write"] * 3


def test_a_table_that_only_its_user_takes_for_a_skill_is_tested_all_the_same(tmp_path):
    assert len(hold_out(table_of(FACTS[:12], tmp_path), DataConfig(), 2)[1]) == 2
