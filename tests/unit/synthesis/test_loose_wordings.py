"""Questions about passages are varied by rule, and keep what decides their answer."""

import pytest

from raft_ray.synthesis.loose_wordings import loose_wordings

PASSAGE = "The Old Mill > Opening hours\n\nIt does not grind rye on the 3 days after Easter."
QUESTION = "Which grain does it not grind on the 3 days after Easter?"


def test_the_title_is_dropped_moved_or_kept_and_words_are_left_out():
    wordings = loose_wordings(f"The Old Mill: {QUESTION}", PASSAGE, 60, english=True)

    assert wordings == loose_wordings(f"The Old Mill: {QUESTION}", PASSAGE, 60, english=True)
    assert any("The Old" not in text for text in wordings)
    assert any(text.startswith("The Old Mill: ") for text in wordings)
    assert any(text.startswith("In The Old") for text in wordings)
    assert any("grain" not in text for text in wordings)
    assert all(" not " in text and " 3 " in text and "Easter" in text for text in wordings)


def test_a_question_without_the_title_gets_none():
    assert all(
        set(text.split()) <= set(QUESTION.split()) for text in loose_wordings(QUESTION, PASSAGE, 20, english=True)
    )


@pytest.mark.parametrize(
    ("title", "question", "kept"),
    [("Die Mühle", "Was mahlt sie nicht am Sonntag?", " nicht "), ("磨坊", "它星期天磨什么？", "它星期天磨什么？")],
)
def test_another_language_gets_no_english_word(title, question, kept):
    for text in loose_wordings(f"{title}: {question}", f"{title}\n\n...", 20, english=False):
        assert kept in text
        assert {word.strip("():") for word in text.split()} <= {*title.split(), *question.split()}
