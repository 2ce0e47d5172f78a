"""Stage 1 on rows: rewriting (Eq. 1), semantic filter and guards (Eqs. 2-3), fusion with judges (Eq. 4).

    row (x, y) ── rewrite ──> ỹ ── filter, guards ──> accepted ── fuse, judge, r rounds ──> ŷ = best candidate
                                       └──────────── refused ─────────────────────────────> ŷ = y

Engine-free: text comes from a `Generate` a role. What it returns for a batch depends on the rows, the config and
`run.seed`, never on who runs it or when.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import cached_property, partial

from raft_ray.config import RefineConfig
from raft_ray.data import Row
from raft_ray.data.tools import split_calls, without_tools
from raft_ray.matching.code import has_bare_code
from raft_ray.matching.normalise import count_words
from raft_ray.models.templates import asking
from raft_ray.models.thinking import begins_with_thinking, without_thinking
from raft_ray.refine.embed import Embed
from raft_ray.refine.generation import Completion, Generate, Request
from raft_ray.refine.guards import fired_guard
from raft_ray.refine.judges import Case, Judge, conversation, filter_cases, make_judges
from raft_ray.refine.key_facts import TERSE_WORDS
from raft_ray.refine.meaning import changed_meaning
from raft_ray.refine.rewrite_prompts import rewrite_chat
from raft_ray.refine.schema import BELOW_TAU, CODE, OFF, THINKING, TOOL_CALL, Candidate, RefinedRow


@dataclass(frozen=True)
class Refiner:
    """Refines batches of rows.

    Example:
        batch = [unrefined(row) for row in rows]
        refiner.rewrite(batch)
        refiner.fuse(batch)
        batch[0]["fused"]    # ŷ
    """

    config: RefineConfig
    seed: int
    """`run.seed`."""
    embed: Embed
    """φ."""
    prompts: Mapping[str, str]
    """As `load_templates` has them."""
    model: Callable[[str, str], Generate]
    """For a role (`rewriter`, `fuser`, `judge`) the model of a name."""

    def rewrite(self, rows: list[RefinedRow]) -> None:
        """Eqs. 1-3 in place, `refine.attempts` times at most, for rows as `unrefined` makes them; what is accepted is
        `fused` until `fuse`."""
        for row in rows:
            row["refused"] = kept_verbatim(row["answer"], self.config) or row["refused"]
        for attempt in range(self.config.attempts):
            if pending := [row for row in rows if row["refused"] not in (None, CODE, TOOL_CALL, THINKING)]:
                self._rewrite_once(pending, attempt)

    def fuse(self, rows: list[RefinedRow]) -> None:
        """Eq. 4 in place, for the accepted ones of rewritten rows: rounds of fused candidates, judged, which a row
        leaves once its best reaches `stop_score`."""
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
            # Where all were refused or no judge answered, the rewrite stays, which passed the guards.
            if best := _best(row):
                row["fused"] = best["text"]

    def _rewrite_once(self, rows: list[RefinedRow], attempt: int) -> None:
        """One rewrite of each of `rows`, generated together, with its similarity and whether it is accepted."""
        chats, templates = zip(
            *(rewrite_chat(self.prompts, row["messages"], row["answer"]) for row in rows), strict=True
        )
        completions = self._ask("rewriter", [Request(chat, attempt) for chat in chats], self.config.temperature)
        cases = list(map(_case, rows, map(_text, completions), templates))
        filtered = filter_cases(cases, self.embed, self.config.similarity_on, self.config.tau, self.config.by_kind)
        for row, completion, case, similarity, passed in zip(rows, completions, cases, *filtered, strict=True):
            row["rewrite"] = case.candidate or None
            row["similarity"] = float(similarity)
            unusable = completion.trouble or fired_guard(case, self.config)
            row["refused"] = unusable or (changed_meaning(case, self.config.entailment_model) if passed else BELOW_TAU)
            row["accepted"] = row["refused"] is None
            row["fused"] = case.candidate if row["accepted"] else row["answer"]

    def _fusion_round(self, rows: list[RefinedRow], number: int) -> None:
        """One round for all of `rows`, generated together."""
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
        usable = []
        for (row, _), completion in zip(wanted, completions, strict=True):
            candidate = _candidate(_text(completion), "fuse", number)
            row["rounds"] = number
            row["candidates"].append(candidate)
            case = _case(row, candidate["text"], template)
            unusable = completion.trouble or fired_guard(case, self.config)
            if not (unusable or changed_meaning(case, self.config.entailment_model)):
                usable.append((row, candidate))
        self._judge(usable)

    def _ask(self, role: str, requests: list[Request], temperature: float) -> list[Completion]:
        model, limit = self.model(role, getattr(self.config, role)), self.config.max_new_tokens
        return model(requests, temperature=temperature, max_new_tokens=limit, seed=self.seed)

    @cached_property
    def _judges(self) -> dict[str, Judge]:
        return make_judges(self.config, self.embed, self.prompts.get("judge", ""), partial(self.model, "judge"))

    def _judge(self, judged: list[tuple[RefinedRow, Candidate]]) -> None:
        """Fill in the candidates' scores in place; each judge sees all of them at once. Their mean leaves out judges
        that failed on a candidate, whose score in the trail is null."""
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
    if split_calls(answer)[1]:
        return TOOL_CALL
    if begins_with_thinking(answer):
        return THINKING
    return CODE if config.require_key_facts and has_bare_code(answer) else None


def unrefined(row: Row, reason: str = OFF) -> RefinedRow:
    """The row as it is when nothing refines it: its gold answer is what training uses. `reason` says why."""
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


def _text(completion: Completion) -> str:
    """What a model says, without thinking and what no row may have: NUL characters and halves of surrogate pairs."""
    return without_thinking(completion.text).replace("\0", "").encode("utf-8", "ignore").decode()


def _best(row: RefinedRow, at_least: float = 0.0) -> Candidate | None:
    """Its best candidate, of those that at least one judge gave a score and whose mean is `at_least` so much."""
    judged = [one for one in row["candidates"] if any(score["score"] is not None for score in one["scores"])]
    best = max(judged, key=lambda candidate: candidate["score"], default=None)
    return best if best and best["score"] >= at_least else None


def _candidate(text: str, source: str, number: int) -> Candidate:
    return {"text": text, "source": source, "round": number, "scores": [], "score": 0.0}


def _case(row: RefinedRow, text: str, template: str = "") -> Case:
    """A text, without its thinking, beside the gold answer of its row."""
    context = "\n".join(message["content"] for message in row["messages"][:-1])
    # The answer itself is no short one, nor are other long ones, which no rewrite has word for word.
    short = any(answer != row["answer"] and count_words(answer) <= TERSE_WORDS for answer in row["answers"])
    right = tuple(row["answers"]) if short else ()
    return Case(row["prompt"], row["answer"], text, right, context, template, conversation(row["messages"]))
