"""Splits a chat that has been formatted as one text, such as `### Human: Hello### Assistant: Hi`, into messages."""

import re

from raft_ray.data.chats.messages import Messages

SPEAKERS = {
    "system": "system",
    **dict.fromkeys(("user", "human", "instruction", "question", "q"), "user"),
    **dict.fromkeys(("assistant", "model", "bot", "gpt", "ai", "response", "answer", "output", "a"), "assistant"),
}
"""The role for each name that chat formats give to a speaker."""
_SPEAKER = f"({'|'.join(SPEAKERS)}|input|context)"
_HEADING = re.compile(rf"### ?{_SPEAKER} ?[:\n]", re.IGNORECASE)
_MARKERS = (
    re.compile(r"<\|im_start\|>(\w+)"),
    re.compile(r"<\|start_header_id\|>(\w+)<\|end_header_id\|>"),
    re.compile(r"<start_of_turn>(\w+)"),
    re.compile(r"<\|?(system|user|human|assistant|bot)\|?>:?", re.IGNORECASE),
    re.compile(r"### ?(System|Human|User|Assistant):"),
    _HEADING,
    re.compile(r"\b(SYSTEM|USER|HUMAN|ASSISTANT):"),
    re.compile(r"^(system|user|human|assistant|bot|ai):", re.IGNORECASE | re.MULTILINE),
    re.compile(r"(?<!\S)(System|User|Human|Assistant):"),
    re.compile(r"(?<!\S)(Instruction|Input|Context|Question|Response|Output|Answer):"),
    re.compile(r"(?<!\S)([QA]):"),
)
"""The patterns that open a turn, one for each format. A text is split by one only, since a turn may quote another."""
_BOUNDARY = r"</?s>|<[be]os>|<end_of_turn>|<\|(?:im_end|eot_id|end|endoftext|(?:begin|end)_of_text)\|>"
_BOUNDARIES = re.compile(rf"\A(?:(?:{_BOUNDARY})\s*)+|(?:(?:{_BOUNDARY})\s*)+\Z")
_LLAMA_SYSTEM = re.compile(r"\[INST\]\s*<<SYS>>(.*?)<</SYS>>", re.DOTALL)


def split_formatted_chat(text: str) -> Messages | None:
    """Returns the messages of a formatted chat, or None unless the text is a chat with a question and a reply.

    Example:
        >>> split_formatted_chat("<s>[INST] Hello [/INST] Hi </s>")
        [{'role': 'user', 'content': 'Hello'}, {'role': 'assistant', 'content': 'Hi'}]
    """
    if _trimmed(text).startswith("[INST]"):
        text = _LLAMA_SYSTEM.sub(r"<|system|>\1[INST]", text, count=1)
        text = text.replace("[INST]", "<|user|>").replace("[/INST]", "<|assistant|>")
    for marker in _MARKERS:
        preamble, *parts = map(_trimmed, marker.split(text))
        # Alpaca's headings follow one introductory line. Any other text before a marker makes this a document.
        if preamble and (marker is not _HEADING or "\n" in preamble):
            continue
        chat = _turns(parts[::2], parts[1::2])
        if {"user", "assistant"} <= {message["role"] for message in chat}:
            return [{"role": "system", "content": preamble}, *chat] if preamble else chat
    return None


def _turns(speakers: list[str], texts: list[str]) -> Messages:
    """Pairs speakers with their texts. An instruction and its input become one user message."""
    chat: Messages = []
    for speaker, text in zip(map(str.lower, speakers), texts, strict=True):
        role = "user" if speaker in ("input", "context") else SPEAKERS.get(speaker, speaker)
        if text and chat and chat[-1]["role"] == role == "user":
            chat[-1]["content"] += f"\n\n{text}"
        elif text:
            chat.append({"role": role, "content": text})
    return chat


def _trimmed(text: str) -> str:
    return _BOUNDARIES.sub("", text.strip()).strip()
