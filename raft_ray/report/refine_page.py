"""Builds the sections on stage 1 for both reports. A section whose files are missing says so in one line."""

from collections import Counter
from collections.abc import Sequence
from typing import Any

from raft_ray.refine.gap import CONDITIONED, describe, describe_reference
from raft_ray.refine.schema import (
    BELOW_TAU,
    BY_FUSER,
    SHOWN_ANSWER,
    UNAIDED,
    UNSOLVED,
    answer_source,
    describe_copies,
    describe_own_share,
)
from raft_ray.report.charts import Series, line_chart, stacked_bars
from raft_ray.report.inputs import Record, Run
from raft_ray.report.parts import Bar, Column, Example, Figure, Part, Section, Table, TableRow, drawn, empty_section
from raft_ray.report.refine_facts import Facts, Histogram, used_range
from raft_ray.report.verdict import Claim, Verdict
from raft_ray.report.words import ABSENT, exact_percent, format_duration, format_number, last_part, whole_percent

ACCEPTED_SAMPLES = 4
REFUSED_SAMPLES = 8
"""The number of refused rows to show over all reasons. Each reason gets at least one."""

UNMEASURED = (
    "Not measured: refine.gap=false, or stage 1 has not finished "
    "(`raft-ray refine RUN --resume refine.gap=true` measures it)."
)
SOURCES = {
    "fuse": "a fusion of both",
    "rewrite": "the rewrite",
    UNAIDED: "an unaided solution",
    SHOWN_ANSWER: "a solution with the answer in view",
    BY_FUSER: "the fuser's solution",
    "gold": "the gold answer",
}
"""Where a refined answer comes from."""
TEXTS = {"gold": ("Gold answers", "m-base"), "rewrite": ("Rewrites", "s-second"), "fused": ("Fused answers", "m-raft")}
"""What each kind of text is called, and the class that colours it."""
JUDGE_CSS = ("s-first", "m-other0", "m-other1", "m-other2", "m-other3")
LIKELIHOODS = {
    **TEXTS,
    CONDITIONED: ("Fused answers, shown to the teacher", ""),
    "rewrite_minus_gold": ("Rewrite over gold", ""),
    "fused_minus_gold": ("Fused over gold", ""),
    "conditioned_minus_fused": ("Fused, shown over unseen", ""),
}


def title(run: Run) -> str:
    """Returns the page's title, such as `Stage 1: train.csv`."""
    return f"Stage 1: {last_part(run.setting('data.train') or run.folder.resolve())}"


def facts(run: Run, refined: Facts) -> dict[str, Any]:
    """Returns the entries of the page's header: the data, the models and the settings of stage 1."""
    return {
        "Model": run.setting("model.path"),
        "Data": run.setting("data.train"),
        "Rows": f"{refined.rows:,}",
        "Filter τ": run.setting("refine.tau"),
        "Embedder": run.setting("refine.embedder"),
        "Rewriter": run.summary.get("fallback_model") or run.setting("refine.rewriter"),
        "Fuser": run.setting("refine.fuser"),
        "Judges": run.setting("refine.judges"),
        "Seed": run.setting("run.seed"),
        "Last written": run.written,
    }


