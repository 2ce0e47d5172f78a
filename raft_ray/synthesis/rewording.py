"""Lets a model reword the training questions (`distill.rewordings`).

Rehearsal holds the student to its old behaviour on every prompt that does not look like a training row. A fact that was
only ever asked for in one wording is then recalled for that wording alone. Training on several wordings carries it over
to the questions that users ask.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import chain
from pathlib import Path

import numpy as np

from raft_ray.config.refine import SELF
from raft_ray.data import Row
from raft_ray.data.table_language import language_sample
from raft_ray.distill.encoding import encode_rewordings
from raft_ray.errors import ModelError, RaftError
from raft_ray.generation.embed import Embed, make_embedder, unit_vectors
from raft_ray.generation.few_shot import rewording_chat
from raft_ray.generation.requests import Generate, Request
from raft_ray.matching.key_facts import content_words
from raft_ray.matching.languages import language_name, may_be_english
from raft_ray.matching.sentences import is_question
from raft_ray.models.entailment import BATCH_PAIRS, nli_model, reads
from raft_ray.models.prompts import EncodedRow
from raft_ray.storage.json_files import read_lines
from raft_ray.synthesis.example_lines import Line
from raft_ray.synthesis.interface import Synthesis, TextSource, WrittenTexts
from raft_ray.synthesis.loose_wordings import loose_wordings
from raft_ray.synthesis.rewording_guards import broken_rule, changed_questions
from raft_ray.synthesis.subjects import Subject, can_reword, find_subjects

FILE = "rewordings.jsonl"
SPARE_TOKENS = 12
"""A rewording may have this many more tokens than the longest question."""
TEMPERATURE = 0.8
MIN_SIMILARITY = 0.7
"""The least cosine between a question and its rewording."""
_FILLERS = re.compile(r"(?<!\S)(?:the|is|are|do|does) ")

Rewordings = dict[int, list[str]]
"""The other wordings of a row's question, by the row's index."""


def keeps_question(row: Row, text: str) -> bool:
    """Returns whether `text` is an acceptable paraphrase of the row's question, by rule-based checks alone.

    It must differ from the question, end with a question mark, keep its numbers, names and negations, and not give away
    the answer.
    """
    return text != row.prompt and is_question(text) and not broken_rule(row.prompt, row.answer, text)


def fixed_variants(question: str, subject: Subject | None, *, in_english_table: bool = True) -> list[str]:
    """Returns rule-based variants of a question that cannot change its meaning.

    They change the capitals, add a lead-in such as `Tell me:`, or drop words as if typed in haste. In a table
    of another language they add no English word.

    Example:
        >>> fixed_variants("where is peru?", Subject("where is ", "Peru", "?"))
        ['Where is Peru?', 'where is peru?', 'Tell me: where is Peru?', 'where Peru', 'Regarding Peru, where is Peru?']
    """
    cased = "".join(subject) if subject else question.strip()
    first, _, rest = cased.partition(" ")
    # Capitals inside a word may carry meaning, as in "mW" and "MW".
    lower = " ".join(word.lower() if word.istitle() and len(word) > 3 else word for word in question.split())
    variants = [subject.question(subject.name) if subject else cased, lower]
    if in_english_table and first.isalpha() and not content_words(first) and may_be_english(question):
        variants += [f"Tell me: {cased}", f"{first} {_FILLERS.sub('', rest)}".rstrip("? ")]
        if subject:
            variants.append(f"Regarding {subject.name}, {first if first == 'I' else first.lower()} {rest}")
    elif not in_english_table:
        variants.append(lower.strip("¿?？؟ "))
        variants += [f"{subject.name}: {cased}"] if subject else []
    return variants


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
    first_sample: int = 0,
    language: str | None = None,
) -> Rewordings:
    """Samples `count` rewordings of each row's question and returns the distinct ones that pass.

    A rewording must pass `keeps_question` and be similar to its question. It must not be more similar to a question
    with another answer, or the two rows would teach different answers to it. Samples are numbered from `first_sample`
    on, and each number has its own seed. `language` names the rows' language if it is not English.
    """

    def directions(texts: list[str]) -> np.ndarray:
        return unit_vectors(embed, [text.lower() for text in texts])

    questions_ND = directions([row.prompt for row in rows])
    wanted = [(place, sample) for place in range(len(rows)) for sample in range(first_sample, first_sample + count)]
    found: Rewordings = {}
    for start in range(0, len(wanted), batch):
        progress(start, len(wanted))
        part = wanted[start : start + batch]
        requests = [Request(rewording_chat(rows[place].prompt, language), sample) for place, sample in part]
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


def read_rewordings(folder: Path, rows: int) -> Rewordings:
    """Loads the paraphrased questions saved in `folder`, by row index. `rows` is the size of the training set.

    Raises `RaftError` if the file is missing or damaged.
    """
    return {line["row"]: line["questions"] for line in _checked_lines(folder, rows)}


def _checked_lines(folder: Path, rows: int) -> Iterator[Line]:
    fix = "put the file and the rows back as they were, or start a new run with --run-dir"
    if not (folder / FILE).exists():
        raise RaftError(f"{folder / FILE}: is missing, and the training there has used it; {fix}")
    for where, line in read_lines(folder / FILE, ["row"]):
        texts = line.get("questions")
        if not (0 <= line["row"] < rows and isinstance(texts, list) and all(isinstance(text, str) for text in texts)):
            raise RaftError(f"{where}: does not list `questions` for one of the {rows} training rows; {fix}")
        answers = line.get("answers") or {}
        if not (isinstance(answers, dict) and all(isinstance(text, str) for text in answers.values())):
            raise RaftError(f"{where}: its `answers` are not texts by question; put the file back as it was")
        yield line


def sample_rewordings(
    synthesis: Synthesis, rows: list[Row], samples: range, is_wanted: Callable[[str], bool]
) -> tuple[Rewordings, str]:
    """Has the model `distill.reworder` paraphrase the rows' questions, and keeps the paraphrases with the same meaning.

    Returns them by row index, with a phrase that counts them or says why none were sampled.

    Args:
        samples: the numbers of the samples that are drawn for each row.
        is_wanted: a further condition that a paraphrase must meet.
    """
    config = synthesis.config
    if (checker := config.refine.entailment_model) is None:
        return {}, "none were sampled, since refine.entailment_model=null cannot check them"
    try:
        nli_model(checker)
    except ModelError as error:
        return {}, f"none were sampled, since they cannot be checked (refine.entailment_model={error})"
    readable = {row.index: row for row in rows if reads(checker, row.prompt)}
    table_text = language_sample(synthesis.rows)
    if not readable or not reads(checker, table_text):
        return {}, "none were sampled, since only short questions in a language of the NLI model can be checked"
    limit = SPARE_TOKENS + max(len(synthesis.chat.content(row.prompt)) for row in rows)
    if config.distill.reworder != SELF:  # Another model may think, or need more tokens for the same words.
        limit += config.refine.max_new_tokens
    elif config.model.thinking:
        limit += config.rollout.max_new_tokens
    candidates = reword_questions(
        list(readable.values()),
        synthesis.model(config.distill.reworder),
        make_embedder(config.refine.embedder),
        count=len(samples),
        first_sample=samples.start,
        language=language_name(table_text),
        max_new_tokens=limit,
        batch=config.refine.batch,
        seed=config.run.seed,
        progress=synthesis.track("rewordings"),
    )
    progress = synthesis.track("check of rewordings")
    passed: Rewordings = {index: [] for index in candidates}
    cases = [(readable[index], text) for index, texts in candidates.items() for text in filter(is_wanted, texts)]
    for start in range(0, len(cases), BATCH_PAIRS):
        batch = cases[start : start + BATCH_PAIRS]
        reasons = changed_questions([(row.prompt, row.answer, text) for row, text in batch], checker)
        for (row, text), reason in zip(batch, reasons, strict=True):
            if reason is None:
                passed[row.index].append(text)
        progress(start + len(batch), len(cases))
    return passed, f"{sum(map(len, passed.values())):,} passed of {len(samples) * len(readable):,} sampled"


def _write(synthesis: Synthesis) -> WrittenTexts:
    config = synthesis.config
    rows = [row for row in synthesis.rows if can_reword(row) and not row.teacher_context]
    subjects = find_subjects(synthesis, [row.prompt for row in rows])
    sampled: Rewordings = {}
    summary = "none were sampled for questions about passages"
    if rows or not synthesis.rows.contexts:
        samples = range(config.distill.rewordings)
        sampled, summary = sample_rewordings(synthesis, rows, samples, lambda _: True)
    is_english = may_be_english(language_sample(synthesis.rows))
    variants = partial(fixed_variants, in_english_table=is_english)
    wordings = [
        list(dict.fromkeys([row.prompt, *sampled.get(row.index, ()), *variants(row.prompt, subject)]))
        for row, subject in zip(rows, subjects, strict=True)
    ]
    about_passages = [row for row in synthesis.rows if can_reword(row) and row.teacher_context]
    for row in about_passages:
        loose = loose_wordings(row.prompt, row.teacher_context or "", config.distill.rewordings, english=is_english)
        wordings.append(list(dict.fromkeys([row.prompt, *loose])))
    uses = Counter(chain(*wordings))  # Two rows must not teach their answers to the same text.
    lines: list[Line] = [
        {"row": row.index, "question": row.prompt, "questions": [text for text in texts[1:] if uses[text] == 1]}
        for row, texts in zip([*rows, *about_passages], wordings, strict=True)
    ]
    count = sum(len(line["questions"]) for line in lines)
    return WrittenTexts(
        lines, f"{summary}; {len(lines):,} of {len(synthesis.rows):,} questions have {count:,} other wordings"
    )


def encoded_wordings(synthesis: Synthesis, folder: Path) -> Iterator[EncodedRow]:
    """Yields the other wordings of the table's rows that are saved in `folder`, each with the index of its row."""
    lines = list(_checked_lines(folder, len(synthesis.rows)))
    answers = {line["row"]: line["answers"] for line in lines if line.get("answers")}
    wordings = {line["row"]: list(line.get("answers") or line["questions"]) for line in lines}
    return encode_rewordings(synthesis.config, synthesis.chat, synthesis.rows, wordings, answers)


def _show(line: Line) -> dict[str, str]:
    cells = {"Question": line.get("question", f"Row {line['row']}"), "Other wordings": "\n".join(line["questions"])}
    if "answers" in line:
        cells["Trained answers"] = "\n".join(dict.fromkeys(dict(line["answers"]).values()))
    return cells


REWORDINGS = TextSource("rewordings", "Each row is also trained in other wordings of its question.", _write, show=_show)
