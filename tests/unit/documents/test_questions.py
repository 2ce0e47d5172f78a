"""Questions cover their passage, and only a self-contained question with a supported answer becomes a row."""

import json
from functools import cache
from pathlib import Path

import pytest

from raft_ray import models
from raft_ray.config import DEFAULT_NLI_MODEL, DataConfig, settings
from raft_ray.data import read_table
from raft_ray.distill.encoding import encode
from raft_ray.documents import store
from raft_ray.documents.aims import Aim, choose_aims
from raft_ray.documents.collection import Collection
from raft_ray.documents.evidence import find_evidence
from raft_ray.documents.passages import DocumentPassage
from raft_ray.documents.question_guards import question_fault
from raft_ray.documents.question_writer import QuestionWriter, WrittenRow
from raft_ray.documents.row_export import export_document_rows
from raft_ray.errors import DataError
from raft_ray.generation.requests import Completion
from raft_ray.models.span_reader import ENGLISH_READER, SpanReader

MILL = DocumentPassage("mill.pdf", 3, "Eastby Mill", (), "Ada Byron built the mill in 1871. It grinds rye on Mondays.")
BUILT = "Who built Eastby Mill?"

pytestmark = pytest.mark.usefixtures("workspace")


@cache
def reader():
    return SpanReader(ENGLISH_READER)


def written(question, answer, passage=MILL, has_reader=True):
    def generate(requests, temperature, **sampling):
        return [Completion(question if temperature else answer) for _ in requests]

    writer = QuestionWriter(generate, 1, 64, DEFAULT_NLI_MODEL, reader() if has_reader else None)
    return [(row.question, row.answer) for row in writer.write([passage], lambda done, total: None)], writer.refused


def test_every_name_number_sentence_and_table_row_is_aimed_at():
    passage = DocumentPassage("", None, "Mill", (), f"{MILL.body}\n\n| Wheel | Height |\n| North | 4 m |")
    aims = choose_aims(passage, 40)

    assert {"Ada Byron", "1871", "4 m"} <= {aim.part for aim in aims}
    assert {aim.sentence for aim in aims} == {*MILL.body.replace(". ", ".\n").splitlines(), "Wheel: North; Height: 4 m"}


@pytest.mark.parametrize(
    ("question", "answer", "row"),
    [
        (f"{BUILT} And why?", "According to the text, Ada Byron built it.", (BUILT, "Ada Byron built it.")),
        (f"**Question:** {BUILT}", "A: Ada Byron built it.", (BUILT, "Ada Byron built it.")),
        (f"Q1: {BUILT}", "According to the document, Ada Byron built it.", (BUILT, "Ada Byron built it.")),
        ("What does it grind?", "The mill grinds rye.", ("Eastby Mill: What does it grind?", "The mill grinds rye.")),
    ],
)
def test_a_row_stands_by_itself_and_only_once(question, answer, row):
    assert written(question, answer) == ([row], {"repeated": 3})


@pytest.mark.parametrize(
    ("question", "answer", "reason"),
    [
        ("Ada Byron built it.", "", "no_question"),
        ("Who runs the mill of the Alder Library?", "", "invented"),
        ("Which mill is named in the passage?", "", "mentions_text"),
        ("What does the article say about the mill?", "", "mentions_text"),
        (BUILT, "The text does not say who built it.", "mentions_text"),
        (BUILT, "Tom Reed built it.", "invented"),
        ("What about Eastby Mill on Mondays?", "It never grinds rye on Mondays.", "unsupported"),
    ],
)
def test_a_faulty_row_is_refused(question, answer, reason):
    rows, refused = written(question, answer, has_reader=False)

    assert (rows, reason in refused) == ([], True)


FLEET = DocumentPassage(
    "", None, "Fleet", (), "| Ferry | Built |\n| Kittiwake | 1998 |\n| Grey Seal | 2011 |\n\nA refund takes five days."
)


@pytest.mark.parametrize("has_reader", [True, False])
def test_an_answer_that_is_true_of_something_else_is_not_trained(has_reader):
    question = "When was the Kittiwake built?"

    assert written(question, "It was built in 2011.", FLEET, has_reader)[0] == [
        (question, "Ferry: Kittiwake; Built: 1998")
    ]
    assert written(question, "The Kittiwake was built in 1998.", FLEET, has_reader)[0] == [
        (question, "The Kittiwake was built in 1998.")
    ]


def test_a_question_that_its_passage_does_not_answer_is_dropped():
    assert written("How much flour does Eastby Mill sell each year?", "It grinds rye on Mondays.") == (
        [],
        {"unanswerable": 1, "repeated": 3},
    )


def test_the_reader_finds_a_row_far_down_in_a_long_table():
    lines = [f"| Boat {number} | {1700 + number} |" for number in range(200)]
    passage = DocumentPassage("", None, "Fleet", (), "\n".join(["| Ferry | Built |", *lines, "| Kittiwake | 1998 |"]))
    aim = Aim("Ferry: Kittiwake; Built: 1998", "1998", is_fact=True)
    (found,) = find_evidence([("When was the Kittiwake built?", aim, passage)], reader())

    assert (found.sentence, found.span) == (aim.sentence, "1998")


