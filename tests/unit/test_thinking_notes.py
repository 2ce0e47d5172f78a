"""A run says so if its rows would change whether the model thinks."""

import json

import pytest
from architectures.tokenizers import TOKENIZERS
from chat_fixture import reply, user

from raft_ray.checks.thinking_notes import thinking_notes
from raft_ray.config import DataConfig
from raft_ray.data import read_table
from raft_ray.models.chat import Chat

REASONED = "<think>\nThe sign says so.\n</think>\n\nMonday"
SWITCH = (
    "{%- if '/no_think' in messages[0].content %}{%- set enable_thinking = false %}"
    "{%- elif '/think' in messages[0].content %}{%- set enable_thinking = true %}{%- endif %}"
)
"""SmolLM3's published template lets the system prompt overrule `enable_thinking` in this way."""


@pytest.fixture
def notes(tmp_path):
    def notes(answers, *, thinking, system=None, context=None, switch=SWITCH):
        path = tmp_path / "rows.jsonl"
        lines = [{"messages": [user("When?"), reply(answer)], "teacher_context": context} for answer in answers]
        path.write_text("\n".join(map(json.dumps, lines)))
        rows = read_table(str(path), DataConfig(system=system), split="train", thinking=thinking)
        tokenizer = TOKENIZERS["smollm3"]()
        tokenizer.chat_template = switch + tokenizer.chat_template
        return list(thinking_notes(rows, Chat(tokenizer, thinking=thinking)))

    return notes


def test_answers_without_reasoning_are_counted_in_thinking_mode(notes):
    (note,) = notes([REASONED, "Monday", "<think>\n\n</think>\n\nMonday"], thinking=True)

    assert note.startswith("model.thinking=true: 2 of 3 sampled answers have no reasoning")
    assert notes([REASONED], thinking=True) == notes(["Monday"], thinking=False) == []


@pytest.mark.parametrize(
    ("thinking", "system", "mode"), [(False, "See https://example.com/thinktank", "on"), (True, "/no_think", "off")]
)
def test_a_switch_in_the_system_prompt_is_named(notes, thinking, system, mode):
    answers = [REASONED if thinking else "Monday"]
    (note,) = notes(answers, thinking=thinking, system=f"Be brief. {system}")

    assert note.startswith("line 1: ")
    assert f"turns thinking {mode}" in note
    assert notes(answers, thinking=thinking, system="Think of the reader.") == []
    assert notes(answers, thinking=thinking, system=f"Be brief. {system}", switch="") == []


def test_a_switch_in_a_passage_is_named(notes):
    (note,) = notes(["Monday"], thinking=False, context="Post ideas at intranet.example/thinktank.")

    assert "in the teacher's context" in note
    assert notes(["Monday"], thinking=False, context="Think before you post.") == []
