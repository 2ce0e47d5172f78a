"""Charts as inline SVG, drawn by matplotlib: lines, points, stacked bars (`timing.py`: lanes).

Colours are CSS: an artist carries a class (each sets `--c`), so that one drawing serves light, dark and paper; text
stays text. All charts but the lanes share one width (`WIDTH` units, about the pixels of a column), so that their text
has one size on a page and on a phone. Hovering works without a script: up to `BANDS` invisible bands of a chart have a
`<title>` that lists the values there.

    line_chart([Series("SFT", "m-sft", steps, losses)], label="SFT loss") -> Figure("SFT loss", "", Markup("<svg ...>"))
"""

import io
import math
import re
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

import numpy as np
import pandas as pd
from markupsafe import Markup, escape
from matplotlib import style
from matplotlib.artist import Artist
from matplotlib.backends.backend_agg import FigureCanvasAgg
from matplotlib.figure import Figure as Drawing
from matplotlib.transforms import Bbox

from raft_ray.report.parts import Figure
from raft_ray.report.words import format_number, usable, whole_percent

WIDTH, HEIGHT = 360, 220
LEFT, RIGHT, TOP, BOTTOM = 46, 12, 12, 36
"""Margins around the axes."""
BANDS = 100
POINTS = 300
"""The maximum number of points in a line. A longer series is drawn as means of neighbouring steps."""

COLOUR, INK, QUIET, GRID, CARD, SOFT, DARK = (f"#0a0b{number:02x}" for number in range(7))
PAINTS = {COLOUR: "c", INK: "ink", QUIET: "quiet", GRID: "grid", CARD: "card", SOFT: "soft", DARK: "inside"}
"""The page's CSS variable that takes the place of each of these colours."""
DASHED: dict[str, Any] = {"color": INK, "alpha": 0.65, "linewidth": 1, "linestyle": "--"}
STYLE: dict[Any, Any] = {
    "svg.fonttype": "none",
    "svg.hashsalt": "raft-ray",
    "font.sans-serif": ["DejaVu Sans"],
    "font.size": 11,
    "text.parse_math": False,
    "lines.solid_capstyle": "butt",
    **dict.fromkeys(("text.color", "axes.edgecolor", "axes.labelcolor", "xtick.color", "ytick.color"), QUIET),
    **dict.fromkeys(("axes.spines.left", "axes.spines.right", "axes.spines.top"), False),
    **dict.fromkeys(("axes.xmargin", "axes.ymargin", "ytick.major.size"), 0),
    "ytick.major.pad": 7,
    "axes.axisbelow": True,
    "axes.autolimit_mode": "round_numbers",
    "axes.facecolor": "none",
    "axes.grid": True,
    "axes.grid.axis": "y",
    "grid.color": GRID,
    "xaxis.labellocation": "right",
}
styled = style.context(["default", STYLE])
"""Applies the chart style and ignores the user's matplotlibrc, which may ask for LaTeX or for cropped figures."""

Format = Callable[[float], str]


