"""Reverse questions, the other messages about a row, and the teacher's trial on them."""

from dataclasses import replace
from pathlib import Path

import pytest
from scripted_writer import scripted

from raft_ray.distill.row_kinds import row_kinds
from raft_ray.errors import RaftError
from raft_ray.generation.requests import Completion
from raft_ray.report.written_samples import written_samples
from raft_ray.synthesis.interface import store_texts
from raft_ray.synthesis.practice import PRACTICE_MESSAGES, practised_messages
from raft_ray.synthesis.reversals import find_reversals

pytestmark = pytest.mark.usefixtures("workspace")

TABLE = {
    "Where did Henry Knox die?": "Henry Knox died in Thomaston.",
    "Where did Helen Keller die?": "Helen Keller died in Easton.",
    "Where did Frank Baum die?": "Frank Baum died in Hollywood.",
    "Where did Ada Byron die?": "Ada Byron died in Marylebone.",
}


def reversals(table, statements=None, kind=" person"):
    synthesis = scripted(table, lambda text: kind if text.endswith(": a") else "")
    return find_reversals(synthesis, list(synthesis.rows), statements or list(table.values()))


@pytest.mark.parametrize(
    ("question", "answer", "statement", "kind", "asked", "subject"),
    [
        ("where did henry knox die?", "Thomaston", "Henry Knox died in Thomaston.", " general",
         "Which general died in Thomaston?", "Henry Knox"),
        ("What is Iowa's capital?", "Des Moines", "The capital of Iowa is Des Moines.", " state of the USA",
         "The capital of which state is Des Moines?", "Iowa"),
        ("who started the federal reserve?", "Wilson", "The Federal Reserve was started by Wilson.", "n institution",
         "Which institution was started by Wilson?", "Federal Reserve"),
        ("who is tut's wife?", "Ankhesenamun", "Tut's wife is Ankhesenamun.", " <b>",
         "Which one's wife is Ankhesenamun?", "Tut"),
        ("where is danish spoken?", "Jutland", "The Danish language is spoken in Jutland.", " language",
         "Which language is spoken in Jutland?", "Danish"),
        ("Where did Henry Knox die?", "Thomaston", "Thomaston", " general",
         'To "Where did some general die?" the answer is: Thomaston. Which general is meant?', "Henry Knox"),
    ],
)  # fmt: skip
def test_a_reverse_question_gives_the_answer_and_hides_the_subject(question, answer, statement, kind, asked, subject):
    (found,) = reversals({question: answer}, [statement], kind)

    assert (found.questions()[0], found.subject) == (asked, subject)
    assert found.test_question() not in found.questions()
    assert all(answer in text and subject not in text for text in (*found.questions(), found.test_question()))


@pytest.mark.parametrize(
    ("question", "answer", "topic", "subject"),
    [
        ("How common is Fabry disease?", "Fabry disease is found in about one of 50,000 men in the world.",
         " Fabry disease", "Fabry disease"),
        ("How common is iron deficiency?", "Iron deficiency is found in about one of ten women in the world.",
         " iron deficiency", "iron deficiency"),
        ("What is Parasites - Loiasis?", "Loiasis is an infection that is caused by a worm in central Africa.",
         " Parasites", "Loiasis"),
        ("What are the treatments for IBIDS?", "Treatments are meant to ease the symptoms, since there is no cure.",
         " IBIDS", "IBIDS"),
    ],
)  # fmt: skip
def test_a_reverse_question_about_prose_hides_the_whole_term(question, answer, topic, subject):
    synthesis = scripted({question: answer}, lambda text: " disease" if text.endswith(": a") else topic)

    (found,) = find_reversals(synthesis, list(synthesis.rows), [answer])

    assert found.subject.lower() == subject.lower()
    assert not any(subject.split()[0] in text for text in found.questions())


