"""`read_chat` and `TurnReader` agree on plain chats, and differ where stored runs need them to."""

from typing import Any

import pytest

from raft_ray.data.chats.messages import read_chat
from raft_ray.data.chats.turns import TurnReader
from raft_ray.storage.json_files import Unusable

QUESTION = {"role": "user", "content": "Hi"}
REPLY = {"role": "assistant", "content": "Hello"}


@pytest.mark.parametrize("reply", [REPLY, {"from": "gpt", "value": "Hello"}, REPLY | {"weight": " True", "id": "7"}])
def test_a_plain_chat_is_read_alike(reply: dict[str, str]) -> None:
    chat = [QUESTION, reply]
    assert read_chat(chat, "chat") == TurnReader().read(chat, "chat", answered=False) == [QUESTION, REPLY]


@pytest.mark.parametrize("chat", ["Hi", [], [QUESTION, "Hello"], [QUESTION | {"role": "narrator"}, "Hello"]])
def test_a_malformed_chat_is_refused_in_the_same_words(chat: Any) -> None:
    with pytest.raises(Unusable) as plain:
        read_chat(chat, "chat")
    with pytest.raises(Unusable) as whole:
        TurnReader().read(chat, "chat", answered=False)
    assert str(plain.value) == str(whole.value)


def test_the_reader_of_stored_runs_joins_and_drops_no_message() -> None:
    chat = [QUESTION, REPLY, REPLY, QUESTION]
    assert read_chat(chat, "chat") == chat
    assert TurnReader().read(chat, "chat", answered=False) == [QUESTION, REPLY | {"content": "Hello\n\nHello"}]
