"""The writer of messages, the check that leads them back to their rows, the pool, and the test questions."""

from dataclasses import replace
from pathlib import Path

import pytest
from scripted_writer import CAPITALS, scripted

from raft_ray.config import Config, Target
from raft_ray.data.taught_rows import TaughtRow
from raft_ray.evaluate.table_questions import read_test_wordings
from raft_ray.synthesis.catalogue import encode_stream
from raft_ray.synthesis.earlier_rows import EARLIER_ROWS
from raft_ray.synthesis.interface import store_texts
from raft_ray.synthesis.message_check import MessageCheck
from raft_ray.synthesis.message_writer import message_check, write_messages
from raft_ray.synthesis.neighbours import NEIGHBOURS
from raft_ray.synthesis.pool import OTHER_NAMES, POOL
from raft_ray.synthesis.rewording import REWORDINGS
from raft_ray.synthesis.rewording_for_tests import write_test_wordings

pytestmark = pytest.mark.usefixtures("workspace")

REFUSAL = "Ask a person."
FAQ = {
    "How much does the Solo plan cost?": "The Solo plan costs $12 per month.",
    "How much does the Studio plan cost?": "The Studio plan costs $39 per month.",
    "How do I reset my password?": "Click Forgot password on the sign-in page.",
    "Can I get a refund?": "Yes, we refund any payment within 14 days.",
    "Do you sell gift cards?": "No.",
}
SOLO, STUDIO, PASSWORD, REFUND, GIFT = range(5)
WRITTEN = {
    "Solo": "solo price\nwhat to pay for solo\nsolo plan fee\nis Solo costly\nsolo monthly cost\nprice of the plan",
    "Studio": "studio price\nwhat do i pay for studio\nstudio plan fee\nis Studio expensive\nstudio monthly cost",
    "password": "forgot my password\ncant sign in\nlost my login\nnew password please\npassword help\nreset login",
    "refund": "money back\ni want a refund\nrefund policy\nreturn my payment\nhow do refunds work\nrefund my charge",
    "gift": "gift card balance",
}
KEYS = ["distill.rewordings=6", "distill.pool={rows: 4, count: 6}", f"distill.refusal={REFUSAL}"]


def write_faq(text):
    if text.startswith("A help page"):
        return "are you hiring gardeners\nmy password does not work\nhello"
    return next(reply for word, reply in WRITTEN.items() if word in text.partition("\n")[0])


def written_faq(reply=write_faq, table=FAQ, **changes):
    synthesis = replace(scripted(table, reply, *KEYS), **changes)
    for source in (REWORDINGS, POOL):
        store_texts(source, synthesis, Path(), has_begun=False)
    return synthesis


def pool_of(synthesis):
    return {line["messages"][-1]["content"]: line for line in synthesis.written["pool"]}


@pytest.mark.parametrize(
    ("row", "text", "is_kept"),
    [
        (PASSWORD, "locked out, cant remember my login", True),
        (PASSWORD, "i want my money back", False),
        (PASSWORD, "how long does it take", False),
        (SOLO, "solo price", True),
        (SOLO, "how much does the plan cost", False),
        (SOLO, "How much does the Enterprise plan cost?", False),
        (SOLO, "is the Solo plan cheaper than the Studio plan", False),
        (SOLO, "which plan costs $12 per month", True),
        (GIFT, "Do you offer gift cards?", True),
        (GIFT, "Do you not sell gift cards?", False),
        (GIFT, "gift cards", False),
    ],
)
def test_a_message_must_lead_back_to_its_row_and_tell_it_from_its_siblings(row, text, is_kept):
    assert bool(message_check(scripted(FAQ, pytest.fail)).kept([(row, text)])) == is_kept


@pytest.mark.parametrize(
    ("text", "bare", "as_sentence"),
    [
        ("flying to peru soon, whats the capital called", True, True),
        ("Which language do they speak in Peru?", False, False),
        ("what is the capital city", False, False),
        ("What is the capital of Chile?", False, False),
        ("Lima is the capital of which country?", False, True),
    ],
)
def test_a_message_about_a_fact_names_its_subject_and_only_a_sentence_answers_in_reverse(text, bare, as_sentence):
    synthesis = scripted(CAPITALS, pytest.fail)
    assert bool(message_check(synthesis).kept([(1, text)])) == bare

    rows = [replace(row, fused=f"The capital is {row.answer}.") for row in synthesis.rows]
    synthesis.config.distill.target = Target.fused
    check = MessageCheck(synthesis.config, rows, is_faq=False)
    assert bool(check.kept([(1, text)])) == as_sentence


def test_an_opening_yes_is_trained_only_for_the_rows_own_question():
    synthesis = written_faq()
    line = next(line for line in synthesis.written["rewordings"] if line["row"] == REFUND)

    assert set(line["answers"].values()) == {"We refund any payment within 14 days."}
    assert list(line["answers"]) == line["questions"]
    assert pool_of(synthesis)["refund policy"]["answer"] == "We refund any payment within 14 days."


