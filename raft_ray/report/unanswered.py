"""Reports how often a model declines or invents an answer, and how it compares with search for the nearest row."""

from dataclasses import asdict

from raft_ray.maths.stats import paired
from raft_ray.report.inputs import Blocks, Record, at
from raft_ray.report.parts import Column, Example, Part, folded_examples
from raft_ray.report.words import format_share, labelled

SEARCH = "Search"
"""The name under which the tables show search for the nearest row, beside the models."""
MOST_INVENTED = 0.5
"""The share of invented answers above which the verdict warns."""
MOST_DECLINED = 0.1
"""The share of the answerable questions that a model may decline without a warning."""
GOOD_ACCURACY = 0.9
"""From this accuracy on, a model gets no advice for being level with search."""


def with_search(methods: Blocks) -> Blocks:
    """Returns `methods` with search for the nearest row as a further model, if it was measured."""
    part = next((block["search"] for block in methods.values() if block.get("search")), None)
    return {**methods, SEARCH: {"domain": part}} if part else methods


def against_search(block: Record | None) -> Record | None:
    """Returns the paired test of a model's grades against those of search, or None if search was not measured."""
    own, search = at(block, "domain.correct"), at(block, "search.correct")
    return asdict(paired([own], [search])) if own and search else None


def invents_mostly(block: Record | None) -> bool:
    """Returns whether a model invents an answer to most of the unanswerable questions."""
    return (at(block, "unanswerable.invented") or 0) > MOST_INVENTED


def declines_often(block: Record | None) -> bool:
    """Returns whether a model declines more than `MOST_DECLINED` of the answerable questions."""
    return (at(block, "outcomes.declined") or 0) > MOST_DECLINED


def share_at(block: Record | None, path: str) -> str:
    """Formats the share at `path` of a model's scores, such as `outcomes.declined`, as a percentage or a count."""
    return format_share(at(block, path), at(block, f"{path.rpartition('.')[0]}.n"))


def answering_advice(block: Record | None, refusal: str | None) -> list[str]:
    """Returns advice for a model that is no better than search, invents most answers, or declines too often.

    Args:
        refusal: the run's `distill.refusal`.
    """
    advice = []
    own, search = at(block, "domain.accuracy"), at(block, "search.accuracy")
    if None not in (own, search) and own <= search and own < GOOD_ACCURACY:
        advice.append(
            f"Search for the nearest row ({share_at(block, 'search.accuracy')} right) does at least as well as the "
            f"model ({share_at(block, 'domain.accuracy')}); try a stronger distill.reworder or a larger model.path, or "
            "serve the table by search."
        )
    if invents_mostly(block):
        fix = "add rows that answer the likeliest ones" if refusal else "set distill.refusal to a reply that admits it"
        share = share_at(block, "unanswerable.invented")
        advice.append(f"The model invents an answer to {share} of the questions that no row answers; {fix}.")
    if refusal and declines_often(block):
        advice.append(
            f"The model declines {share_at(block, 'outcomes.declined')} of the questions that a row answers; add rows "
            "in those wordings, or set distill.refusal=null to train no refusal."
        )
    return advice


def unanswerable_questions(main: str, methods: Blocks) -> list[Part]:
    """Returns the report's section on the unanswerable questions, with those first to which `main` invents answers."""
    if not (part := at(methods.get(main), "unanswerable")):
        return []
    answers = {
        name: {each["prompt"]: each for each in found}
        for name, block in methods.items()
        if (found := at(block, "unanswerable.answers"))
    }
    examples = [
        Example(prompt, [_column(name, own[prompt]) for name, own in answers.items() if prompt in own])
        for prompt in sorted(answers[main], key=lambda prompt: answers[main][prompt]["declined"])
    ]
    admitted = sum(part["admitted"])
    summary = (
        f"No row answers these questions. The model admits that for {admitted:,} of {part['n']:,}, and invents an "
        f"answer to {part['n'] - admitted:,}. Any response that does not decline counts as invented, even a true one."
    )
    return [("counts", summary), *folded_examples(examples)]


def _column(name: str, sample: Record) -> Column:
    mark = ("✓ admitted", "s-good") if sample["declined"] else ("✗ invented", "s-bad")
    return Column(*labelled(name), [(sample["answer"], [])], *mark)
