"""The verdict on a run or a comparison: a headline, and a line for each measure. A run is a comparison with one seed.

It is red if the model failed, did not learn its table, got worse on the domain, or clearly lost facts or a general
score. A difference counts only where a paired test finds it. A gain must hold across seeds, while a loss counts as
soon as the trained models show it. Facts kept are tested against their aim, since the base keeps all by definition.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial

from raft_ray.evaluate.comparison import BASE, REFERENCE, against_aim, summarise_methods
from raft_ray.evaluate.measures import (
    TEXT_MEASURES,
    Measure,
    Shown,
    find_measure,
    has_written_questions,
    is_domain_score,
    measures_in,
)
from raft_ray.evaluate.points import ONLY
from raft_ray.maths.stats import describe_retention, mcnemar, wilson
from raft_ray.report.inputs import Record, Run, at
from raft_ray.report.learned import describe_questions
from raft_ray.report.unanswered import against_search, declines_often, invents_mostly, share_at
from raft_ray.report.words import (
    FEW_CASES,
    format_measure,
    format_number,
    format_p,
    format_percent,
    format_share,
    is_counted,
    method_label,
)

SIGNIFICANT = 0.05
SAME_DRIFT = 1.25
"""Drifts within this factor of each other are called about the same."""
FAR_BEHIND = 0.05
"""The gap in domain accuracy that is mentioned even if it is not significant."""
LITTLE_KEPT = 0.8
"""A share of facts meets its aim convincingly only if its interval lies above this."""
COLLAPSE = 0.5
"""The fall below the base's domain score that fails a run even if there are too few questions for significance."""
RECALL_AIM, LOW_RECALL = 0.9, 0.7
"""A table is not learned if the accuracy on its rows is below `LOW_RECALL`, and clearly below `RECALL_AIM`."""
FACTS_UNMEASURED = "Facts kept were not measured (eval.facts_rows); a model can lose many facts at little drift."
FACTS_UNCOUNTED = "No question could be counted for facts kept; a model can lose many facts at little drift."


@dataclass(frozen=True)
class Claim:
    """One sentence of the verdict; `tone` is `good`, `bad` or `even` from the main method's point of view."""

    text: str
    tone: str = "even"


@dataclass(frozen=True)
class Verdict:
    """The opening of a report: a headline and the sentences that support it."""

    headline: str
    claims: Sequence[Claim] = ()
    tone: str = "even"
    """`bad` if the run failed, which shows the headline in red, and otherwise `even`."""


def score_label(score: str) -> str:
    """What a score is called in a sentence, by its key in `compare.json`."""
    measure = find_measure(score)
    return measure.label if measure else score


def clearly_misses_aim(measure: Measure, block: Record | None) -> bool:
    """Returns whether a model scores significantly below a metric's target value, such as 95% of facts kept.

    `block` holds the model's scores in `eval.json`.
    """
    test = against_aim(measure, [measure.grades_in(block)])
    return test is not None and test["p"] < SIGNIFICANT


def is_clear_loss(score: Record) -> bool:
    """Returns whether a score of `compare.json` is significantly below its aim or, without an aim, below the base."""
    if aim := score.get("aim"):
        return bool(aim["p"] < SIGNIFICANT)
    return score["retention"] is not None and sign_of_models(score["on_base"]) < 0


def headline_tone(comparison: Record) -> str:
    """Returns `bad` if the main method got worse on the domain, or clearly lost facts or part of a general score."""
    own = comparison["methods"].get(comparison["main"])
    return "bad" if own and (_got_worse(own) or _losses(own["scores"])) else "even"


def _got_worse(result: Record) -> bool:
    """Returns whether a method of `compare.json` is below the base on the domain, significantly or by `COLLAPSE`."""
    test = at(result, f"scores.{_leading_score(result)}.on_base")
    return bool(test and (sign_of_models(test) < 0 or round(test["difference"]["mean"], 9) <= -COLLAPSE))


