"""Stage 1 on problems (`refine.solve`): writes the working that leads to a row's result.

    the rewriter, unaided ──> the rewriter, shown the answer ──> the fuser, unaided ──> the fuser, shown the answer
              └──────────────────────────┴── a solution passes ──────┴──────────────────────────┘

Each turn takes the rows that are still unsolved, and a row keeps the shortest solution that passes. A bare result
without one is left out of the training, and a worked answer without one is trained as it is written.
"""

import math
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from itertools import batched
from typing import NamedTuple

from raft_ray.config import RefineConfig
from raft_ray.config.refine import SELF
from raft_ray.data.chats.tools import split_calls, without_tools
from raft_ray.data.problems import is_bare_result, numbers_in, result_of
from raft_ray.generation.requests import Completion, Generate, Request
from raft_ray.matching.arithmetic import has_false_calculation
from raft_ray.matching.code import marked_results
from raft_ray.matching.hidden_context import speaks_of_hidden_context
from raft_ray.matching.normalise import count_words
from raft_ray.matching.worked_solutions import without_numbering
from raft_ray.models.templates import asking, literals
from raft_ray.models.thinking import begins_with_thinking
from raft_ray.refine.guards import language, repetition
from raft_ray.refine.judges import Case, Judge, conversation
from raft_ray.refine.refiner import completion_text
from raft_ray.refine.roles import NONE
from raft_ray.refine.schema import BY_FUSER, SHOWN_ANSWER, UNAIDED, UNREACHED, UNSOLVED, RefinedRow, Score

TEMPERATURE = 0.7
"""The least temperature of a solution. Colder samples mostly repeat each other's mistakes."""
MIN_WORKING_WORDS = 12
"""A shorter response that shows no calculation is a guess, even if it is right."""
MIN_ECHO_WORDS = 4
"""A shorter phrase of the prompt, such as "the answer is", also occurs in solutions that were written without it."""
PASSING_SCORE = 0.5
GRADER = "grader"


class _Turn(NamedTuple):
    """One model's attempt at the unsolved rows."""

    role: str
    shows_answer: bool
    samples: int
    source: str


def is_solvable(answer: str, config: RefineConfig) -> bool:
    """Returns whether stage 1 writes a solution for this gold answer, in the place of a rewrite."""
    is_plain = not (split_calls(answer)[1] or begins_with_thinking(answer))
    return config.solve and is_plain and result_of(answer) is not None


@dataclass(frozen=True)
class Solver:
    """Has models solve the rows' problems, and keeps a checked solution as each row's training answer."""

    config: RefineConfig
    seed: int
    template: str
    """The prompt that shows the answer, `refine.solve_prompt`."""
    model: Callable[[str, str], Generate]
    """Returns the generation function for a role (`rewriter`, `fuser`) and a model name."""
    grader: Judge
    """Scores whether a solution reaches its row's result."""

    def solve(self, rows: list[RefinedRow]) -> None:
        """Solves `rows` in place. They come from `unrefined`, and each `is_solvable`."""
        for row in rows:
            row["refused"] = UNSOLVED if is_bare_result(row["answer"]) else UNREACHED
        for turn in self._turns():
            if pending := [row for row in rows if not row["accepted"]]:
                self._attempt(pending, turn)

    def _turns(self) -> Iterator[_Turn]:
        fewer = math.ceil(self.config.attempts / 2)
        yield _Turn("rewriter", False, self.config.attempts, UNAIDED)
        yield _Turn("rewriter", True, fewer, SHOWN_ANSWER)
        if self.config.fuser not in (NONE, SELF, self.config.rewriter):
            yield _Turn("fuser", False, fewer, BY_FUSER)
            yield _Turn("fuser", True, fewer, BY_FUSER)

    def _attempt(self, rows: list[RefinedRow], turn: _Turn) -> None:
        """Samples solutions of all `rows`, and gives each row the shortest one that passes."""
        wanted = [(row, sample) for row in rows for sample in range(turn.samples)]
        completions = self._ask(turn.role, [self._request(row, sample, turn) for row, sample in wanted])
        sound = []
        for (row, _), completion in zip(wanted, completions, strict=True):
            case = _case(row, completion_text(completion).strip())
            row["rewrite"] = case.candidate or row["rewrite"]  # An unsolved row shows its last attempt.
            if not completion.trouble and self._is_sound(case, turn):
                sound.append((row, case))
        sound.sort(key=lambda each: len(each[1].candidate))
        scores = self.grader([case for _, case in sound]) if sound else []
        for (row, case), score in zip(sound, scores, strict=True):
            if score is not None and score >= PASSING_SCORE and not row["accepted"]:
                _keep(row, _marked_like(case.candidate, row["answer"]), turn.source, score)

    def _ask(self, role: str, requests: list[Request]) -> list[Completion]:
        """Asks for `refine.batch` texts at a time. A larger call could outlast its time limit, and lose all of them."""
        config = self.config
        model, temperature = self.model(role, getattr(config, role)), max(config.temperature, TEMPERATURE)
        return [
            completion
            for some in batched(requests, config.batch, strict=False)
            for completion in model(some, temperature=temperature, max_new_tokens=config.max_new_tokens, seed=self.seed)
        ]

    def _request(self, row: RefinedRow, sample: int, turn: _Turn) -> Request:
        messages = without_tools(row["messages"])
        return Request(asking(self.template, messages, answer=row["answer"]) if turn.shows_answer else messages, sample)

    def _is_sound(self, case: Case, turn: _Turn) -> bool:
        """Returns whether a solution is fit to be trained, provided that its result is right."""
        if _is_guess(case) or has_false_calculation(case.candidate):
            return False
        if speaks_of_hidden_context(case.candidate, case.chat):
            return False
        if turn.shows_answer and (_echoes(self.template, case) or not _derives_result(case)):
            return False
        # A solution repeats the phrases of its question, and has no language in common with a bare number.
        worded = replace(case, gold=case.question)
        return not (language(worded, self.config) or (turn.shows_answer and repetition(worded, self.config)))


