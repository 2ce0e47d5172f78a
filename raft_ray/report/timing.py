"""Builds the sections on time: seconds per step by phase, a timeline of the actors, and the run's bottleneck.

A learner's step is `wait`, `forward_backward`, `optimizer`, `sync`, `checkpoint`. Rollout, teacher and the loading of
new weights (`REMOTE_PHASES`) happen on other actors: while the learner waits, or hidden behind its work. With
`teacher.place=learner` the teacher's work is part of the learner's step.
"""

import math
from collections.abc import Mapping, Sequence
from itertools import groupby

import pandas as pd
from markupsafe import Markup

from raft_ray.distill.elastic import bottleneck
from raft_ray.report.charts import COLOUR, DARK, QUIET, SOFT, Chart, Series, stacked_bars, styled
from raft_ray.report.inputs import Run
from raft_ray.report.parts import Bar, Figure, Part, Table, TableRow, empty_section
from raft_ray.report.words import ABSENT, format_duration, format_number, format_percent, labelled, method_label
from raft_ray.runs.spans import Span, loads, read_spans, step_starts, training_window

REMOTE_PHASES = ("rollout", "teacher", "load")
PHASES = (*REMOTE_PHASES, "wait", "forward_backward", "optimizer", "sync", "checkpoint")
"""The phases of a step. `dispatch` is omitted, since the pipeline actor's milliseconds overlap other phases."""
OTHER = "other"
"""The name for a step's time that belongs to no phase, apart from rounding errors."""

LABELS = {"load": "load weights", "forward_backward": "forward + backward"}
COLOURS = {"generate": "rollout", "score": "teacher", "learner": "forward_backward"}
"""Maps a span's `what`, or a role, to the phase whose colour it takes, if their names differ."""

SHOWN = 8
"""The number of steps in the timeline."""
LANES = 8
"""The maximum number of lanes per role in the timeline. Its note counts the remaining actors."""
WIDTH, LANE = 1080, 30
"""The width of the timeline, and the height of one lane."""
CHARACTER = 6.5
"""The approximate width of one character in the timeline."""


def phase(name: str) -> tuple[str, str]:
    """Returns the label and CSS class of an activity or actor role, such as `teacher`, in the timing charts."""
    same = COLOURS.get(name, name)
    return LABELS.get(name, name.replace("_", " ")), f"p-{same if same in PHASES else OTHER}"


def remote_phases(run: Run, method: str) -> list[str]:
    """Returns the names of the timed phases of a training step that `method` runs outside the learner processes."""
    place = run.setting(f"run.overrides.{method}.teacher.place") or run.setting("teacher.place")
    return [name for name in REMOTE_PHASES if name != "teacher" or place != "learner"]


def times(run: Run, method: str) -> tuple[pd.DataFrame, pd.DataFrame]:
    """Returns two tables of seconds by step and phase: as recorded, and adjusted to add up to the wall time.

    If the recorded phases exceed the wall time, the learner's wait overlaps the work of other actors. The wait is then
    divided among their phases in proportion, and any remainder stays `wait`.
    """
    rows, others = run.metrics[method], remote_phases(run, method)
    steps, seconds = [row["step"] for row in rows], [row.get("seconds") or {} for row in rows]
    recorded = pd.DataFrame(seconds, steps, [*PHASES, "total"], float).fillna(0)
    total = recorded.pop("total")
    worked = recorded[others].sum(axis=1)
    twice = (worked > 0) & (recorded.sum(axis=1) > 1.02 * total)
    waited = recorded["wait"].clip(upper=worked)
    wall = recorded.copy()
    wall[others] = recorded[others].mul((waited / worked).where(twice, 1), axis=0)
    wall["wait"] -= waited.where(twice, 0)
    rest = total - wall.sum(axis=1)
    wall[OTHER] = rest.where(rest > 0.01 * total, 0)
    return recorded, wall