def has_facts(result: Record) -> bool:
    """Returns whether a method's result in `compare.json` says how many of the base model's facts it still knows."""
    return any(result["scores"].get(key) for key in ("far_facts_kept", "near_facts_kept"))


def describe_aim(score: Record) -> str:
    """Describes a score of `compare.json` that has an aim: `47% of 57 [35% to 60%], clearly below the aim of 95%`."""
    aim = score["aim"]
    target = format_percent(aim["share"])
    share = format_percent(score["mean"])
    if _meets_aim(score):
        standing = f"which meets the aim of {target}"
        if score["low"] <= LITTLE_KEPT:
            standing += ", but on too few questions to rule out a loss"
    else:
        if share == target:
            share = format_percent(score["mean"], 1)
        standing = f"below the aim of {target}"
        standing = f"clearly {standing}" if is_clear_loss(score) else f"{standing} but within chance"
    if aim["n"] < FEW_CASES:
        return f"{format_share(score['mean'], aim['n'])}, {standing}"
    return f"{share} of {aim['n']:,} [{format_percent(score['low'])} to {format_percent(score['high'])}], {standing}"


def _meets_aim(score: Record) -> bool:
    return bool(round(score["mean"], 9) >= score["aim"]["share"])


def sign(test: Record) -> int:
    """Returns 1 or -1 if a paired test found a significantly positive or negative score difference, and otherwise 0.

    `test` is a `Paired` as a dict, as `eval.json` stores it.
    """
    difference = test["difference"]["mean"]
    return 0 if test["p"] >= SIGNIFICANT or difference == 0 else (1 if difference > 0 else -1)


def sign_of_models(test: Record) -> int:
    """Returns 1 or -1 if a paired test found a significantly positive or negative score difference, and otherwise 0.

    The variance between training seeds is ignored, so the result holds only for these particular models.
    """
    return sign(test if test.get("p_models") is None else {**test, "p": test["p_models"]})


def chance(test: Record) -> str:
    """Formats a test's p value, and says if it is not significant: `within chance, p = 0.64`."""
    return ("" if sign(test) else "within chance, ") + format_p(test["p"])


def drift_sign(first: float | None, second: float | None) -> int | None:
    """Compares two models' KL divergences from the base model.

    Returns 1 if `first` is larger, -1 if it is smaller, 0 if they are within a factor of `SAME_DRIFT`, and None if
    either was not measured.
    """
    if first is None or second is None:
        return None
    first, second = max(0.0, first), max(0.0, second)
    return (first > second * SAME_DRIFT) - (second > first * SAME_DRIFT)


def describe_drift(drift: float, other: float | None, name: str) -> str:
    """Describes a drift and compares it with `other`, if given: `drift 0.061 nats per token, 7.3 times less
    than SFT`."""
    text, moved = f"drift {format_number(drift, 2)} nats per token", drift_sign(drift, other)
    if other is None or moved is None:
        return text
    if moved == 0:
        return f"{text}, about the same as {name}"
    less, more = sorted((drift, other))
    factor = "" if less <= 0 else "over 100 times " if more > 100 * less else f"{format_number(more / less, 2)} times "
    return f"{text}, {factor}{'less' if moved < 0 else 'more'} than {name}"


def is_behind(test: Record | None) -> bool:
    """Returns whether a paired test shows a deficit of at least `FAR_BEHIND` that is not significant."""
    return bool(test and round(test["difference"]["mean"], 9) <= -FAR_BEHIND and not sign_of_models(test))


