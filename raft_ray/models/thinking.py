"""Detects and removes the thinking that a reasoning model writes before its answer.

Works on text only. A block may lack its opening tag, which chat templates often write themselves, or its closing tag,
if generation hit the token limit.
"""

import re

_NAMES = r"(?:seed:)?(?:think|thinking|thought|thoughts|reasoning|reflection|scratchpad)"
_BLOCKS = [
    re.compile(f"({begin})|{end}", re.IGNORECASE)
    for begin, end in (
        (rf"<\s*{_NAMES}\s*>", rf"<\s*/\s*{_NAMES}\s*>"),
        (r"\[think\]", r"\[/think\]"),
        (r"◁think▷", r"◁/think▷"),
        (r"<\|start_thinking\|>", r"<\|end_thinking\|>"),
        (r"<\|begin_of_thought\|>", r"<\|end_of_thought\|>"),
        (r"<\|channel>", r"<channel\|>"),  # Gemma 4
        (r"to=self<\|message\|>", r"to=user<\|message\|>"),  # Muse Glimmer
        # gpt-oss: its other channels are for itself and its tools.
        (r"<\|channel\|>(?:analysis|commentary)", r"<\|channel\|>final(?:<\|message\|>)?"),
    )
]
"""One pattern per style of thinking tags. Group 1 matches only for the opening tag."""
# The same channels where special tokens were dropped in decoding.
_PLAIN_CHANNELS = re.compile(r"\A\s*analysis.*?assistantfinal", re.DOTALL)
_WRAPPED = re.compile(
    r"\A<answer>(.*?)(?:</answer>)?\Z|\A<\|begin_of_solution\|>(.*?)(?:<\|end_of_solution\|>)?\Z", re.DOTALL
)


def without_thinking(text: str) -> str:
    """Removes thinking blocks and surrounding whitespace from `text`. The result may be empty.

    A block without an opening tag starts at the beginning of the text, and one without a closing tag runs to its end.
    Answer tags after the thinking, such as `<answer>`, are unwrapped.
    """
    answer = _PLAIN_CHANNELS.sub("", text)
    for marks in _BLOCKS:
        answer = _without(answer, marks)
    answer = answer.strip()
    if answer != text.strip() and (wrapped := _WRAPPED.match(answer)):
        answer = (wrapped.group(1) or wrapped.group(2) or "").strip()
    return answer


def begins_with_thinking(text: str) -> bool:
    """Returns whether `text` starts with an opening or closing reasoning tag, such as `<think>` or `</think>`."""
    return any(marks.match(text.lstrip()) for marks in _BLOCKS)


def shows_reasoning(text: str) -> bool:
    """Returns whether `text` has a thinking block with words in it."""
    untagged = text
    for marks in _BLOCKS:
        untagged = marks.sub("", untagged)
    return untagged.strip() != without_thinking(text)


def open_block(text: str) -> tuple[str, str] | None:
    """Returns the opening and closing tags of a thinking block that `text` leaves open, or None."""
    for marks in _BLOCKS:
        found = list(marks.finditer(text))
        if found and (marker := found[-1][1]):
            closing = re.sub("start|begin", "end", marker) if "|" in marker else marker[0] + "/" + marker[1:]
            return marker, closing
    return None


def _without(text: str, marks: re.Pattern[str]) -> str:
    """Removes tagged spans such as `<think>...</think>` from `text`, nested ones included.

    `marks` matches both tags, and its first group matches only an opening one.
    """
    kept, depth, place = "", 0, 0
    for mark in marks.finditer(text):
        if mark[1]:
            kept += text[place : mark.start()] if depth == 0 else ""
            depth += 1
        elif depth > 0:
            depth -= 1
        else:
            kept = ""
        place = mark.end()
    return kept + text[place:] if depth == 0 else kept
