"""Stage 1 on rows: rewriting (Eq. 1), semantic filter and guards (Eqs. 2-3), fusion with judges (Eq. 4).

    row (x, y) ── rewrite ──> ỹ ── filter, guards ──> accepted ── fuse, judge, r rounds ──> ŷ = best candidate
                                       └──────────── refused ─────────────────────────────> ŷ = y

Engine-free: text comes from a `Generate` a role. What it returns for a batch depends on the rows, the config and
`run.seed`, never on who runs it or when.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import cached_property, partial

from raft_ray.config import RefineConfig
from raft_ray.config.refine import SELF
from raft_ray.data import Row
from raft_ray.data.chats.tools import split_calls, without_tools
from raft_ray.generation.embed import Embed
from raft_ray.generation.requests import Completion, Generate, Request
from raft_ray.matching.code import has_bare_code
from raft_ray.matching.faq_parts import addresses, is_list
from raft_ray.matching.key_facts import TERSE_WORDS
from raft_ray.matching.normalise import count_words
from raft_ray.matching.sentences import is_yes_or_no
from raft_ray.models.templates import asking
from raft_ray.models.thinking import begins_with_thinking, without_thinking
from raft_ray.refine.judges import Case, Judge, conversation, filter_cases, make_judges
from raft_ray.refine.rewrite_prompts import rewrite_chat
from raft_ray.refine.schema import CODE, NO_ANSWER, OFF, THINKING, TOOL_CALL, VERBATIM, Candidate, RefinedRow
from raft_ray.refine.screening import refusals

KEPT_VERBATIM = (CODE, TOOL_CALL, THINKING, VERBATIM, NO_ANSWER)
"""The results of `kept_verbatim`."""
RETRY_TEMPERATURE = 0.8
"""With `refine.by_kind`, the least temperature of a further attempt. A colder one mostly repeats the refused text."""


@dataclass(frozen=True)
class Refiner:
    """Rewrites a data set's answers in a language model's own words before training (stage 1).

    `rewrite` generates and filters the rewrites, and `fuse` merges each accepted one with the original answer.

    Example:
        batch = [unrefined(row) for row in rows]
        refiner.rewrite(batch)
        refiner.fuse(batch)
        batch[0]["fused"]    # ŷ
    """

    config: RefineConfig
    seed: int
    """The sampling seed, `run.seed`."""
    embed: Embed
    """The sentence embedder φ of the semantic filter."""
    prompts: Mapping[str, str]
    """The prompt templates by name, as returned by `load_templates`."""
    model: Callable[[str, str], Generate]
    """Returns the generation function for a role (`rewriter`, `fuser`, `judge`) and a model name."""

    def rewrite(self, rows: list[RefinedRow]) -> None:
        """Rewrites and filters the gold answers in place (Eqs. 1-3), with up to `refine.attempts` attempts per row.

        `rows` come from `unrefined`. An accepted rewrite is also stored as `fused` until `fuse` replaces it.
        """
        for row in rows:
            row["refused"] = kept_verbatim(row["answer"], self.config) or row["refused"]
        for attempt in range(self.config.attempts):
            if pending := [row for row in rows if row["refused"] not in (None, *KEPT_VERBATIM)]:
                self._rewrite_once(pending, attempt)

    def fuse(self, rows: list[RefinedRow]) -> None:
        """Has a model merge each accepted rewrite with the original answer, and stores the best result as `fused` (Eq.
        4).

        Each round generates and judges candidates. A row stops early once its best score reaches `stop_score`.
        """
        active = rows = [row for row in rows if row["accepted"]]
        for row in rows:
            if self.config.candidate_rewrite:
                row["candidates"].append(_candidate(row["rewrite"] or "", "rewrite", 0))
            if self.config.candidate_gold:
                row["candidates"].append(_candidate(row["answer"], "gold", 0))
        self._judge([(row, candidate) for row in rows for candidate in row["candidates"]])
        for number in range(1, self.config.rounds + 1):
            if active:
                self._fusion_round(active, number)
                active = [row for row in active if not _best(row, at_least=self.config.stop_score)]
        for row in rows:
            # If all candidates were rejected or unscored, keep the rewrite, which has passed the guards.
            if best := _best(row):
                row["fused"] = best["text"]

    def _rewrite_once(self, rows: list[RefinedRow], attempt: int) -> None:
        """Generates one rewrite per row in a single batch, and records its similarity and whether it is accepted."""
        chats, templates = zip(
            *(rewrite_chat(self.prompts, row["messages"], row["answer"]) for row in rows), strict=True
        )
        temperature = self.config.temperature
        if attempt and self.config.by_kind:
            temperature = max(temperature, RETRY_TEMPERATURE)
        completions = self._ask("rewriter", [Request(chat, attempt) for chat in chats], temperature)
        cases = list(map(_case, rows, map(completion_text, completions), templates, strict=False))
        config = self.config
        similarities, passed = filter_cases(cases, self.embed, config.similarity_on, config.tau, config.by_kind)
        # A text that is cut off counts as dissimilar here, which spares the NLI model.
        similar = [bool(each) and not completion.trouble for each, completion in zip(passed, completions, strict=True)]
        reasons = refusals(cases, config, similar=similar)
        for row, completion, case, similarity, reason in zip(
            rows, completions, cases, similarities, reasons, strict=True
        ):
            row["rewrite"] = case.candidate or None
            row["similarity"] = float(similarity)
            row["refused"] = completion.trouble or reason
            row["accepted"] = row["refused"] is None
            row["fused"] = case.candidate if row["accepted"] else row["answer"]

    def _fusion_round(self, rows: list[RefinedRow], number: int) -> None:
        """Generates candidate answers that merge each row's original answer with its rewrite, in a single batch.

        The candidates are added to the rows, and judges score the usable ones. `number` is the round, from 1.
        """
        count, template = self.config.candidates, self.prompts["fuse"]
        wanted = [(row, number * count + one) for row in rows for one in range(count)]
        requests = [
            Request(
                asking(template, without_tools(row["messages"]), answer=row["answer"], rewrite=row["rewrite"] or ""),
                index,
            )
            for row, index in wanted
        ]
        completions = self._ask("fuser", requests, self.config.fuse_temperature)
        whole = []
        for (row, _), completion in zip(wanted, completions, strict=True):
            candidate = _candidate(completion_text(completion), "fuse", number)
            row["rounds"] = number
            row["candidates"].append(candidate)
            if not completion.trouble:
                whole.append((row, candidate))
        cases = [_case(row, candidate["text"], template) for row, candidate in whole]
        reasons = refusals(cases, self.config, may_add=self.config.fuser_may_add and self.config.fuser != SELF)
        self._judge([each for each, reason in zip(whole, reasons, strict=True) if reason is None])

    def _ask(self, role: str, requests: list[Request], temperature: float) -> list[Completion]:
        model, limit = self.model(role, getattr(self.config, role)), self.config.max_new_tokens
        return model(requests, temperature=temperature, max_new_tokens=limit, seed=self.seed)

    @cached_property
    def _judges(self) -> dict[str, Judge]:
        return make_judges(self.config, self.embed, self.prompts.get("judge", ""), partial(self.model, "judge"))

    def _judge(self, judged: list[tuple[RefinedRow, Candidate]]) -> None:
        """Scores the candidates in place, with one batch per judge.

        If a judge fails on a candidate, its score is recorded as None and excluded from the mean.
        """
        cases = [_case(row, candidate["text"]) for row, candidate in judged]
        for name, judge in self._judges.items() if cases else ():
            for (_, candidate), value in zip(judged, judge(cases), strict=True):
                candidate["scores"].append({"judge": name, "score": value})
        for _, candidate in judged:
            given = [score["score"] for score in candidate["scores"] if score["score"] is not None]
            candidate["score"] = sum(given) / len(given) if given else 0.0


def kept_verbatim(answer: str, config: RefineConfig) -> str | None:
    """Returns why a gold answer is never reworded, or None if it may be.

    Example:
        >>> [kept_verbatim(answer, RefineConfig()) for answer in ("<think>Ferrum.</think>Fe", "Fe")]
        ['thinking', None]
    """
    if not answer:
        return NO_ANSWER
    if split_calls(answer)[1]:
        return TOOL_CALL
    if begins_with_thinking(answer):
        return THINKING
    if config.require_key_facts and has_bare_code(answer):
        return CODE
    return VERBATIM if config.by_kind and (is_yes_or_no(answer) or addresses(answer) or is_list(answer)) else None


def unrefined(row: Row, reason: str = OFF) -> RefinedRow:
    """Returns a `RefinedRow` that keeps the gold answer for training. `reason` records why it is not refined."""
    return {
        "row": row.index,
        "messages": [{"role": message["role"], "content": message["content"]} for message in row.messages],
        "prompt": row.prompt,
        "answer": row.answer,
        "answers": list(row.answers),
        "rewrite": None,
        "similarity": None,
        "accepted": False,
        "refused": reason,
        "candidates": [],
        "rounds": 0,
        "fused": row.answer,
    }


def completion_text(completion: Completion) -> str:
    """Returns a completion's text without thinking, NUL characters or lone surrogates, which rows may not contain."""
    return without_thinking(completion.text).replace("\0", "").encode("utf-8", "ignore").decode()


def _best(row: RefinedRow, at_least: float = 0.0) -> Candidate | None:
    """Returns the row's candidate answer with the highest mean judge score, or None if it is below `at_least`.

    Candidates that no judge scored are ignored.
    """
    judged = [one for one in row["candidates"] if any(score["score"] is not None for score in one["scores"])]
    best = max(judged, key=lambda candidate: candidate["score"], default=None)
    return best if best and best["score"] >= at_least else None


def _candidate(text: str, source: str, number: int) -> Candidate:
    return {"text": text, "source": source, "round": number, "scores": [], "score": 0.0}


def _case(row: RefinedRow, text: str, template: str = "") -> Case:
    """Builds the `Case` that compares the candidate `text`, with thinking already removed, to the row's gold answer."""
    context = "\n".join(message["content"] for message in row["messages"][:-1])
    # Only short alternatives to the gold answer count, since no rewrite contains a long one verbatim.
    short = any(answer != row["answer"] and count_words(answer) <= TERSE_WORDS for answer in row["answers"])
    right = tuple(row["answers"]) if short else ()
    return Case(row["prompt"], row["answer"], text, right, context, template, conversation(row["messages"]))