def headline(comparison: Record) -> str:
    """Says whether the main method of `compare.json` learned the domain, with the scores, and what it clearly lost."""
    methods, main = comparison["methods"], comparison["main"]
    own, name = methods[main], method_label(main)
    leading = _leading_score(own)
    if score := own["scores"].get(leading):
        if _got_worse(own):
            did = "got worse on"
        elif test := score["on_base"]:
            did = "learned" if min(sign(test), sign_of_models(test)) > 0 else "did not clearly learn"
        else:
            did = "was measured on"
        beside = {
            other: methods[other] for other in (BASE, comparison["reference"]) if other in methods.keys() - {main}
        }
        unit = "right" if leading == "domain" else score_label(leading)
        others = _listed(beside, f"scores.{leading}.mean", format_percent)
        text = f"{name} {did} the domain: {format_percent(score['mean'])} {unit}{others}."
    else:
        text = f"{name} was not measured on the domain."
    return " ".join([text, *_lost(own)])


def _lost(result: Record) -> list[str]:
    """Returns the headline's sentence on what a method of `compare.json` clearly lost, if it lost anything."""
    return [f"It lost {lost}."] if (lost := _losses(result["scores"])) else []


def _leading_score(result: Record) -> str:
    """Returns the key of the score that says whether a method learned: its text score, or else its accuracy."""
    return next((measure.key for measure in TEXT_MEASURES if result["scores"].get(measure.key)), "domain")


def _losses(scores: Mapping[str, Record | None]) -> str:
    """Returns a phrase on how much general ability a model clearly lost, such as `24% of the base's MMLU 5-shot`."""
    return " and ".join(
        f"{format_percent(1 - _share_kept(score))} of the base's {score_label(key).removesuffix(' kept')}"
        for key, score in scores.items()
        if not is_domain_score(key)
        and score
        and (score.get("aim") or score["retention"] is not None)
        and is_clear_loss(score)
    )


def _share_kept(score: Record) -> float:
    return float(score["mean"] if score.get("aim") else score["retention"])


def verdict(main: str, methods: dict[str, Record]) -> Verdict:
    """Returns the report's conclusion on the method `main`, compared with SFT or else the first other trained method.

    `methods` holds the blocks of `eval.json` in report order.
    """
    own, name = methods[main], method_label(main)
    if "failed" in own:
        return Verdict(f"{name} could not be evaluated: {own['failed']}.", tone="bad")
    others = {other: method for other, method in methods.items() if other != main and "failed" not in method}
    trained = {other: method for other, method in others.items() if other != BASE}
    rival = REFERENCE if REFERENCE in trained else next(iter(trained), "")
    grid = {method: {ONLY: [block]} for method, block in {main: own, **others}.items()}
    comparison = summarise_methods(grid, dict.fromkeys(grid, ONLY), main=main, reference=rival)
    claims = []
    for measure in measures_in(Shown.VERDICT, [own]):
        claims += _claims(measure, comparison, own, others)
    if source := describe_questions(own):
        claims.append(Claim(source))
    if missing := _unmeasured(own, comparison["methods"][main]):
        claims.append(Claim(missing))
    if main != BASE and own.get("weights_of") == 0:
        failure = f"{name} made the model worse on the validation questions, so the run kept the original weights."
        return Verdict(failure, claims, "bad")
    opening = headline(comparison) if main == BASE else _opening(comparison, own, others)
    if main != BASE and _has_not_learned_rows(own):
        failure = f"It has not learned its table: {share_at(own, 'recall.accuracy')} of the rows as written are right."
        return Verdict(f"{opening} {failure}", claims, "bad")
    if _cites_more(own, others.get(BASE)):
        return Verdict(f"{opening} It has learned to speak of a context that its user cannot see.", claims, "bad")
    return Verdict(opening, claims, headline_tone(comparison))


def run_verdict(run: Run) -> Verdict | None:
    """Returns the verdict on a run's main model, or None if the run has no evaluation."""
    return verdict(run.main, run.evaluation) if run.evaluation else None