def test_the_pool_labels_free_messages_with_a_row_or_the_refusal():
    pool = pool_of(written_faq())

    assert pool["my password does not work"]["row"] == PASSWORD
    assert pool["are you hiring gardeners"]["answer"] == REFUSAL
    others = [text for text in pool if text.startswith("How much does the") and text.split()[4] in OTHER_NAMES]
    assert [pool[text]["answer"] for text in others] == [REFUSAL] * len(others) != []
    assert not {"hello", "hiring", "price of the plan", "How much does the Studio plan cost?"} & pool.keys()


def test_the_pool_repeats_the_own_questions_of_long_answers():
    table = {question: f"{answer} {'Read on for more. ' * 15}".strip() for question, answer in FAQ.items()}
    synthesis = written_faq(table=table)
    trained = POOL.select(synthesis.config, synthesis.written["pool"])

    for row, question in enumerate(table):
        own = [line for line in trained if line["messages"][-1]["content"] == question]
        assert len(own) > 1
        assert {line["row"] for line in own} == {row}
        assert own[0]["answer_tokens"] < 30


def test_the_pool_trains_the_tokens_that_tell_a_reply_from_all_others():
    synthesis = written_faq()
    rows = encode_stream(POOL.stream(synthesis.config), synthesis, Path(), len(FAQ))
    lines = POOL.select(synthesis.config, synthesis.written["pool"])
    trained = {(line["row"], tuple(row.answer)) for line, row in zip(lines, rows, strict=True)}

    for row, ids in trained:
        assert not any(other != row and longer[: len(ids)] == ids for other, longer in trained)
    assert synthesis.chat.text(list(next(ids for row, ids in trained if row == SOLO))).startswith("The S")
    assert max(len(ids) for row, ids in trained if row == PASSWORD) == 1
    assert REFUSAL in {synthesis.chat.text(list(ids)) for row, ids in trained if row is None}


def taught_earlier(table):
    return [
        TaughtRow([{"role": "user", "content": question}], [answer], dict.fromkeys([question, *more], answer))
        for (question, answer), more in zip(table.items(), map(str.splitlines, WRITTEN.values()), strict=True)
    ]


def test_the_pool_of_an_added_row_does_not_decline_what_an_earlier_row_answers():
    added = {"How much does the Solo plan cost?": "The Solo plan costs $15 per month."}
    pool = pool_of(written_faq(table=added, earlier_rows=taught_earlier(FAQ)[1:]))

    assert pool["my password does not work"]["answer"] == FAQ["How do I reset my password?"]
    assert all("$15" not in line["answer"] for text, line in pool.items() if "studio" in text.lower())


def test_the_earlier_rows_that_are_nearest_to_a_corrected_one_are_rehearsed_most():
    synthesis = scripted({"How much does the Solo plan cost?": "It costs $15."}, pytest.fail, "learner.epochs=9")
    lines = EARLIER_ROWS.write(replace(synthesis, earlier_rows=taught_earlier(FAQ)[1:])).lines
    answers = [line["answer"] for line in lines]

    assert answers.count(FAQ["How much does the Studio plan cost?"]) > answers.count(FAQ["How do I reset my password?"])


def test_an_faq_holds_questions_about_other_companies_and_no_guess_about_its_own_product():
    def reply(text):
        name = text.rpartition(" at ")[2].rstrip("?")
        return f"Unlike {name}, our Tidybook costs $149." if name == "Adobe" else f"{name} has several plans."

    keys = ["data.system=You help users of Tidybook.", "distill.neighbours={count: 3, general: 0}"]
    lines = NEIGHBOURS.write(scripted(FAQ, reply, *keys)).lines

    assert [line["answer"] for line in lines] == ["Airbnb has several plans.", "Amazon has several plans."]


def test_messages_are_written_in_the_tables_language():
    def reply(text):
        assert "in German" in text
        return "öffnungszeiten am morgen\nwhen does the Laden open"

    synthesis = scripted({"Wann öffnet der Laden?": "Der Laden öffnet jeden Morgen um acht Uhr."}, reply)
    entry = {"question": "Wann öffnet der Laden?", "answer": "Um acht."}

    assert write_messages(synthesis, "faq", [entry], phase="") == [["öffnungszeiten am morgen"]]


def test_the_test_questions_are_no_copies_of_trained_messages():
    def reply(text):
        if text.startswith("Someone wants"):
            return "Forgot my password!\ni am locked out of my account and need a password"
        return "Are you hiring gardeners?\nwhere can i park my tractor"

    synthesis = replace(written_faq(), model=scripted(FAQ, reply, *KEYS).model)
    write_test_wordings(synthesis, [synthesis.rows[PASSWORD]], [Path(), Path("no texts")], Path())

    assert read_test_wordings(Path()) == [
        ("How do I reset my password?", "i am locked out of my account and need a password"),
        (None, "where can i park my tractor"),
    ]


@pytest.mark.parametrize("written", [7, 20, 90])
def test_the_refusal_has_its_share_of_the_pool_however_many_were_written(written):
    lines = [{"row": number % 4} for number in range(100)] + [{"row": None} for _ in range(written)]
    rows = [line["row"] for line in POOL.select(Config(), lines)]

    assert len(rows) - rows.count(None) == 100
    assert rows.count(None) in (20, 21)
