"""Subjects, neighbours and rewordings, and the files that keep them."""

from pathlib import Path

import pytest
from scripted_writer import CAPITALS, PLACES, scripted

from raft_ray.api import check_rewording
from raft_ray.data.general import general_facts
from raft_ray.distill.encoding import encode
from raft_ray.errors import RaftError
from raft_ray.matching.key_facts import content_words
from raft_ray.models.prompts import row_in_epoch
from raft_ray.report.written_samples import written_samples
from raft_ray.synthesis.catalogue import STREAM_SOURCES
from raft_ray.synthesis.interface import store_texts
from raft_ray.synthesis.neighbours import NEIGHBOURS, general_questions, write_neighbours
from raft_ray.synthesis.rewording import REWORDINGS, encoded_wordings
from raft_ray.synthesis.subjects import find_subjects

pytestmark = pytest.mark.usefixtures("workspace")


def test_the_subject_is_the_rarest_name_and_the_model_can_change_only_capitals():
    synthesis = scripted(CAPITALS, lambda text: "night ferry" if text.endswith("Topic:") else "Who is Ada Byron's son?")
    questions = ["Does Acme ship to Peru?", "Does Acme sell in Chile?", "where is ada byron's grave?"]
    subjects = find_subjects(synthesis, [*questions, "When does the night ferry leave?", "Why?"])

    assert [each and each.name for each in subjects] == ["Peru", "Chile", "Ada Byron", "night ferry", None]
    assert subjects[2].question("Kant") == "Where is Kant's grave?"


def test_neighbours_ask_no_row_and_no_far_fact_and_training_never_sees_the_held_out_ones():
    table = CAPITALS | {"What is the capital of the United Kingdom?": "London"}
    synthesis = scripted(table, lambda _: ", ".join(["Iowa", "peru", "UK", "France", "Texas", "<b>", *PLACES]))
    trained, held = ({each.name for each in write_neighbours(synthesis, 50, held_out=out)} for out in (False, True))

    assert trained
    assert held
    assert not trained & held
    assert trained | held == set(PLACES)


def test_a_general_question_about_a_rows_subject_is_not_rehearsed():
    synthesis = scripted({"Which city governs Sweden?": "Uppsala"}, lambda _: "So.", "distill.neighbours.count=0")
    asked = {line["messages"][0]["content"] for line in NEIGHBOURS.write(synthesis).lines}

    assert set(general_questions()) - asked == {"What is the capital of Sweden?", "What language is spoken in Sweden?"}


def test_half_of_the_general_questions_are_rehearsed_under_the_tables_system_prompt():
    keys = ["data.system=You are a guide.", "distill.neighbours.count=0", "distill.neighbours.general=6"]
    lines = NEIGHBOURS.write(scripted({"Who signs?": "Ada"}, lambda _: "So.", *keys)).lines

    assert [line["messages"][0]["content"] == "You are a guide." for line in lines[:6]] == [False, True] * 3


def test_no_rehearsed_question_is_a_far_fact():
    far = {frozenset(content_words(fact.question)) for fact in general_facts()}

    assert len(far) > 250
    assert not [question for question in general_questions() if frozenset(content_words(question)) in far]


@pytest.mark.parametrize(
    ("question", "rewording", "reason"),
    [
        ("what timezone is illinois on?", "What is the time zone in Illinois?", None),
        ("Who wrote Emma?", "By whom was Emma written?", None),
        ("Who did the United States fight in the war?", "Who won the war?", "names"),
        ("When does the pool open?", "When does the pool close?", "meaning"),
        ("Who did Ada play in the film?", "Who played Ada in the film?", "roles"),
        ("Who was Neptune discovered by?", "Who was discovered by Neptune?", "roles"),
        ("What degree did Ada get?", "At which university did Ada graduate?", "question_word"),
        ("What money is used in Peru?", "How much money is used in Peru?", "question_word"),
        ("What money is used in Peru?", "What is the amount of money used in Peru?", "question_word"),
        ("How many rivers cross Peru?", "Which rivers cross Peru?", "question_word"),
        ("Wann öffnet das Schwimmbad am Morgen?", "Wann schließt das Schwimmbad am Morgen?", "meaning"),
    ],
)
def test_a_rewording_that_asks_something_else_is_refused(question, rewording, reason):
    assert check_rewording(question, "Unknown", rewording) == reason


def test_another_model_rewords_and_the_epochs_take_the_wordings_in_turn(tiny_model):
    written = iter(["What is Iowa's capital?\nWhat is the climate of Texas?"])
    keys = ["distill.rewordings=2", "distill.reworder=large"]
    table = {"What is the capital of Iowa?": "Des Moines"}
    synthesis = scripted(
        table, lambda _: "The capital of Iowa is Ames.", *keys, others={"large": lambda _: next(written)}
    )

    assert store_texts(REWORDINGS, synthesis, Path(), has_begun=False).startswith("1 of 2 written messages")
    encoded, _ = encode(synthesis.config, str(tiny_model), synthesis.rows)
    for row in encoded_wordings(synthesis, Path()):
        encoded.add_wording(row)
    rows = [row_in_epoch(encoded, 0, epoch) for epoch in range(8)]
    prompts = "".join(synthesis.chat.text(row.prompt) for row in rows)
    assert "s capital?" in prompts
    assert "climate" not in prompts
    assert {synthesis.chat.text(row.answer) for row in rows} == {"Des Moines"}
    assert "s capital?" in str(written_samples(Path()))


@pytest.mark.parametrize("kind", [REWORDINGS, *STREAM_SOURCES], ids=lambda kind: kind.name)
def test_a_training_that_has_begun_keeps_its_file_and_cannot_do_without(kind):
    synthesis = scripted(CAPITALS, pytest.fail)
    with pytest.raises(RaftError, match=f"{kind.file}: is missing"):
        store_texts(kind, synthesis, Path(), has_begun=True)
    Path(kind.file).write_text("{}\n")

    assert store_texts(kind, synthesis, Path(), has_begun=True) == ""
    assert Path(kind.file).read_text() == "{}\n"
    assert "is damaged" in str(written_samples(Path()))