def time_parts(run: Run) -> list[Part]:
    """Returns the section "Time": the wall time by phase, and each phase's total including overlapped work."""
    found = {name: both for name in run.metrics if (both := times(run, name))[1].to_numpy().any()}
    if not found:
        return empty_section("no metrics.jsonl with `seconds` in this run.")
    phases = [part for part in PHASES if any(recorded[part].any() for recorded, _ in found.values())]
    figures, lines, hidden = [], [], []
    for name, (recorded, wall) in found.items():
        stacks = [Series(*phase(part), wall.index, wall[part]) for part in wall if wall[part].any()]
        title, note = f"Time per step, {method_label(name)}", "Wall time by phase, stacked."
        figures.append(
            stacked_bars(stacks, label=title, note=note, x_label="step", form=lambda value: f"{format_number(value)} s")
        )
        seconds, steps = wall.to_numpy().sum(), len(wall)
        tokens = sum(row.get("tokens") or 0 for row in run.metrics[name])
        speed = format_number(tokens / seconds if tokens else None)
        cells: list[str | list[str]] = [f"{steps:,}", format_duration(seconds), format_duration(seconds / steps), speed]
        for own in recorded[phases].sum():
            cells.append([format_duration(own), format_percent(own / seconds, 0)] if own else ABSENT)
        lines.append(TableRow(*labelled(name), cells))
        waited, worked = (table[remote_phases(run, name)].to_numpy().sum() for table in (wall, recorded))
        if worked > waited:
            hidden.append(f"{method_label(name)} {format_percent(1 - waited / worked)}")
    columns = ["Method", "Steps", "Wall time", "A step", "Tokens per second", *(phase(part)[0] for part in phases)]
    parts: list[Part] = [("figures", figures), ("table", Table(columns, lines))]
    if hidden:
        whose = "Rollout, teacher and" if "teacher" in remote_phases(run, run.main) else "Rollout and"
        said = (
            f"{whose} loading weights run beside the learner. The bars split the wall time and count them as far as "
            "the learner waited; the table has the whole time of each role's busiest actor. "
            f"Hidden behind other work: {', '.join(hidden)}."
        )
        parts.append(("quiet", said))
    if run.summary:
        parts.append(("quiet", f"Stage 1 took {format_duration(run.summary['seconds'])} in its last run."))
    between = {name: sum(line.get("seconds") or 0 for line in lines) for name, lines in run.evaluations.items()}
    evaluated = {name: sum((m.get("seconds") or {}).values()) for name, m in run.evaluation.items()}
    for what, took in (("Evaluations between steps, beside the wall time", between), ("Evaluation", evaluated)):
        if texts := [f"{method_label(name)} {format_duration(seconds)}" for name, seconds in took.items() if seconds]:
            parts.append(("quiet", f"{what}: {', '.join(texts)}."))
    return parts


