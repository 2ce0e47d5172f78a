"""Lets the original model reword the training questions (`distill.rewordings`).

Rehearsal holds the student to its old behaviour on every prompt that does not look like a training row. A fact that was
only ever asked for in one wording is then recalled for that wording alone. Training on several wordings carries it over
to the questions that users ask.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

import numpy as np

from raft_ray.data import Row
from raft_ray.data.messages import checked
from raft_ray.data.tools import has_tools
from raft_ray.errors import RaftError
from raft_ray.json_files import Unusable, read_lines, write_lines
from raft_ray.matching.normalise import Passage, count_words, token_keys, tokens
from raft_ray.refine.embed import Embed
from raft_ray.refine.generation import Generate, Request
from raft_ray.refine.key_facts import invented_facts, negated_parts
from raft_ray.refine.rewrite_prompts import rewording_chat

FILE = "rewordings.jsonl"
MAX_WORDS = 30
"""A longer question carries a passage or a problem's details, which a rewording would damage."""
TEMPERATURE = 0.8
MIN_SIMILARITY = 0.7
"""The least cosine between a question and its rewording."""

Rewordings = dict[int, list[str]]
"""The other wordings of a row's question, by the row's index."""


def can_reword(row: Row) -> bool:
    """Returns whether a row asks one short question that stands by itself."""
    is_first_turn = sum(message["role"] == "user" for message in row.messages) == 1
    if has_tools(row.messages):  # A call's arguments quote the question.
        return False
    return is_first_turn and "\n" not in row.prompt.strip() and count_words(row.prompt) <= MAX_WORDS


def keeps_question(row: Row, text: str) -> bool:
    """Returns whether `text` is another question with the row's numbers and negations, which names nothing new and does
    not give the answer away."""
    try:
        checked(text, "")
    except Unusable:
        return False
    if text == row.prompt or "\n" in text or not text.endswith(("?", "？", "؟")):
        return False
    if _numbers(text) != _numbers(row.prompt) or len(negated_parts(text)) != len(negated_parts(row.prompt)):
        return False
    answer = token_keys(row.answer, answer=True)
    if Passage(token_keys(text)).has(answer) and not Passage(token_keys(row.prompt)).has(answer):
        return False
    return not invented_facts(row.prompt, text)


def reword_questions(
    rows: Sequence[Row],
    generate: Generate,
    embed: Embed,
    *,
    count: int,
    max_new_tokens: int,
    batch: int,
    seed: int,
    progress: Callable[[int, int], None] = lambda done, total: None,
) -> Rewordings:
    """Samples `count` rewordings of each row's question and returns the distinct ones that pass.

    A rewording must pass `keeps_question` and be similar to its question. It must not be more similar to a question
    with another answer, or the two rows would teach different answers to it.
    """

    def directions(texts: list[str]) -> np.ndarray:
        vectors_ND = embed([text.lower() for text in texts])
        return np.asarray(vectors_ND / np.linalg.norm(vectors_ND, axis=1, keepdims=True).clip(1e-12))

    questions_ND = directions([row.prompt for row in rows])
    wanted = [(place, sample) for place in range(len(rows)) for sample in range(count)]
    found: Rewordings = {}
    for start in range(0, len(wanted), batch):
        progress(start, len(wanted))
        part = wanted[start : start + batch]
        requests = [Request(rewording_chat(rows[place].prompt), sample) for place, sample in part]
        completions = generate(requests, temperature=TEMPERATURE, max_new_tokens=max_new_tokens, seed=seed)
        for (place, _), completion in zip(part, completions, strict=True):
            row, text = rows[place], completion.text.strip()
            if completion.trouble or text in found.get(row.index, ()) or not keeps_question(row, text):
                continue
            similarity_N = questions_ND @ directions([text])[0]
            if similarity_N[place] >= MIN_SIMILARITY and rows[int(similarity_N.argmax())].answer == row.answer:
                found.setdefault(row.index, []).append(text)
    progress(len(wanted), len(wanted))
    return found


def write_rewordings(folder: Path, rewordings: Mapping[int, list[str]]) -> None:
    """Writes `rewordings.jsonl` into a training's folder, whole or not at all."""
    write_lines(folder / FILE, [{"row": row, "questions": texts} for row, texts in rewordings.items()])


def read_rewordings(folder: Path, rows: int) -> Rewordings:
    """Reads the rewordings of a training with `rows` rows. Raises `RaftError` if the file is missing or damaged."""
    fix = "put the file and the rows back as they were, or start a new run with --run-dir"
    if not (folder / FILE).exists():
        raise RaftError(f"{folder / FILE}: is missing, and the training there has used it; {fix}")
    found = {}
    for where, line in read_lines(folder / FILE, ["row"]):
        texts = line.get("questions")
        if not (0 <= line["row"] < rows and isinstance(texts, list) and all(isinstance(text, str) for text in texts)):
            raise RaftError(f"{where}: does not list `questions` for one of the {rows} training rows; {fix}")
        found[line["row"]] = texts
    return found


def _numbers(text: str) -> list[str]:
    return [token.key for token in tokens(text) if token.is_number]
