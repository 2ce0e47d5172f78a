"""Questions cover their passage, and only one that its sentence answers becomes a row."""

import json
from collections import Counter
from functools import cache
from pathlib import Path

import pytest
from document_files import passage as passage_of

from raft_ray import models
from raft_ray.config import DataConfig, settings
from raft_ray.data import read_table
from raft_ray.distill.encoding import encode
from raft_ray.documents import store
from raft_ray.documents.aims import Aim, choose_aims
from raft_ray.documents.collection import Collection
from raft_ray.documents.evidence import are_answered
from raft_ray.documents.excerpts import DocumentAnswer
from raft_ray.documents.question_writer import QuestionWriter, WrittenRow
from raft_ray.documents.row_export import export_document_rows
from raft_ray.errors import DataError
from raft_ray.generation.requests import Completion
from raft_ray.models.span_reader import ENGLISH_READER, SpanReader

MILL = passage_of("Ada Byron built the mill in 1871. It grinds rye on Mondays.", "Eastby Mill", (), "mill.pdf", 3)
BUILT = "Who built Eastby Mill?"

pytestmark = pytest.mark.usefixtures("workspace")


@cache
def reader():
    return SpanReader(ENGLISH_READER)


def aim_at(sentence, part):
    return Aim(DocumentAnswer(sentence), sentence, part)


def saying(text_for):
    def sample(requests, **sampling):
        return [Completion(text_for(request.chat[-1]["content"])) for request in requests]

    return sample


def written(question, passage=MILL, has_reader=True):
    """Returns the rows if the model writes this question whatever the aim, and the reasons for the others."""
    writer = QuestionWriter(saying(lambda _: question), 1, 64, reader() if has_reader else None)
    return [(row.question, row.answer) for row in writer.write([passage], lambda done, total: None)], writer.refused


def test_every_name_number_sentence_and_table_row_is_aimed_at():
    passage = passage_of(f"{MILL.body}\n\n| Wheel | Height |\n|-|-|\n| North | 4 m |", "Mill")
    aims = choose_aims(passage, 40)

    assert {"Ada Byron", "1871", "4 m"} <= {aim.part for aim in aims}
    assert {aim.sentence for aim in aims} == {*MILL.body.replace(". ", ".\n").splitlines(), "Wheel: North; Height: 4 m"}


@pytest.mark.parametrize("has_reader", [True, False])
@pytest.mark.parametrize("reply", [f"{BUILT} And why?", f"**Question:** {BUILT}", f"Q1: {BUILT}\nA: Tom Reed."])
def test_a_row_stands_once_and_has_the_documents_own_sentence_as_its_answer(reply, has_reader):
    assert written(reply, has_reader=has_reader)[0] == [(BUILT, "Ada Byron built the mill in 1871.")]


@pytest.mark.parametrize(
    ("question", "reason"),
    [
        ("Ada Byron built it.", "no_question"),
        ("Who runs the mill of the Alder Library?", "invented"),
        ("Which mill is named in the passage?", "mentions_text"),
        ("What does the article say about the mill?", "mentions_text"),
        ("How much flour does Eastby Mill sell each year?", "unanswered"),
    ],
)
def test_a_faulty_question_is_refused(question, reason):
    rows, refused = written(question)

    assert (rows, list(refused)) == ([], [reason])


def test_a_sentence_whose_questions_failed_is_asked_about_again_until_it_has_three():
    asked = Counter()

    def question(request):
        sentence = request.partition("Sentence: ")[2].partition("\n")[0]
        asked[sentence] += 1
        if "rye" in sentence and asked[sentence] <= 2:
            return "None."
        return f"{'What does it grind on Mondays' if 'rye' in sentence else BUILT[:-1]}{', please' * asked[sentence]}?"

    rows = QuestionWriter(saying(question), 1, 64).write([MILL], lambda done, total: None)
    counts = Counter(row.answer for row in rows)

    assert list(counts) == ["Ada Byron built the mill in 1871.", "It grinds rye on Mondays."]
    assert min(counts.values()) >= 3


FLEET = passage_of(
    "| Ferry | Built |\n|-|-|\n| Kittiwake | 1998 |\n| Grey Seal | 2011 |\n\nA refund takes five days.", "Fleet"
)


@pytest.mark.parametrize("has_reader", [True, False])
def test_an_answer_that_is_true_of_something_else_is_not_trained(has_reader):
    question = "When was the Kittiwake built?"

    assert written(question, FLEET, has_reader)[0] == [(question, "Ferry: Kittiwake; Built: 1998")]


@pytest.mark.parametrize("has_reader", [True, False])
@pytest.mark.parametrize("others", [0, 60])
def test_a_question_about_an_item_is_answered_with_the_whole_list_below_its_heading(has_reader, others):
    items = "".join(f"- A visit to pier {number}\n" for number in range(others))
    whole = f"The ticket includes:\n{items}- The crossing\n- Not included:\n  - Lunch, which costs 12 euros"
    passage = passage_of(f"# Day trip\n\nThe boat leaves at nine.\n\n{whole}", "Day trip")
    writer = QuestionWriter(
        saying(lambda _: "How many euros does lunch cost?"), 100, 64, reader() if has_reader else None
    )

    assert [row.answer for row in writer.write([passage], lambda *_: None)] == [f"Day trip\n{whole}"]


