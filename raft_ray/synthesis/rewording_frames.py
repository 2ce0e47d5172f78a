"""Fixed frames around a question that are reserved for the evaluation. No training wording uses them."""

from __future__ import annotations

_ENGLISH_FRAMES = (
    "I was wondering about something. {}",
    "Here is a quick question for you. {}",
    'A colleague asked me this today: "{}"',
    "I hope that you can help me with this one. {}",
)
_WORDLESS_FRAME = "> «{}»"


def framed_question(question: str, number: int, *, english: bool) -> str:
    """Returns `question` inside the frame that `number` picks. A question in another language is only quoted.

    Example:
        >>> framed_question("Where is Peru?", 0, english=True)
        'I was wondering about something. Where is Peru?'
    """
    frame = _ENGLISH_FRAMES[number % len(_ENGLISH_FRAMES)] if english else _WORDLESS_FRAME
    return frame.format(question.strip())


def has_frame(text: str) -> bool:
    """Returns whether `text` begins like one of the reserved frames."""
    return text.startswith(tuple(frame.partition("{")[0] for frame in (*_ENGLISH_FRAMES, _WORDLESS_FRAME)))