def _cites_more(own: Record, base: Record | None) -> bool:
    """Returns whether significantly more of a model's answers than of the base's speak of a hidden context.

    The test takes the two models' answers to be to different questions, which can only raise its p value.
    """
    count, before = (at(block, "hidden_context.answers") for block in (own, base))
    return None not in (count, before) and count > before and mcnemar(int(count), int(before)) < SIGNIFICANT


def _opening(comparison: Record, own: Record, others: dict[str, Record]) -> str:
    """Returns the headline on a trained model, whose scores in `eval.json` are `own`, with its faults in answering."""
    main = comparison["main"]
    if has_written_questions(own) and own.get("recall"):
        said = [_as_written(method_label(main), own, others), *_beside_search(own)]
        said += _lost(comparison["methods"][main])
    else:
        said = [headline(comparison), *_behind_search(own)]
    if invents_mostly(own):
        said.append("It invents an answer to most questions that no row answers.")
    return " ".join(said)


def _has_not_learned_rows(own: Record) -> bool:
    """Returns whether a model gets far too few rows of a table that it was to memorise right as they are written."""
    recall = own.get("recall")
    if not recall or recall["accuracy"] >= LOW_RECALL:
        return False
    return bool(wilson(recall["accuracy"], recall["n"])[1] < RECALL_AIM)


def _as_written(name: str, own: Record, others: dict[str, Record]) -> str:
    """Returns the headline of a run without real questions. Model-written ones are much easier than people's."""
    beside = _listed(
        {key: others[key] for key in (BASE, REFERENCE) if key in others}, "recall.accuracy", format_percent
    )
    return f"{name} answers {share_at(own, 'recall.accuracy')} of the table's rows as they are written{beside}."


def _beside_search(own: Record) -> list[str]:
    """Returns the headline's sentence on the difference from search on model-written messages, if that was measured."""
    if not (test := against_search(own)):
        return []
    gap = round(100 * test["difference"]["mean"])
    standing = f"{abs(gap)} point{'s' * (abs(gap) != 1)} {'above' if gap > 0 else 'below'}" if gap else "level with"
    return [f"On model-written messages it is {standing} search for the nearest row ({chance(test)})."]


def _behind_search(own: Record) -> list[str]:
    """Returns the headline's sentence on a model that is clearly worse than search."""
    is_worse = (test := against_search(own)) and sign(test) < 0
    return ["Search for the nearest row answers more questions correctly."] if is_worse else []


def _claims(measure: Measure, comparison: Record, own: Record, others: dict[str, Record]) -> list[Claim]:
    """Returns the sentences of the report's conclusion that say how the main method did on one metric.

    `own` holds its scores in `eval.json`, and `others` those of the other models by name. A metric without wording of
    its own gets a general sentence.
    """
    main = comparison["main"]
    score = comparison["methods"][main]["scores"].get(measure.key)
    value = measure.value(own)
    trained = {name: block for name, block in others.items() if name != BASE}
    if score:
        if measure.key == _leading_score(comparison["methods"][main]):
            return [_domain(measure, own, others, comparison["reference"], score), *_search(own)]
        if measure.name == "ifeval":
            return [_ifeval(own["ifeval"], others)]
        if score["aim"]:
            return [] if main == BASE else [_aim(measure, score, trained)]
        if score["on_base"] and not measure.of_domain:
            return [_kept(measure.key, score)]
    if value is None:
        return []
    if measure.name == "declined":
        return [_outcomes(own)]
    if measure.name == "invented":
        return [_invented(own, others)]
    if measure.name == "hidden_context":
        return [_hidden_context(own, others)]
    if measure.name == "drift":
        return [_drift(value, comparison, trained)]
    if measure.name == "words":
        return [] if main == BASE else [_length(value, measure.value(others.get(BASE)), trained, _is_cut(own, others))]
    form = _notation(measure, own)
    return [Claim(f"{measure.title} {form(value)}{_listed(others, measure.path, form)}.")]