@dataclass(frozen=True)
class Series:
    """The data of one line or set of bars in a chart. `y` may hold None or NaN, which leave a gap."""

    label: str
    css: str
    x: Sequence[float]
    y: Sequence[float | None]

    def binned(self, most: int) -> pd.Series:
        """Returns at most `most` points, indexed by x. Each is the mean of a bin, or NaN if the bin has no value."""
        y = pd.Series(np.array(self.y, float), np.array(self.x, float), name=self.label)
        size = math.ceil(len(y) / most)
        return y.where(np.isfinite(y)).groupby(np.arange(len(y)) // size).mean().set_axis(y.index[::size])


@dataclass(frozen=True)
class Point:
    """One point; `low` and `high` are the ends of its vertical error bar, both `y` without one."""

    label: str
    css: str
    x: float
    y: float
    low: float
    high: float
    note: str


class Chart:
    """A chart being drawn. It holds matplotlib's axes, and each artist's CSS class and tooltip."""

    def __init__(
        self, label: str, x_label: str, width: float = WIDTH, height: float = HEIGHT, left: int = LEFT
    ) -> None:
        self.label, self.width, self.height = label, width, height
        self.drawing = Drawing(figsize=(width / 72, height / 72), dpi=72, facecolor="none")
        box = (left / width, BOTTOM / height, (width - left - RIGHT) / width, (height - TOP - BOTTOM) / height)
        self.axes = self.drawing.add_axes(box)
        self.axes.set_xlabel(x_label, labelpad=3)
        self.axes.locator_params(nbins=5)
        self._told: dict[str, tuple[str, str]] = {}
        self._bands = ""

    def tell(self, artists: Iterable[Artist] | Artist, css: str, note: str = "") -> None:
        """Gives artists a CSS class and a tooltip."""
        for artist in [artists] if isinstance(artists, Artist) else artists:
            artist.set_gid(f"told{len(self._told)}")
            self._told[f"told{len(self._told)}"] = css, note

    def read(self, x: Format, y: Format) -> None:
        """Sets the formats of the tick labels."""

        def tick(form: Format, value: float, _: int) -> str:
            return f"{round(100 * value, 6):g}%" if form is whole_percent else form(value)  # A tick may be 2.5%.

        self.axes.xaxis.set_major_formatter(partial(tick, x))
        self.axes.yaxis.set_major_formatter(partial(tick, y))

    def hover(self, lines: Sequence[pd.Series], form: Format) -> None:
        """Adds invisible vertical bands whose tooltips list the values at that x.

        They are raw SVG, because a hundred artists would take matplotlib longer than the rest of the chart.
        """
        values = pd.concat(lines, axis=1).sort_index()
        if len(values) > BANDS:
            values = values.iloc[np.linspace(0, len(values) - 1, BANDS).round().astype(int)]
        limits, xs = self.axes.get_xlim(), values.index.to_numpy()
        ends = np.interp([limits[0], *(xs[1:] + xs[:-1]) / 2, limits[1]], limits, self.axes.bbox.intervalx)
        for x, row, left, right in zip(xs, values.to_numpy(), ends, ends[1:], strict=False):
            where = f"{self.axes.get_xlabel()} {format_number(x, 6)}"
            there = [f"{name}: {form(value)}" for name, value in zip(values, row, strict=True) if usable(value)]
            note = "\n".join([where, *there])
            path = f"M{left:.6g} {TOP}H{right:.6g}V{self.height - BOTTOM}H{left:.6g}Z"
            self._bands += f'<g class="band"><title>{escape(note)}</title><path d="{path}" fill="none"/></g>'

    def markup(self) -> Markup:
        """Returns the chart as inline SVG, without the metadata, clip paths and group ids that a page does not need."""

        def group(found: re.Match[str]) -> str:
            css, note = self._told.get(found[1], ("", ""))
            return (f'<g class="{css}">' if css else "<g>") + (f"<title>{escape(note)}</title>" if note else "")

        written = io.StringIO()
        self.drawing.savefig(written, format="svg")
        text = re.sub(r"(?s)<(metadata|style|clipPath)\b.*?</\1>|<g id=\"\w+\"/>|\n", "", written.getvalue())
        text = text.partition("<svg")[2].partition(">")[2]
        text = re.sub(r"</svg>| (clip-path|transform)=\"[^\"]*\"", "", text).replace("xlink:href", "href")
        text = re.sub(r"<g id=\"([^\"]*)\">", group, text)
        for colour, name in PAINTS.items():
            text = text.replace(colour, f"var(--{name})")
        opening = f'<svg viewBox="0 0 {self.width:g} {self.height:g}" role="img" aria-label="{escape(self.label)}"'
        return Markup(f'{opening} class="chart">{text}{self._bands}</svg>')


@styled
def line_chart(
    series: Sequence[Series],
    *,
    label: str,
    note: str = "",
    x_label: str = "step",
    log: bool = False,
    zero: bool = False,
    reference: float | None = None,
    smooth: bool = False,
    form: Format = format_number,
) -> Figure | None:
    """Draws lines over a shared x axis. Returns None if no line has a value.

    `log` makes the y axis logarithmic if all values are positive and span a wide range. `reference` adds a dashed
    horizontal line.
    """
    series = [one for one in series if any(map(usable, one.y))]
    if not series:
        return None
    values = [y for one in series for y in one.y if usable(y)]
    log = log and min(values) > 0 and max(values) > 8 * min(values)
    lines = [one.binned(POINTS) for one in series]
    chart = Chart(label, x_label)
    if reference is not None:
        chart.axes.axhline(reference, **DASHED)
    for one, y in zip(series, lines, strict=True):
        if smooth and len(y) >= 20:
            chart.tell(chart.axes.plot(y, color=COLOUR, linewidth=1, alpha=0.38), one.css)
            # The mean over the values around each one, a tenth of the series.
            y = y.rolling(2 * (len(y) // 20) + 1, center=True, min_periods=1).mean().where(y.notna())
        there = np.pad(y.notna(), 1)
        alone = there[1:-1] & ~there[:-2] & ~there[2:]  # A value without neighbours is a dot.
        chart.tell(chart.axes.plot(y, color=COLOUR, linewidth=1.8, marker="o", markevery=alone), one.css)
    if log:
        chart.axes.set_yscale("log")
        chart.axes.minorticks_off()
    elif zero:
        chart.axes.set_ylim(bottom=0)
    first, last = min(y.index[0] for y in lines), max(y.index[-1] for y in lines)
    chart.axes.set_xlim(first, max(last, first + 1))
    chart.axes.locator_params("x", integer=True)
    chart.read(format_number, form)
    chart.hover(lines, form)
    return Figure(label, note + " Logarithmic." * log, chart.markup(), [(one.label, one.css) for one in series])


@styled
def scatter(
    points: Sequence[Point], *, label: str, note: str, x_label: str, form: Format, front: Sequence[Point] = ()
) -> Figure:
    """Draws a scatter plot with error bars, where y is a share and `form` formats x.

    Both axes start at zero, and unlabelled points are smaller. A dashed line joins the points of `front`.
    """
    chart = Chart(label, x_label)
    for point in points:
        ends = [[point.y - point.low], [point.high - point.y]]
        size = 10 if point.label else 6
        drawn = chart.axes.errorbar(
            [point.x], [point.y], ends, fmt="o", color=COLOUR, elinewidth=1, markersize=size, markeredgecolor=CARD
        )
        chart.tell(drawn.get_children(), point.css, point.note)
    if len(front) > 1:
        x, y = zip(*sorted((point.x, point.y) for point in front), strict=True)
        chart.tell(chart.axes.plot(x, y, color=INK, alpha=0.75, linewidth=1, linestyle=(0, (3, 3))), "front")
    chart.axes.update_datalim([(1.05 * max(point.x for point in points), 0)])  # Names stand beside points.
    chart.axes.set(xlim=(0, None), ylim=(0, None))
    chart.read(form, whole_percent)
    taken = []
    for point in points:
        places = [(point.x, at) for at in (point.low, point.y, point.high)]
        (x, bottom), (_, y), (_, top) = chart.axes.transData.transform(places)
        taken += [Bbox([(x - 6, y - 6), (x + 6, y + 6)]), Bbox([(x - 2, bottom), (x + 2, top)])]
    for point in points:
        if point.label:
            _name(chart, point, taken)
    return Figure(label, note, chart.markup())


PLACES = {(9, 0): "left", (-9, 0): "right", (0, 13): "center", (0, -13): "center", (8, 12): "left", (8, -12): "left"}
"""The candidate positions of a point's label: the offset, and the horizontal alignment there."""


def _name(chart: Chart, point: Point, taken: list[Bbox]) -> None:
    """Places a point's label where it overlaps the least with the boxes in `taken`."""
    renderer = FigureCanvasAgg(chart.drawing).get_renderer()
    aside: dict[str, Any] = {"xytext": (0, 0), "textcoords": "offset points", "va": "center"}
    name = chart.axes.annotate(point.label, (point.x, point.y), weight="bold", color=COLOUR, **aside)

    def covered(place: tuple[int, int]) -> float:
        name.set(position=place, horizontalalignment=PLACES[place])
        box = name.get_window_extent(renderer)
        outside = box.x0 < LEFT or box.x1 > chart.width or box.y0 < BOTTOM
        cuts = [Bbox.intersection(box, other) for other in taken]
        return 1000 * outside + sum(cut.width * cut.height for cut in cuts if cut)

    covered(min(PLACES, key=covered))
    taken.append(name.get_window_extent(renderer))
    chart.tell(name, point.css)


@styled
def stacked_bars(
    parts: Sequence[Series],
    *,
    label: str,
    note: str,
    x_label: str,
    form: Format = format_number,
    marker: float | None = None,
) -> Figure:
    """A bar per x, the series stacked in their order; more than `BANDS` bars are drawn as means of neighbours. `marker`
    is a dashed vertical line."""
    heights = pd.concat([part.binned(BANDS) for part in parts], axis=1).fillna(0).clip(lower=0)
    places, tops = heights.index.to_numpy(), heights.to_numpy().cumsum(1).T
    step = places[1] - places[0] if len(places) > 1 else 1.0
    edges = [places[0] - step / 2, *(places + step / 2)]
    chart = Chart(label, x_label)
    for part, below, top in zip(parts, [0 * places, *tops], tops, strict=False):
        chart.tell(chart.axes.stairs(top, edges, baseline=below, fill=True, color=COLOUR, linewidth=0), part.css)
    if marker is not None:
        chart.axes.axvline(marker, **DASHED)
    shown = [*edges, *([] if marker is None else [marker])]
    chart.axes.set(xlim=(min(shown), max(shown)), ylim=(0, None))
    chart.axes.locator_params("x", integer=step >= 1)
    chart.read(format_number, form)
    chart.hover([heights, heights.sum(axis=1).rename("together")], form)
    return Figure(label, note, chart.markup(), [(part.label, part.css) for part in parts] if len(parts) > 1 else ())
