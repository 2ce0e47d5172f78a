"""Builds a run's figures: training curves, trade-offs and weight distance.

Each has a title, a note on how to read it, and a legend. A figure without recorded values is omitted.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any

from raft_ray.evaluate.comparison import ungraded_measures
from raft_ray.evaluate.measures import Direction, Notation, Shown, find_measure, is_domain_score
from raft_ray.evaluate.points import ParetoPoint, pareto_front
from raft_ray.report.charts import Format, Point, Series, line_chart, scatter
from raft_ray.report.inputs import Record, Run, at
from raft_ray.report.parts import Figure
from raft_ray.report.words import exact_percent, format_number, labelled, method_label, whole_percent


def training_figures(run: Run) -> list[Figure | None]:
    """Plots the losses, their balance and the response length over the steps, with a line per method."""
    curve = partial(_curve, run.metrics, smooth=True)
    rehearsed = partial(_curve, _steps(run, lambda row: row.get("rehearsal_rows") != 0), smooth=True)
    sft = "Cross-entropy on the answers trained on, nats per token; or the loss that distill.loss names."
    rehearsal = "Original model to student on answers to general prompts, with T²."
    replay = "Cross-entropy on the original model's answers to general prompts, nats per token."
    drift = "Top-K KL on the answers to rehearsal prompts at temperature 1, nats per token."
    ratio = "L_SFT over λ · L_KL; at 1 (dashed) the two weigh the same in the sum."
    weight = "L = L_SFT + λ · L_KL."
    given = " (with distill.off_policy the given answers)"
    return [
        curve("SFT loss", "sft_loss", sft),
        curve("KL loss", "kl_loss", f"Teacher to student on the student's own responses{given}, with T²."),
        rehearsed("Rehearsal KL", "rehearsal_kl", rehearsal),
        rehearsed("Rehearsal loss", "rehearsal_ce", replay),
        *_stream_curves(run),
        rehearsed("Drift in rehearsal", "drift", drift, zero=True),
        curve("CE/KL ratio", "ce_kl_ratio", ratio, log=True, reference=1.0),
        curve("Weight λ of the KL", "lambda", weight, log=True, smooth=False),
        curve("Response length", "response_length", f"Tokens, mean of the step's rollouts{given}.", zero=True),
    ]


def _stream_curves(run: Run) -> Iterator[Figure | None]:
    """Plots each loss that the metrics have of a stream beside the table and the rehearsal."""
    for key in dict.fromkeys(key for rows in run.metrics.values() for row in rows[:1] for key in row):
        stream, _, ending = key.rpartition("_")
        if (loss := {"kl": "KL", "ce": "loss"}.get(ending)) and stream != "rehearsal":
            steps = {name: [row for row in rows if row.get(key) is not None] for name, rows in run.metrics.items()}
            note = f"On the examples of {stream}.jsonl, before their weight."
            yield _curve(steps, f"{stream.capitalize()} {loss}", key, note, smooth=True)


def diagnostic_figures(run: Run) -> list[Figure | None]:
    """Plots the training curves that show whether a run's limits are set well.

    They are the share of truncated responses, the probability of the teacher's top-K tokens, the gradient norm, and the
    age in steps of the weights that sampled the responses.
    """
    curve = partial(_curve, run.metrics, smooth=True)
    cut = "Share cut at rollout.max_new_tokens."
    figures = [
        curve("Truncated responses", "truncated", cut, zero=True, form=whole_percent),
        _mass(run),
        curve("Gradient norm", "grad_norm", "Global, before clipping.", log=True),
    ]
    # Where every rollout was on-policy, a flat line at zero says nothing.
    if any(row.get("staleness") for rows in run.metrics.values() for row in rows):
        sampled = _steps(run, lambda row: row.get("staleness") is not None)
        note = "Versions between rollout and use, mean of a step."
        figures.append(_curve(sampled, "Staleness", "staleness", note, smooth=True, zero=True))
    return figures


def evaluation_figures(run: Run) -> list[Figure | None]:
    """Plots the evaluations made during training, with a line per method."""
    curve, share = partial(_curve, run.evaluations), partial(_curve, run.evaluations, form=whole_percent)
    accuracy = "Share of the validation questions, greedy answers; step 0 is the original model."
    words = "Mean length as a share of the original model's; level with it (dashed) is better."
    followed = "IFEval prompts followed strictly, as a share of the original model's."
    return [
        share("Validation accuracy", "accuracy", accuracy, zero=True),
        share("Validation text score", "text_score", "Partial credit, which chooses the best weights.", zero=True),
        curve("Validation loss", "loss", "Cross-entropy of the validation rows' answers, nats per token.", zero=True),
        curve("Drift", "drift", "From the original model on its own answers, nats per token.", zero=True),
        share("Words of general answers", "of_base.words", words, reference=1.0),
        share("Instruction following", "of_base.ifeval", followed, reference=1.0),
    ]


def _steps(run: Run, wanted: Callable[[Record], bool]) -> dict[str, list[Record]]:
    """Filters each method's metrics by `wanted`, so that a line joins the remaining steps instead of showing gaps."""
    return {name: list(filter(wanted, rows)) for name, rows in run.metrics.items()}