def timeline(run: Run) -> list[Part]:
    """Returns the section "Who worked when". It streams the spans, since a long run has millions of them."""
    path = run.folder / "spans.jsonl"
    if not path.exists():
        return empty_section("this run has no spans.jsonl.")
    begun = step_starts(read_spans(path))
    if not begun:
        return empty_section("spans.jsonl has no step that was trained yet.")
    steps = sorted(begun)
    first = max(0, min(len(steps) // 2, len(steps) - SHOWN))
    shown, after = steps[first : first + SHOWN], steps[first + SHOWN :]
    since, until = begun[shown[0]], begun[after[0]] if after else math.inf
    inside = [span for span in read_spans(path) if span.start < until and span.end > since]
    found = loads(read_spans(path), *training_window(begun, read_spans(path)))
    overlap, sleep_mode = run.setting("sync.max_staleness") != 0, bool(run.setting("rollout.sleep_mode"))
    limit, bars = bottleneck(found, overlap=overlap, sleep_mode=sleep_mode), []
    for role, load in found.items():
        called = f"{role.capitalize()}s" + (f" ({load.actors})" if load.actors > 1 else "")
        waits = f"wait {format_percent(load.waiting)}" if load.waiting else ""
        bars.append(Bar(called, phase(role)[1], format_percent(load.busy), load.busy, waits))
    note = "Share of the time that its actors worked, over the whole run from the first step's training on."
    busy = Figure("How busy each role was", note, bars=bars, css="whole")
    picture = _picture(inside, {step: begun[step] for step in shown}, until)
    return [*([("finding", limit.advice)] if limit else []), ("figures", [picture, busy])]


def _picture(spans: Sequence[Span], begun: Mapping[int, float], until: float) -> Figure:
    """Draws the timeline of some steps. `begun` has their start times, and `until` the next step's start or inf."""
    last = max(begun)
    until = min(until, max(span.end for span in spans if span.role == "learner" and span.step == last))
    actors = sorted({(span.order, span.role, span.who) for span in spans if span.start < until})
    by_role = {role: [who for _, _, who in group] for role, group in groupby(actors, key=lambda actor: actor[1])}
    lanes = [who for all_ in by_role.values() for who in all_[:LANES]]
    drawn = [span for span in spans if span.who in lanes and span.start < until]
    note = "One lane per actor, with the step that the work was for. Vertical lines: a step's training begins."
    if more := [f"{len(all_) - LANES} more {role}s" for role, all_ in by_role.items() if len(all_) > LANES]:
        note += f" Not shown: {', '.join(more)}."
    places = {name: place for place, name in enumerate(PHASES)}
    whats = sorted({span.what for span in drawn}, key=lambda it: (places.get(COLOURS.get(it) or it, len(places)), it))
    title = f"Steps {min(begun)} to {last}" if len(begun) > 1 else f"Step {last}"
    chart = _lanes(f"{title}: what {', '.join(lanes)} did when", lanes, drawn, begun, until)
    return Figure(title, note, chart, [*map(phase, whats)], css="whole")


@styled
def _lanes(label: str, lanes: list[str], spans: list[Span], begun: Mapping[int, float], until: float) -> Markup:
    """Draws a timeline with one horizontal lane per actor, which shows when it worked from the first step on.

    The figure is as wide as the page, so that on a small screen it scrolls instead of shrinking its text.
    """
    since = min(begun.values())
    chart = Chart(label, "seconds since the pipeline began", WIDTH, LANE * len(lanes) + 56, left=70)
    axes, units = chart.axes, (WIDTH - 82) / (until - since)
    axes.barh(lanes, until - since, left=since, color=SOFT, zorder=0)
    axes.set(xlim=(since, until), ylim=(len(lanes) - 0.5, -0.5))
    axes.xaxis.set_major_formatter(lambda value, _: format_number(value, 6))
    axes.grid(visible=False)
    axes.locator_params("x", nbins=12)
    for (step, at), after in zip(begun.items(), [*begun.values(), until][1:], strict=True):
        axes.axvline(at, color=QUIET, alpha=0.45, linewidth=1, linestyle=(0, (3, 3)), zorder=0.5)
        if (after - at) * units > CHARACTER * len(f"step {step}") + 4:
            axes.text(at + 4 / units, -0.5, f"step {step}")
    for span in spans:
        (does, css), waits = phase(span.what), span.what == "wait"
        start, end = max(span.start, since), min(span.end, until)
        # Neighbours keep half a unit apart, and the shortest bar can still be seen.
        width = max(0.7, (end - start) * units - 0.5) / units
        bar = axes.barh(span.who, width, left=start, height=0.15 if waits else 0.8, color=COLOUR)
        when = f"{format_number(span.start, 6)} s to {format_number(span.end, 6)} s"
        note = f"{span.who}: {does}, step {span.step}\n{when}: {format_duration(span.end - span.start)}"
        chart.tell(bar, f"bar {css}", note)
        if not waits and width * units > CHARACTER * len(str(span.step)) + 6:
            number = axes.bar_label(bar, [str(span.step)], label_type="center", color=DARK, size=10.5)
            chart.tell(number, f"inside {css}")
    return chart.markup()
