"""Grades a single response, or checks a single rewrite or rewording, as a run does."""

import warnings
from collections.abc import Sequence
from functools import cache

from raft_ray.config import DEFAULT_NLI_MODEL, DomainMetric, RefineConfig
from raft_ray.errors import DataError, ModelError


def grade(
    question: str, response: str, answers: str | Sequence[str], *, entailment_model: str | None = DEFAULT_NLI_MODEL
) -> bool:
    """Returns whether a response is right, as the evaluation decides with `eval.domain_metric=auto`.

    A response that is no plain match is judged by an NLI model that sees the question. If all answers are sentences,
    the response must entail every statement of one of them and contradict none. A list is compared as a set unless the
    question asks for an order, and a copy of the question's passage is no answer.

    Args:
        question: the question, from which any listed options and any passage are read.
        response: the text to grade.
        answers: the right answer, or several alternatives.
        entailment_model: the NLI model's name or folder. Outside English, a multilingual model takes the place of
            the default. If the model cannot be loaded or does not read the language, a warning is issued and answers
            are matched word for word.

    Raises:
        DataError: if there is no answer, or one is blank.

    Example:
        >>> grade("Where is the Louvre?", "It is in Paris.", ["Paris"])
        True
    """
    from raft_ray.evaluate.grading import Grader
    from raft_ray.matching.code import with_marked_result
    from raft_ray.matching.options import offered
    from raft_ray.models.thinking import without_thinking

    right = [answers] if isinstance(answers, str) else list(answers)
    if not right:
        raise DataError("answers is empty; pass at least one right answer")
    right = with_marked_result(right)
    grader = Grader(DomainMetric.entailment, _usable(entailment_model, f"{question}\n{right[0]}"))
    return grader(without_thinking(response), right, offered(question, right))


def check_rewrite(
    question: str, gold: str, rewrite: str, *, entailment_model: str | None = DEFAULT_NLI_MODEL
) -> str | None:
    """Returns the reason for which stage 1's guards refuse a rewrite, or `None` if they accept it.

    The cosine filter (`refine.tau`) is not applied. `docs/methods.md` lists the reasons.

    Args:
        question: the question that both texts answer.
        gold: the given answer.
        rewrite: the text that would be trained on in its place.
        entailment_model: as for `grade`.

    Example:
        >>> check_rewrite("How?", "Open the vent before you light the oven.", "Open the vent after you light the oven.")
        'contradiction'
    """
    from raft_ray.matching.code import marked_results
    from raft_ray.refine.judges import Case
    from raft_ray.refine.screening import refusals

    case = Case(question, gold, rewrite, right=tuple(marked_results(gold)))
    return refusals([case], RefineConfig(entailment_model=_usable(entailment_model, f"{question}\n{gold}")))[0]


def check_rewording(
    question: str, answer: str, rewording: str, *, entailment_model: str | None = DEFAULT_NLI_MODEL
) -> str | None:
    """Returns the reason for which `rewording` does not ask the same as `question`, or `None`.

    `run --from` decides in this way whether a new row replaces an earlier one. `docs/knowledge.md` lists the reasons.

    Args:
        question: the row's question.
        answer: the row's answer, which the rewording must not give away.
        rewording: the other wording.
        entailment_model: the NLI model's name or folder. Without one, only case and punctuation may differ.

    Example:
        >>> check_rewording("When was the company founded?", "1998", "Where was the company founded?")
        'question_word'
    """
    from raft_ray.synthesis.same_question import changed_question

    return changed_question(question, answer, rewording, _usable(entailment_model, f"{question}\n{answer}"))


def _usable(model: str | None, text: str) -> str | None:
    """Returns the NLI model for the language of `text`, or `None` with a warning if there is none."""
    from raft_ray.models.entailment import model_for, reads

    if model == DEFAULT_NLI_MODEL:
        model = model_for(text, model)
    if model is None:
        return None
    problem = _load_error(model) or (None if reads(model, text) else "the model does not read the answer's language")
    if problem:
        warnings.warn(f"entailment is not checked: {problem}", stacklevel=3)
        return None
    return model


@cache
def _load_error(model: str) -> str | None:
    from raft_ray.models.entailment import nli_model

    try:
        nli_model(model)
    except ModelError as error:
        return str(error)
    return None