def _case(row: RefinedRow, solution: str) -> Case:
    results = tuple(dict.fromkeys(filter(None, map(result_of, [row["answer"], *row["answers"]]))))
    context = "\n".join(message["content"] for message in row["messages"][:-1])
    return Case(row["prompt"], row["answer"], solution, results, context, chat=conversation(row["messages"]))


def _is_guess(case: Case) -> bool:
    """Returns whether a response gives a result without any working."""
    if "=" in case.candidate:
        return False
    has_no_steps = bool(numbers_in(case.chat)) and len(set(numbers_in(without_numbering(case.candidate)))) < 2
    return has_no_steps or count_words(case.candidate) < MIN_WORKING_WORDS


def _echoes(template: str, case: Case) -> bool:
    """Returns whether a solution repeats a phrase of the prompt that showed the answer, which its user never sees."""
    lines = (line.rstrip(":.").casefold() for line in literals(template, ("prompt", "answer")))
    phrases = (line for line in lines if count_words(line) >= MIN_ECHO_WORDS)
    return any(phrase in case.candidate.casefold() and phrase not in case.chat.casefold() for phrase in phrases)


def _derives_result(case: Case) -> bool:
    """Returns whether a calculation yields a numeric result before the solution states it.

    A model that is shown the answer often opens with it, or closes with it after a working that leads elsewhere.
    """
    numbers = numbers_in(case.right[0])
    if len(numbers) != 1:
        return True
    opening, *sides = without_numbering(case.candidate).split("=")
    is_foretold = numbers[0] in numbers_in(opening) and numbers[0] not in numbers_in(case.chat)
    return bool(sides) and not is_foretold and any(numbers_in(side)[:1] == numbers for side in sides[-2:])


def _marked_like(solution: str, answer: str) -> str:
    """Closes a solution with the mark that the gold answer puts on its result, since a user's program may read it."""
    marked = marked_results(answer)
    if not marked:
        return solution
    last_line = answer.strip().splitlines()[-1]
    if last_line.startswith("####"):
        return solution if solution.endswith(last_line) else f"{solution}\n{last_line}"
    return solution if marked_results(solution) else f"{solution}\n$\\boxed{{{marked[0]}}}$"


def _keep(row: RefinedRow, solution: str, source: str, score: float) -> None:
    row["rewrite"] = row["fused"] = solution
    row["accepted"], row["refused"] = True, None
    scores = [Score(judge=GRADER, score=score)]
    row["candidates"] = [{"text": solution, "source": source, "round": 0, "scores": scores, "score": score}]