def test_a_long_list_gets_no_more_questions_than_a_hundred_words():
    passage = passage_of("".join(f"- A visit to pier {number}\n" for number in range(80)))

    assert len(choose_aims(passage, 20)) == 20


def test_a_sentence_that_speaks_of_another_thing_by_a_pronoun_is_no_answer():
    body = "The Kittiwake was built in 1998. The Grey Seal is smaller. It was built in 2011."
    passage, aim = passage_of(body, "Fleet"), aim_at("It was built in 2011.", "2011")
    asked = [(f"When was the {name} built?", aim, passage) for name in ("Kittiwake", "Grey Seal")]

    assert are_answered(asked, reader()) == [False, True]


def test_the_reader_finds_a_row_far_down_in_a_long_table():
    lines = [f"| Boat {number} | {1700 + number} |" for number in range(200)]
    passage = passage_of("\n".join(["| Ferry | Built |\n|-|-|", *lines, "| Kittiwake | 1998 |"]), "Fleet")
    aim = aim_at("Ferry: Kittiwake; Built: 1998", "1998")

    assert are_answered([("When was the Kittiwake built?", aim, passage)], reader()) == [True]


def test_the_reader_keeps_the_rows_of_a_table_apart():
    built = {"Puffin": "2011", "Kittiwake": "1998", "Gannet": "1987", "Tern": "2004"}
    lines = ["| Ferry | Built |\n|-|-|", *(f"| {name} | {year} |" for name, year in built.items())]
    passage = passage_of("\n".join(lines), "Fleet")
    for name, year in built.items():
        aim = aim_at(f"Ferry: {name}; Built: {year}", year)
        asked = [(f"When was the {other} built?", aim, passage) for other in built]

        assert are_answered(asked, reader()) == [other == name for other in built]


@pytest.mark.parametrize(
    "questions", [["What is the yearly fee?"] * 2, ["What is the yearly fee?", "How high is the yearly fee?"]]
)
def test_sections_that_answer_a_question_differently_each_keep_it_under_their_heading(questions):
    fees = {"Under 18": "The yearly fee is 30 pounds.", "Adults": "The yearly fee is 70 pounds."}
    passages = [passage_of(body, "Chess Club", ("Fees", heading)) for heading, body in fees.items()]
    writer = QuestionWriter(saying(lambda request: questions["70" in request]), 1, 64)
    rows = writer.write(passages, lambda done, total: None)

    assert [(row.question, row.answer) for row in rows] == [
        (f"{heading}: {question}", fee) for (heading, fee), question in zip(fees.items(), questions, strict=True)
    ]


TICKET = "Eine Tageskarte kostet 4 Euro, und gilt auf allen Linien."


@pytest.mark.parametrize(
    ("body", "question", "is_kept"),
    [
        (TICKET, "Was kostet eine Tageskarte?", True),
        (TICKET, "What kostet the Tageskarte?", False),
        (TICKET, "Was kostet laut Text eine Tageskarte?", False),
        ("Il museo apre alle nove, e chiude sempre la domenica.", "In che giorno chiude il museo?", True),
    ],
)
def test_a_foreign_question_is_checked_in_its_own_language(body, question, is_kept):
    rows, _ = written(question, passage_of(body), has_reader=False)

    assert rows == [(question, body)] * is_kept


def test_each_passage_is_asked_about_in_its_own_language_with_tokens_for_its_script():
    hindi = "संग्रहालय हर दिन सुबह दस बजे खुलता है और रविवार को बंद रहता है।"
    limits = {}

    def sample(requests, limit, **sampling):
        limits["in Hindi" in requests[0].chat[-1]["content"]] = limit
        return [Completion("") for _ in requests]

    QuestionWriter(sample, 1, 64).write([passage_of(hindi), MILL], lambda *_: None)

    assert limits[True] >= 3 * limits[False]


def test_a_sentence_without_a_question_is_counted_and_listed():
    store.write_rows(Path(), Collection([MILL]), [WrittenRow(0, BUILT, "Ada Byron built the mill in 1871.")], {})
    summary = json.loads(Path(store.SUMMARY).read_text())

    assert summary["untrained"] == ["It grinds rye on Mondays."]
    assert "not trained: 1," in store.describe_rows(summary)


@pytest.mark.parametrize("name", ["rows.jsonl", "rows.xlsx", "rows.parquet"])
def test_stored_rows_are_exported_and_read_again(name):
    rows = [WrittenRow(0, f"=Question {n}?", f"It is {n}.") for n in range(50)]
    store.write_rows(Path(), Collection([MILL]), rows, {})
    export_document_rows(Path(), Path(name))
    exported = read_table(name, DataConfig(), split="train")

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