def test_the_reader_keeps_the_rows_of_a_table_apart():
    built = {"Puffin": "2011", "Kittiwake": "1998", "Gannet": "1987", "Tern": "2004"}
    lines = ["| Ferry | Built |", *(f"| {name} | {year} |" for name, year in built.items())]
    passage = DocumentPassage("", None, "Fleet", (), "\n".join(lines))
    aim = Aim("Ferry: Puffin; Built: 2011", "2011", is_fact=True)
    found = find_evidence([(f"When was the {name} built?", aim, passage) for name in built], reader())

    assert [each.span for each in found] == list(built.values())


@pytest.mark.parametrize("questions", [["What is the fee?"] * 2, ["What is the fee?", "How high is the yearly fee?"]])
def test_sections_that_answer_a_question_differently_each_keep_it_under_their_heading(questions):
    fees = {"Under 18": "The fee is 30 pounds.", "Adults": "The fee is 70 pounds."}
    passages = [DocumentPassage("", None, "Chess Club", ("Fees", heading), body) for heading, body in fees.items()]

    def generate(requests, temperature, **sampling):
        is_adult = ["70" in str(request.chat) for request in requests]
        return [Completion((questions if temperature else list(fees.values()))[index]) for index in is_adult]

    rows = QuestionWriter(generate, 1, 64, None).write(passages, lambda done, total: None)

    assert [(row.question, row.answer) for row in rows] == [
        (f"Chess Club: {heading}: {question}", fee)
        for (heading, fee), question in zip(fees.items(), questions, strict=True)
    ]


@pytest.mark.parametrize(
    ("body", "question", "fault"),
    [
        ("Eine Tageskarte kostet 4 Euro, und gilt auf allen Linien.", "Was kostet eine Tageskarte?", None),
        ("Eine Tageskarte kostet 4 Euro, und gilt auf allen Linien.", "What kostet the Tageskarte?", "language"),
        (
            "Eine Tageskarte kostet 4 Euro, und gilt auf allen Linien.",
            "Was kostet laut Text eine Tageskarte?",
            "mentions_text",
        ),
        ("Il museo apre alle nove, e chiude sempre la domenica.", "In che giorno chiude il museo?", None),
    ],
)
def test_a_foreign_question_is_checked_in_its_own_language(body, question, fault):
    assert question_fault(question, DocumentPassage("", None, "Info", (), body)) == fault


def test_a_script_with_many_tokens_per_word_gets_higher_limits():
    def limit(body):
        limits = []

        def generate(requests, max_new_tokens, **sampling):
            limits.append(max_new_tokens)
            return [Completion("") for _ in requests]

        QuestionWriter(generate, 1, 64, None).write([DocumentPassage("", None, "Info", (), body)], lambda *_: None)
        return limits[0]

    assert limit("संग्रहालय हर दिन सुबह दस बजे खुलता है और रविवार को बंद रहता है।") >= 3 * limit(MILL.body)


def test_the_passages_own_sentence_takes_the_place_of_a_refused_answer():
    assert written("In which year did Ada Byron finish?", "In 1900.", has_reader=False)[0] == []
    assert written("When did Ada Byron open Eastby Mill?", "In 1900.", has_reader=False)[0] == [
        ("When did Ada Byron open Eastby Mill?", "Ada Byron built the mill in 1871.")
    ]


@pytest.mark.parametrize("name", ["rows.jsonl", "rows.xlsx", "rows.parquet"])
def test_stored_rows_are_split_exported_and_read_again(name):
    rows = [WrittenRow(0, f"=Question {n}?", f"It is {n}.", f"sentence {n % 5}", str(n % 30)) for n in range(50)]
    store.write_rows(Path(), Collection([MILL]), rows, {})
    export_document_rows(Path(), Path(name))
    train, test, exported = (read_table(file, DataConfig(), split="train") for file in (store.TRAIN, store.TEST, name))

    assert (len(train), len(test)) == (46, 4)
    assert not {row.prompt for row in train} & {row.prompt for row in test}
    assert all(int(row.answer) < 20 for row in test)  # The other numbers are asked for once.
    assert [(row.prompt, row.answer, row.teacher_context) for row in exported] == [
        (row.question, row.answer, MILL.text) for row in rows
    ]
    assert not exported.unread
    assert json.loads(Path(store.ROWS).read_text().splitlines()[0])["page"] == 3


@pytest.mark.parametrize(
    ("field", "keys"),
    [("privileged_context", []), ("teacher_prompt", []), ("note", ["data.columns.teacher_context=note"])],
)
def test_only_the_teacher_reads_a_rows_context(field, keys):
    lines = [{"question": "Who?", "answer": "Ada", field: MILL.body}, {"question": "Where?", "answer": "Eastby"}]
    Path("rows.jsonl").write_text("".join(json.dumps(line) + "\n" for line in lines))
    config = settings.load("raft", ["model.path=random:tiny", "data.train=rows.jsonl", "data.system=Be brief.", *keys])
    folder = models.resolve(models.TINY)
    rows = read_table("rows.jsonl", config.data, split="train")
    first, second = encode(config, folder, rows)[0].values()
    text = models.load_chat(folder, config.model).text

    assert (MILL.body in text(first.prompt), MILL.body in text(first.teacher_prompt)) == (False, True)
    assert "Be brief." in text(first.teacher_prompt)
    assert "Eastby" in text(second.teacher_prompt)
    config.model.context, config.rollout.max_new_tokens = len(first.teacher_prompt), 1
    with pytest.raises(DataError, match="with the row's context"):
        encode(config, folder, rows)
