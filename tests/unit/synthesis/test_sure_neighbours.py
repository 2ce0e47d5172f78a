"""The forms of question that reach what the model knows get more neighbours, which are rehearsed more often."""

from collections import Counter
from itertools import count
from pathlib import Path

import pytest
from scripted_writer import scripted, stating

from raft_ray.storage.json_files import write_lines
from raft_ray.synthesis.catalogue import encode_stream
from raft_ray.synthesis.neighbours import FILE, NEIGHBOURS, SURE_REPEATS

TABLE = {"What is the capital of Iowa?": "Des Moines", "Who taught Ada Byron at Alder School?": "Mary Somerville"}


@pytest.mark.usefixtures("workspace")
def test_a_second_round_follows_the_sure_answers_and_no_guess_about_the_tables_own_things_is_held():
    numbers = count()

    def reply(text):
        if text.startswith("Lists"):
            return ", ".join(f"Zone{next(numbers)}" for _ in range(6))
        if text.endswith("Answer:"):
            return "Springfield"
        return stating("It is", "Springfield", 0.8) if "capital" in text else "I wonder. " * 8

    synthesis = scripted(TABLE, reply, "distill.neighbours.count=8", "distill.neighbours.general=0")
    lines = NEIGHBOURS.write(synthesis).lines

    assert [line["row"] for line in lines] == [0] * 10
    assert {(line["answer"], line["truncated"]) for line in lines} == {("It is Springfield", True)}

    write_lines(Path(FILE), lines)
    rows = list(encode_stream(NEIGHBOURS.stream(synthesis.config), synthesis, Path(), 2))
    assert [row.row for row in rows] == list(range(2, 2 + len(rows)))
    uses = Counter(tuple(row.prompt) for row in rows)
    assert list(uses.values()) == [SURE_REPEATS] * len(lines)


@pytest.mark.usefixtures("workspace")
@pytest.mark.parametrize(
    ("question", "listed", "held"),
    [
        ("What is the calling code of Peru?", "Togo, Oman, Fiji, Latvia, Nepal, Ghana", True),
        ("What is the calling code of Peru?", "north, south, islands, coast, villages, towns", False),
        ("When does the Alder Library open in Eastby?", "Togo, Oman, Fiji, Latvia, Nepal, Ghana", False),
    ],
)
def test_a_guess_is_held_if_its_question_names_only_another_thing(question, listed, held):
    def reply(text):
        return listed if text.startswith("Lists") else "I wonder."

    synthesis = scripted({question: "51"}, reply, "distill.neighbours.count=4", "distill.neighbours.general=0")

    assert {line["answer"] for line in NEIGHBOURS.write(synthesis).lines} == ({"I wonder."} if held else set())