def _notation(measure: Measure, block: Record) -> Callable[[float], str]:
    """Returns the function that formats the models' values of `measure`, given one model's scores."""
    if is_counted(measure, block):
        return partial(format_share, cases=measure.part(block)["n"])
    return partial(format_measure, measure, brief=True)


def _search(own: Record) -> list[Claim]:
    """Returns the sentence that compares a model with search for the nearest row, if that was measured."""
    if not (test := against_search(own)):
        return []
    search, model = share_at(own, "search.accuracy"), share_at(own, "domain.accuracy")
    text = f"Search for the nearest row gets {search} of these questions right, and the model {model} ({chance(test)})."
    return [Claim(text, _tone(sign(test)))]


def _outcomes(own: Record) -> Claim:
    right, declined, wrong = (share_at(own, key) for key in ("domain.accuracy", "outcomes.declined", "outcomes.wrong"))
    text = f"Of the answerable questions, it gets {right} right, declines {declined} and gets {wrong} wrong."
    return Claim(text, "bad" if declines_often(own) else "even")


def _invented(own: Record, others: dict[str, Record]) -> Claim:
    part = own["unanswerable"]
    form = partial(format_share, cases=part["n"])
    text = f"Of {part['n']:,} unanswerable questions, it admits {form(1 - part['invented'])} and invents an answer to "
    text += f"{form(part['invented'])}{_listed(others, 'unanswerable.invented', form)}."
    return Claim(text, "bad" if invents_mostly(own) else "even")


def _hidden_context(own: Record, others: dict[str, Record]) -> Claim:
    part, listed = own["hidden_context"], _listed(others, "hidden_context.answers", "{:,.0f}".format)
    text = f"Answers that speak of a context which the user cannot see: {part['answers']:,.0f} of {part['n']:,.0f}"
    return Claim(f"{text}{listed}.", "bad" if _cites_more(own, others.get(BASE)) else "even")


def _unmeasured(own: Record, result: Record) -> str:
    """Returns sentences that name the usual metrics which were not measured for a model.

    `own` holds the model's scores in `eval.json`, and `result` its summary in `compare.json`.
    """
    labels: dict[str, str] = {}
    # A run that trains a refusal has no near facts, and its scores lack their key.
    skipped = {"near_facts_kept"} if "near" not in (own.get("facts") or ["near"]) else set()
    for measure in measures_in(Shown.REPORT):
        is_expected = not measure.optional or (measure.aim is not None and has_facts(result))
        if is_expected and not measure.situational and measure.name not in skipped and not measure.part(own):
            # The first measure of a part stands for the whole part.
            labels.setdefault(measure.path.removesuffix(measure.field), measure.label)
    sentences = [f"Not measured: {', '.join(labels.values())}."] if labels else []
    if not has_facts(result):
        sentences.append(FACTS_UNCOUNTED if own.get("facts") else FACTS_UNMEASURED)
    return " ".join(sentences)


def _aim(measure: Measure, score: Record, trained: dict[str, Record]) -> Claim:
    form = partial(format_share, cases=score["aim"]["n"])
    text = f"{measure.title} {describe_aim(score)}{_listed(trained, measure.path, form)}."
    if is_clear_loss(score):
        return Claim(text, "bad")
    return Claim(text, "good" if _meets_aim(score) and score["low"] > LITTLE_KEPT else "even")


def _drift(drift: float, comparison: Record, trained: dict[str, Record]) -> Claim:
    """Compares the main method's drift with that of the others. It is never green in a verdict that is red."""
    rival = comparison["reference"]
    other = at(trained.get(rival), "drift.kl")
    text = describe_drift(drift, other, method_label(rival))
    listed = _listed(trained, "drift.kl", lambda value: format_number(value, 2))
    won = -(drift_sign(drift, other) or 0)
    return Claim(f"D{text[1:]}{listed}.", _tone(min(won, 0) if headline_tone(comparison) == "bad" else won))