def sections(run: Run, refined: Facts) -> list[Section]:
    """Returns the sections of `refine_report.html`."""
    if reason := _nothing_refined(refined):
        absent, verdict = empty_section(reason), Verdict(f"{reason[0].upper()}{reason[1:]}")
    else:
        share = exact_percent(refined.accepted / refined.rows)
        copies = describe_copies(refined.rows, refined.accepted, refined.sources)
        headline = f"{refined.accepted:,} of {refined.rows:,} rows have a refined answer ({share}){copies}."
        absent, verdict = [], Verdict(headline, _claims(run, refined))
    each = max(1, REFUSED_SAMPLES // max(1, len(refined.refused)))
    return [
        ("At a glance", [("verdict", verdict)]),
        ("From rows to answers", absent or drawn(*_funnel(refined))),
        ("Similarity and the threshold", absent or _threshold(refined)),
        ("Judges", absent or _judges(run, refined)),
        ("Compatibility gap", _gap(run, refined)),
        ("Time and cost", _cost(run)),
        ("Rows before and after", absent or _samples(refined.samples(accepted=ACCEPTED_SAMPLES, refused=each))),
    ]


def refinement(refined: Facts | None) -> list[Part]:
    """Returns the section on stage 1 in `report.html`."""
    if refined is None:
        return empty_section("this run has no refined/*.parquet (refine.enabled=false, or stage 1 has not run).")
    if reason := _nothing_refined(refined):
        return empty_section(reason)
    return [
        ("finding", _own_share(refined)),
        *drawn(*_funnel(refined), _similarity(refined)),
        ("heading", "Rows before and after"),
        *_samples(refined.samples(accepted=3, refused=1, reasons=2)),
        ("quiet", "More on stage 1 is in refine_report.html of this run folder."),
    ]


def _nothing_refined(facts: Facts) -> str | None:
    """Returns the reason why no row was rewritten, or None if any row was."""
    if facts.rewritten:
        return None
    if facts.unwritten:
        reasons = ", ".join(map(_spelled, facts.unwritten))
        return f"none of the {facts.rows:,} rows could be rewritten ({reasons})."
    return f"the {facts.rows:,} rows were taken as they are, without rewriting."


def _own_share(facts: Facts) -> str:
    return describe_own_share(facts.rows, facts.sources, facts.unsolved)


def _claims(run: Run, facts: Facts) -> list[Claim]:
    claims = [] if run.gap else [Claim(f"Compatibility gap: {UNMEASURED}")]
    if run.gap:
        rise, shown = (run.gap["all"][key] for key in ("fused_minus_gold", "conditioned_minus_fused"))
        tone = "good" if (rise["low"] or 0) > 0 else "bad" if (rise["high"] or 0) < 0 else "even"
        claims.append(Claim(describe(run.gap), tone))
        if words := describe_reference(run.gap):
            claims.append(Claim(words, "bad" if shown["low"] is not None and shown["low"] <= 0 else "even"))
    if facts.refused:
        reason, count = facts.refused.most_common(1)[0]
        claims.append(Claim(f"The commonest reason to refuse a rewrite: {_spelled(reason)} ({count:,} rows)."))
    return [*claims, Claim(_own_share(facts))]


def _spelled(reason: str) -> str:
    """Converts the code for why a rewritten answer was refused to display text, such as `below τ`."""
    return "below τ" if reason == BELOW_TAU else reason.replace("_", " ")


def _bar(text: str, count: int, rows: int, css: str = "s-first") -> Bar:
    """Returns a bar that shows `count` as a share of `rows`."""
    return Bar(text, css, f"{count:,}", count / rows, whole_percent(count / rows))


def _funnel(facts: Facts) -> list[Figure]:
    """Returns bar charts of how many answers were rewritten, refused and accepted, and which text training uses."""
    rows = facts.rows
    guards = [(reason, count) for reason, count in facts.refused.most_common() if reason != BELOW_TAU]
    became = [
        _bar("rows", rows, rows),
        *(_bar(f"no rewrite: {_spelled(why)}", n, rows, "s-bad") for why, n in facts.unwritten.most_common()),
        _bar("rewritten", facts.rewritten, rows),
        *(_bar(f"refused: {_spelled(why)}", n, rows, "s-bad") for why, n in guards),
    ]
    if any(counts.total for counts in facts.similarity.values()):
        became += [
            _bar("past the guards", facts.rewritten - sum(count for _, count in guards), rows),
            _bar("refused: below τ", facts.refused[BELOW_TAU], rows, "s-bad"),
            _bar("past τ: accepted", facts.accepted, rows, "s-good"),
        ]
    else:  # Solutions are graded, and have no similarity.
        became.append(_bar("accepted", facts.accepted, rows, "s-good"))
    trained = facts.sources - Counter(gold=facts.unsolved)
    used = [_bar(name, trained[key], rows) for key, name in SOURCES.items() if trained[key]]
    return [
        Figure("From rows to answers", "What became of each row's rewrite, step by step.", bars=became),
        Figure("Refined answers", "Whose text ŷ is, on which RAFT trains.", bars=used),
    ]


def _histogram(groups: Sequence[tuple[str, str, Histogram]], **others: Any) -> Figure:
    """Draws stacked histograms of (label, CSS class, counts) with equal bins. `others` are passed to `stacked_bars`."""
    used = used_range([counts for _, _, counts in groups], every=5)
    return stacked_bars([Series(name, css, one.middles[used], one.bins[used]) for name, css, one in groups], **others)


def _similarity(facts: Facts) -> Figure | None:
    """Draws the histogram of cos(gold, rewrite) for accepted and refused rows. A refused row may lie above τ."""
    groups = [(name, css, facts.similarity[name]) for name, css in (("accepted", "s-good"), ("refused", "s-bad"))]
    if not any(counts.total for _, _, counts in groups):
        return None
    title, x_label = "Similarity of gold answer and rewrite", "cosine of gold answer and rewrite"
    note = "Rows by cosine."
    if facts.tau is not None:
        note += f" Right of τ = {facts.tau:g} (dashed), refused rows failed another check."
    return _histogram(groups, label=title, note=note, x_label=x_label, marker=facts.tau)


def _threshold(facts: Facts) -> list[Part]:
    parts = drawn(_similarity(facts)) or empty_section("no row has a similarity.")
    if facts.tau is None:
        parts.append(("quiet", "The rows at τ are left out: this run has no config.yaml that says what τ was."))
    for heading, rows in zip(("Rows just below τ", "Rows at τ and just above"), facts.nearest, strict=True):
        parts += [("heading", heading), *_samples(rows)] if rows else []
    return parts


def _judges(run: Run, facts: Facts) -> list[Part]:
    if not facts.scores:
        return empty_section("no candidate was judged (refine.fuser=none, or no row was accepted).")
    figures = []
    for place, (judge, counts) in enumerate(sorted(facts.scores.items())):
        missing = facts.unscored(judge)
        note = f"{counts.total:,} candidates scored" + (f"; no score for {missing:,} others." if missing else ".")
        group = ("candidates", JUDGE_CSS[place % len(JUDGE_CSS)], counts)
        figures.append(_histogram([group], label=judge, note=note, x_label="score"))
    failures = [f"{judge} {count:,}" for judge, count in run.summary.get("judge_failures", {}).items()]
    told = ", ".join(failures) or ("none" if run.summary else "not counted before stage 1 has finished")
    return [*drawn(*figures), ("quiet", f"Failures of judges: {told}.")]


def _likelihood(facts: Facts) -> Figure | None:
    """How likely the original model finds each kind of answer: a line per kind, as shares of its own rows."""
    used = used_range(list(facts.likelihood.values()))
    # An empty bin on either side, so that the lines come down.
    shown = slice(max(0, used.start - 1), used.stop + 1)
    lines = [
        Series(kind, TEXTS[kind][1], counts.middles[shown], [n / counts.total for n in counts.bins[shown]])
        for kind, counts in facts.likelihood.items()
        if counts.total
    ]
    title, x_label = "Log-likelihood of the answers", "mean log-likelihood per token, nats"
    note = "Share of rows by likelihood under the original model, in steps of "
    note += f"{facts.likelihood['gold'].width:g}; right is likelier."
    return line_chart(lines, label=title, note=note, x_label=x_label, zero=True, form=whole_percent)


def _gap(run: Run, facts: Facts) -> list[Part]:
    if run.gap is None:
        return [("absent", UNMEASURED)]

    def line(key: str, interval: dict[str, Any]) -> TableRow:
        low, high = interval["low"], interval["high"]
        between = ABSENT if low is None else f"{low:.3f} to {high:.3f}"
        mean = ABSENT if interval["mean"] is None else f"{interval['mean']:.3f}"
        return TableRow(*LIKELIHOODS[key], [mean, between, f"{interval['n']:,}"])

    parts: list[Part] = [("finding", words) for words in (describe(run.gap), describe_reference(run.gap)) if words]
    parts += drawn(_likelihood(facts))
    for part, name in (("all", "All rows"), ("accepted", "Accepted rows")):
        lines = [line(key, run.gap[part][key]) for key in LIKELIHOODS]
        parts.append(("table", Table([name, "Mean", "95% interval", "Rows"], lines)))
    note = (
        "Mean log-likelihood per token (end of turn included) given the question, under the original model, in nats; "
        "higher is likelier. Intervals: 95%, Student's t over rows; the rises over gold are paired. Rewrites are all "
        "that were written, the refused ones too. Shown: the teacher reads the fused answer in its prompt "
        "(teacher.template) before it."
    )
    return [*parts, ("quiet", note)]


def _cost(run: Run) -> list[Part]:
    summary = run.summary
    if not summary:
        return empty_section("no _summary.json in refined/; stage 1 has not finished.")
    stages = [
        TableRow(name, "", [format_duration(one["seconds"]), format_number(one["rows_per_second"])])
        for name, one in summary["stages"].items()
    ]
    models = [
        TableRow(name, "", [f"{one['input_tokens']:,}", f"{one['output_tokens']:,}", format_number(one["cost"])])
        for name, one in summary["models"].items()
    ]
    cache = ", ".join(f"{count:,} {name}" for name, count in summary["cache"].items())
    return [
        ("table", Table(["Stage", "Time", "Rows per second"], stages)),
        ("table", Table(["Model", "Tokens read", "Tokens written", "Cost"], models)),
        ("quiet", f"Stage 1 took {format_duration(summary['seconds'])} in its last run. Cache: {cache}."),
        ("quiet", "Tokens and cost are of all runs in this folder."),
        *(("quiet", f"Prompt {name}: SHA-256 {digest}") for name, digest in summary["prompts"].items()),
    ]


def _samples(rows: list[Record]) -> list[Part]:
    """Shows each row's gold answer, rewrite and refined answer side by side."""
    found = []
    for row in rows:
        tags = [(f"row {row['row']}", "")]
        if row["similarity"] is not None:
            tags.append((f"cosine {row['similarity']:.3f}", ""))
        refused = row["refused"] and f"✗ refused: {_spelled(row['refused'])}"
        tags.append((refused, "s-bad") if refused else ("✓ accepted", "s-good"))
        is_trained = row["refused"] != UNSOLVED
        tags.append((f"refined: {SOURCES[answer_source(row)]}" if is_trained else "not trained", ""))
        columns = [
            Column("Gold answer", "", [(row["answer"], [])]),
            Column("The model's rewrite", "", [(row["rewrite"], [])]),
            Column("Refined answer", "m-raft", [(row["fused"], [])]),
        ]
        found.append(Example(row["prompt"], columns if is_trained else columns[:-1], tags=tags))
    return [("samples", found)]