def _curve(methods: dict[str, list[Record]], title: str, key: str, note: str, **options: Any) -> Figure | None:
    """Plots one metric over the steps, with a line per method. `options` are passed to `line_chart`."""
    lines = [
        Series(*labelled(name), [row["step"] for row in rows], [at(row, key) for row in rows])
        for name, rows in methods.items()
    ]
    return line_chart(lines, label=title, note=note, **options)


def _mass(run: Run) -> Figure | None:
    """Plots the probability that teacher and student give the teacher's top-K tokens over the main method's steps."""
    rows = run.metrics.get(run.main, [])
    lines = [
        Series(name, css, [row["step"] for row in rows], [row.get(f"{name}_mass") for row in rows])
        for name, css in (("teacher", "s-first"), ("student", "s-second"))
    ]
    note = f"Probability on the teacher's top K tokens, {method_label(run.main)}."
    return line_chart(lines, label="Mass on the teacher's set", note=note, form=lambda value: f"{100 * value:.4g}%")


def tradeoff_figures(results: Sequence[tuple[str, str, Record, str]]) -> list[Figure]:
    """Returns scatter plots of domain accuracy against each other measure in the report's summary, such as drift.

    Each result is (method, grid point, the output of `measured`, label). Results without a label are small dots.
    """
    better = "Up and to the {} is better. Dashed: the front, which no other point beats in both."
    better += "" if all(label for *_, label in results) else " Small dots: the other points of the grid."
    level = "Level with the base is better: short answers to everything are a sign of forgetting."
    scores = dict.fromkeys(
        score for _, _, result, _ in results for score in result["scores"] if not is_domain_score(score)
    )
    # The factor turns a value into a cost for the Pareto front; 0 draws no front.
    readings = {
        Direction.LOWER: (better.format("left"), 1),
        Direction.HIGHER: (better.format("right"), -1),
        Direction.LEVEL: (level, 0),
    }
    measures = [*filter(None, map(find_measure, scores)), *ungraded_measures()]
    figures = []
    for measure in measures:
        if Shown.VERDICT not in measure.shown:
            continue
        note, cost = readings[measure.direction]
        form: Format = whole_percent if measure.notation is Notation.PERCENT else format_number
        x_label = measure.long_label.lower() or measure.label
        points = []
        for name, where, result, label in results:
            domain, x = result["scores"].get("domain"), at({**result, **result["scores"]}, f"{measure.key}.mean")
            if domain and x is not None:
                y, low, high = (domain[one] for one in ("mean", "low", "high"))
                said = (
                    f"{method_label(name)}{f' at {where}' if where else ''}: domain accuracy {exact_percent(y)} "
                    f"(95% interval {exact_percent(low)} to {exact_percent(high)})\n{x_label}: {form(x)}"
                )
                points.append(Point(label, labelled(name)[1], x, y, *((low, high) if label else (y, y)), said))
        if points:
            front = pareto_front({point: ParetoPoint(point.y, cost * point.x) for point in points}) if cost else []
            title = f"Accuracy against {x_label}"
            figures.append(scatter(points, label=title, note=note, x_label=x_label, form=form, front=front))
    return figures


def distance_figure(methods: dict[str, Record]) -> Figure | None:
    """Plots each method's relative l2 distance to the base by layer. The note lists the weights outside the layers."""
    lines, rest = [], []
    for name, m in methods.items():
        found, label = at(m, "weight_distance.layers"), method_label(name)
        if found and name != "base":
            layers = {int(key): value for key, value in found.items() if key.isdigit()}
            rest += [f"{label} {key} {format_number(value)}" for key, value in found.items() if not key.isdigit()]
            named = f"{label} {format_number(m['weight_distance']['total'])}"
            lines.append(Series(named, labelled(name)[1], sorted(layers), [layers[place] for place in sorted(layers)]))
    note = "Relative l2 distance to the base model; in the legend that of the whole model."
    note += f" Outside the layers: {', '.join(rest)}." if rest else ""
    return line_chart(lines, label="Weight distance by layer", note=note, x_label="layer", zero=True)