def _domain(measure: Measure, own: Record, others: dict[str, Record], rival: str, score: Record) -> Claim:
    gained = score["on_base"]
    learned = score["against"]
    title = "Domain accuracy" if measure.name == "accuracy" and not has_written_questions(own) else measure.title
    asked = f"{format_number(measure.part(own).get('n'), 6)} questions"
    form = _notation(measure, own)
    amount = f"{form(measure.value(own) or 0)} {'questions' if is_counted(measure, own) else f'on {asked}'}"
    text = f"{title} {amount}{_listed(others, measure.path, form)}."
    worse, test = gained is not None and sign(gained) < 0, learned or gained
    tone = sign(test) if test else 0
    if gained and sign(gained) <= 0:
        unclear = " Below the base, though within chance." if is_behind(gained) else " No clear gain over the base."
        text += " Worse than the base." if worse else unclear
        tone = min(0, tone)
    if learned:
        gap = learned["difference"]["mean"] * 100
        told = f"{abs(gap):.1f} points {'above' if gap > 0 else 'below'}" if gap else "Level with"
        text += f" {told} {method_label(rival)} ({chance(learned)})."
    return Claim(text, "bad" if worse else _tone(tone))


def _is_cut(own: Record, others: dict[str, Record]) -> bool:
    """Returns whether the token limit ended most general answers of both a model and the base."""
    return all((at(block, "truncated.general") or 0) > 1 / 2 for block in (own, others.get(BASE)))


def _length(words: float, base: float | None, trained: dict[str, Record], is_cut: bool) -> Claim:
    if is_cut:
        return Claim("The token limit cut off most answers to general questions, so their lengths cannot be compared.")
    if not base:
        listed = _listed(trained, "length.words_mean", format_number)
        return Claim(f"Answers to general questions have {format_number(words)} words on average{listed}.")
    kept = words / base
    listed = _listed(trained, "length.words_mean", lambda value: format_percent(value / base))
    verb = "keep" if kept <= 1 else "grow to"
    tone = "good" if 0.8 <= kept <= 1.25 else ("bad" if kept < 0.5 or kept > 2 else "even")
    return Claim(f"Answers to general questions {verb} {format_percent(kept)} of the base's length{listed}.", tone)


def _ifeval(ifeval: Record, others: dict[str, Record]) -> Claim:
    share, listed = ifeval["prompt_strict"], _listed(others, "ifeval.prompt_strict", format_percent)
    text = f"Instructions followed (IFEval, prompt-strict) {format_percent(share)}{listed}."
    test = ifeval.get("on_base")
    if not test:
        return Claim(text)
    nothing = ifeval["retention"] is None
    kept = "The base followed none" if nothing else f"It keeps {describe_retention(ifeval)} of the base's"
    samples = f", {ifeval['samples']} answers each" if ifeval["samples"] > 1 else ""
    return Claim(f"{text} {kept} on {ifeval['n']} prompts{samples} ({chance(test)}).", _tone(sign(test)))


def _kept(score: str, values: Record) -> Claim:
    """Says how much of the base's score the model retains, for example on MMLU."""
    label, test = score_label(score), values["on_base"]
    if values["retention"] is None:
        return Claim(f"The base scored nothing on {label}.")
    return Claim(f"It keeps {describe_retention(values)} of the base's {label} ({chance(test)}).", _tone(sign(test)))


def _tone(won: float) -> str:
    return "good" if won > 0 else "bad" if won < 0 else "even"


def _listed(methods: dict[str, Record], key: str, text: Callable[[float], str]) -> str:
    """Lists the methods' values at `key`, as in ` (base 16%, SFT 39%)`. It is empty if no method has a value."""
    values = [(method_label(name) if name != BASE else name, at(method, key)) for name, method in methods.items()]
    inside = ", ".join(f"{name} {text(value)}" for name, value in values if value is not None)
    return f" ({inside})" if inside else ""
