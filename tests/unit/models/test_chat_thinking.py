"""Which marks in an answer are thinking, and what a template may write before an answer."""

import pytest
from architectures.tokenizers import TOKENIZERS

from raft_ray.errors import DataError, ModelError
from raft_ray.models.chat import Chat

QUESTION = [{"role": "user", "content": "Where?"}]


def addressing(lead: str) -> Chat:
    """Of a template that writes `lead` between the prompt and an answer."""
    tokenizer = TOKENIZERS["plain"]()
    tokenizer.add_tokens(["<|message|>"], special_tokens=True)
    tokenizer.chat_template = (
        "{% for m in messages %}<|im_start|>{{ m.role }}{% if m.role == 'assistant' %}LEAD{% endif %}<|message|>"
        "{{ m.content }}<|im_end|>{% endfor %}{% if add_generation_prompt %}<|im_start|>assistant{% endif %}"
    ).replace("LEAD", lead)
    return Chat(tokenizer)


@pytest.mark.parametrize("thought", ["", "<think>\nIs <think> a tag?\n</think>\n\n"])
@pytest.mark.parametrize("answer", ["Use <think>, </think>.", "End with </think>.", "So:\n<think>\n</think>\n."])
def test_tags_behind_the_first_block_are_text(thought: str, answer: str) -> None:
    chat = Chat(TOKENIZERS["qwen3"](), thinking=True)
    turn = chat.turn(QUESTION, thought + answer)
    assert str(chat.tokenizer.decode(turn)).endswith(f"{thought}{answer}<|im_end|>")
    assert [turn.count(tag) for tag in chat.tokenizer.convert_tokens_to_ids(["<think>", "</think>"])] == [1, 1]


def test_a_block_that_only_ends_is_thinking() -> None:
    chat = Chat(TOKENIZERS["qwen3"](), thinking=True)
    turn = chat.turn(QUESTION, "Hm.</think>\n\nParis.")
    assert chat.tokenizer.decode(turn) == "<think>\nHm.\n</think>\n\nParis.<|im_end|>"


def test_thinking_in_other_markers_is_not_trained_on_as_text() -> None:
    with pytest.raises(DataError, match=r"begins with thinking in <\|channel\|>"):
        Chat(TOKENIZERS["gptoss"]()).turn(QUESTION, "<|channel|>analysis<|message|>Hm.<|channel|>final<|message|>Here.")


def test_whom_a_model_addresses_is_no_part_of_its_answer() -> None:
    chat = addressing(" to=user")
    assert chat.text(chat.turn(QUESTION, "Paris.")) == "Paris."
    thought = " to=self<|message|>Hm.<|im_start|>assistant to=user<|message|>Paris."
    assert chat.text(chat.tokenizer.encode(thought)) == "Paris."
    with pytest.raises(ModelError, match="writes ' says' before an answer"):
        addressing(" says")