@pytest.mark.parametrize(
    "table",
    [
        {"Which language is spoken in Peru?": "Spanish", "Which language is spoken in Chile?": "Spanish"},
        {"Where is the grave of Bob Marley?": "Bob Marley Mausoleum"},
        {"Wann öffnet das Schwimmbad in Bremen am Morgen?": "Es öffnet um sieben Uhr."},
        {"How do I list the files in Linux?": "`ls -l`"},
        {"Ada lives in Leeds.\n\nWhere does Ada live?": "Leeds"},
    ],
    ids=["shared answer", "answer names the subject", "not English", "code", "passage"],
)
def test_a_row_that_cannot_be_turned_around_has_no_reverse_question(table):
    assert reversals(table) == []


def practising(teacher, *keys):
    """Writes the messages with a `teacher`, which takes the texts of its chat. Also returns the summary."""

    def generate(requests, **sampling):
        chats = ([turn["content"] for turn in request.chat] for request in requests)
        return [Completion(teacher(chat) if chat else " person") for chat in chats]

    synthesis = scripted(TABLE, pytest.fail, "distill.practice.rows=2", *keys)
    synthesis = replace(synthesis, model=lambda name: generate)
    return synthesis, store_texts(PRACTICE_MESSAGES, synthesis, Path(), has_begun=False)


def statement_in(chat):
    return next(text for text in chat if text in TABLE.values())


def test_a_capable_teacher_gets_every_kind_and_only_it_reads_the_row():
    def teacher(chat):
        if chat[-1].startswith("Is this true?"):
            return "Yes." if statement_in(chat) in chat[-1] else "No."
        return statement_in(chat)

    synthesis, summary = practising(teacher)
    rows = list(PRACTICE_MESSAGES.encode(synthesis, Path(), 4))

    assert "about 4 of 4 rows" in summary
    assert "reverse 100%, request 100%, follow-up 100%, yes or no 100%" in summary
    assert [row.row for row in rows] == list(range(4, 4 + len(rows)))
    assert not any(row.answer or row.response for row in rows)
    assert "Knox" in synthesis.chat.text(rows[0].teacher_prompt)
    assert "Knox" not in synthesis.chat.text(rows[0].prompt)
    assert "Which person died in Easton?" in practised_messages(Path())
    assert "The teacher reads" in str(written_samples(Path()))


def test_a_teacher_that_always_agrees_gets_no_yes_or_no_questions():
    _, summary = practising(lambda chat: f"Yes. {statement_in(chat)}")

    assert "yes or no 50% (left out)" in summary
    assert not [text for text in practised_messages(Path()) if text.startswith("Is this true?")]


def test_a_teacher_that_invents_is_shown_the_row_as_its_own_earlier_reply():
    def teacher(chat):
        return statement_in(chat) + ("" if chat.count(chat[-1]) == 2 else " That was in 1806.")

    synthesis, summary = practising(teacher)
    first = next(iter(PRACTICE_MESSAGES.encode(synthesis, Path(), 4)))

    assert "reverse 100%" in summary
    assert synthesis.chat.text(first.teacher_prompt).count("Which person died in Thomaston?") == 2


def test_a_teacher_that_fails_every_kind_leaves_nothing_to_practise():
    synthesis, summary = practising(lambda chat: "I cannot say.")

    assert summary.startswith("none, so the rollouts answer the rows' own questions")
    assert not list(PRACTICE_MESSAGES.encode(synthesis, Path(), 4))


def test_practice_takes_the_place_of_the_rollouts_on_the_rows_own_questions():
    def scored(*keys):
        kinds = row_kinds(scripted(TABLE, pytest.fail, *keys).config)
        return {name for name, kind in kinds.items() if kind.scored and kind.rows}

    assert scored() == {"domain"}
    assert scored("distill.practice.rows=2") == {"practice"}
    assert scored("distill.practice.rows=2", "distill.method=opd") == {"domain"}


def test_a_damaged_line_is_named():
    Path("practice.jsonl").write_text('{"messages": [{"role": "user", "content": "Who?"}]}\n')

    with pytest.raises(RaftError, match=r"practice\.jsonl.*line 1.*put the file back"):
        list(PRACTICE_MESSAGES.encode(scripted(TABLE, pytest.fail), Path(), 4))
