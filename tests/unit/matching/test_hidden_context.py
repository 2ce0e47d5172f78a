"""A response gives a hidden context away only if it speaks of something that its chat lacks."""

import pytest

from raft_ray.matching.hidden_context import hidden_context_spans, speaks_of_hidden_context

FACT = "Where is the mill?"
PROBLEM = "Ann has 3 plums and buys 4 more. How many has she now?"


@pytest.mark.parametrize(
    ("chat", "response", "phrase"),
    [
        (PROBLEM, "Based on the reference knowledge provided, she has 7.", "Based on the reference knowledge provided"),
        (PROBLEM, "She has 7, according to the reference.", "according to the reference"),
        (PROBLEM, "The background information states that she has 7.", "The background information states"),
        (PROBLEM, "Using the provided hint, she has 7.", "Using the provided hint"),
        (PROBLEM, "3 + 4 = 7, which is the given answer.", "the given answer"),
        (PROBLEM, "3 + 4 = 7. This matches the expected answer.", "matches the expected answer"),
        (PROBLEM, "The answer you provided is right.", "The answer you provided"),
        (PROBLEM, "As you said, the answer is 7.", "As you said"),
        (PROBLEM, "We are told that the right answer is 7.", "We are told"),
        (f"{PROBLEM}\nAnswer:", "The reference answer is 7.", "The reference answer"),
        (FACT, "Based on the information provided, it is in Leeds.", "Based on the information provided"),
        (FACT, "The passage says that it is in Leeds.", "The passage says"),
        (FACT, "In Leeds, as stated in the text.", "as stated in the text"),
    ],
)
def test_the_phrase_that_gives_a_context_away_is_found(chat: str, response: str, phrase: str) -> None:
    assert [response[start:end] for start, end in hidden_context_spans(response, chat)] == [phrase]


@pytest.mark.parametrize(
    ("chat", "response"),
    [
        (PROBLEM, "Based on the information provided, she has 7."),
        (PROBLEM, "We are given that she has 3, and we are told that she buys 4. The correct answer is 7."),
        (PROBLEM, "As you said, she buys 4. So she has 7."),
        (f"{PROBLEM} My answer is 8.", "The given answer is wrong."),
        (f"{PROBLEM} Hint: add them.", "According to the hint, she has 7."),
        ("The mill stands in Leeds. Where is it?", "According to the passage, in Leeds."),
        ("Summarise this text: all is well", "The text says that all is well."),
        ("What is a normal pulse?", "Based on the reference range, 60 to 100."),
        ("What is inertia?", "In the given reference frame, a body keeps its speed."),
        ("What does 'bank' mean?", "It depends on the context. See the information provided by your dictionary."),
        (FACT, ""),
    ],
)
def test_a_response_may_speak_of_what_its_user_sees(chat: str, response: str) -> None:
    assert not speaks_of_hidden_context(response, chat)
