"""What an evaluation says beside its scores, who worked when, and what limits the run."""

import json
import re
from pathlib import Path
from typing import Any

from matplotlib import rc_context
from page import Page
from report_fixture import edit_evaluation, report, spans

from raft_ray.report import write_page
from raft_ray.report.charts import Series, line_chart
from raft_ray.report.inputs import read_evaluation
from raft_ray.report.parts import Table, TableRow
from raft_ray.report.words import format_number, labelled, whole_percent

USAGE = ("asks", "input_tokens", "output_tokens")


def test_what_was_measured_beside_the_scores_is_shown_and_rows_that_were_left_out_are_counted(
    page: Page, run: Path
) -> None:
    judge = {"answered": 9, "failures": {"unreadable": 1}, "usage": dict.fromkeys(USAGE, 1_000) | {"cost": 0.2}}

    def change(methods: dict[str, Any]) -> None:
        for name, method in methods.items():
            method["too_long"] = {"domain": 2, "general": 0}
            method["domain"] |= {
                "metric": "contains",
                "metrics": {"contains": {"accuracy": 0.5}, "judged": {"accuracy": 0.7}},
                "judged": {"unjudged": int(name == "raft"), "judges": {"strong": judge}},
            }
        methods["late"] = {"failed": "no memory left"}

    edit_evaluation(run, change)
    (run / "bad_rows.jsonl").write_text('{"line": 1, "reason": "no answer"}\n' * 2)
    (run / "methods/sft/quarantined.jsonl").write_text('{"row": 1, "step": 0, "cause": "died"}\n')
    methods = read_evaluation(run / "eval.json")["methods"]
    sections = report(run).sections
    text = sections["Results"]
    assert "questions (contains)" in text
    assert "no room for an answer in the context, and count as wrong: 2 for each model." in text
    assert "no judge could score, and count as wrong: RAFT 1." in text
    assert "Domain accuracy by contains judged Base 50.0% 70.0%" in text
    assert "late could not be evaluated: no memory left." in text
    n = len(methods) - 1
    assert f"strong {9 * n} {n} {1000 * n:,} {1000 * n:,} {format_number(0.2 * n)}" in text
    assert "Rows of" not in page.sections["Training"]
    assert "Rows of RAFT: 2 could not be used (bad_rows.jsonl)." in sections["Training"]
    assert "Rows of SFT: 1 were quarantined, since engines died on them (quarantined.jsonl)." in sections["Training"]


def test_a_run_on_several_data_sets_is_called_by_all_their_names(run: Path) -> None:
    config = (run / "config.yaml").read_text().replace('"domain:chemistry"', "[./data/a.jsonl, ./data/b.jsonl]")
    (run / "config.yaml").write_text(config)
    text = report(run).sections[""]
    assert "HuggingFaceTB/SmolLM2-135M-Instruct on a.jsonl, b.jsonl" in text
    assert "Domain data ./data/a.jsonl, ./data/b.jsonl" in text


def write_spans(folder: Path, lines: list[dict[str, Any]]) -> None:
    (folder / "spans.jsonl").write_text("".join(json.dumps(line) + "\n" for line in lines))


def drawn(page: str) -> str:
    """The timeline's SVG."""
    return page.split('<div class="wide" tabindex="0"><svg', 1)[1].split("</svg>")[0]


def test_the_timeline_shows_eight_steps_from_the_middle_and_what_limits_the_run(page: Page, whole: Path) -> None:
    text = page.sections["Who worked when"]
    assert "Rollouts are the bottleneck (busy 98%, learners wait 28% of the time): raft-ray scale RUN" in text
    assert "Steps 30 to 37" in text
    assert "generate score load weights wait forward + backward optimizer sync checkpoint" in text
    assert "Rollouts (2) 98% Teachers 14% Learners 72% wait 28%" in text
    chart = drawn((whole / "report.html").read_text())
    assert 'aria-label="Steps 30 to 37: what rollout-0, rollout-1, teacher-0, learner did when"' in chart
    assert "rollout-1: generate, step 33" in chart
    assert "learner: checkpoint, step 34" in chart
    assert "step 27" not in chart
    assert "start," not in chart


def test_the_timeline_of_a_short_run_leaves_out_its_start_and_one_of_many_actors_names_the_rest(run: Path) -> None:
    write_spans(run, spans(rollouts=11, steps=3))
    text = report(run).sections["Who worked when"]
    assert "Steps 0 to 2" in text
    assert "Not shown: 3 more rollouts." in text
    chart = drawn((run / "report.html").read_text())
    assert "rollout-7" in chart
    assert "rollout-8" not in chart
    assert "start," not in chart


def test_a_run_without_a_trained_step_leaves_the_timeline_out(run: Path) -> None:
    write_spans(run, spans(steps=0))
    assert "Left out: spans.jsonl has no step" in report(run).sections["Who worked when"]


def test_a_span_of_an_unknown_kind_is_drawn_under_its_own_name(run: Path) -> None:
    other = {"who": "learner", "what": "<b>export</b>", "step": 33, "start": 235.0, "end": 236.0}
    write_spans(run, [*spans(), other])
    assert "sync checkpoint <b>export</b>" in report(run).sections["Who worked when"]


def test_charts_do_not_follow_what_a_user_has_set_for_matplotlib() -> None:
    series = [Series("SFT", "m-sft", [0, 1, 2], [1.0, 2.0, 3.0])]
    plain = line_chart(series, label="SFT loss")
    # As a matplotlibrc may say; LaTeX is hardly on a GPU machine.
    with rc_context({"text.usetex": True, "savefig.bbox": "tight", "font.family": "serif", "xtick.top": True}):
        assert line_chart(series, label="SFT loss") == plain


def test_every_method_has_a_colour_of_its_own_in_tables_and_charts_and_its_models_share_it(tmp_path: Path) -> None:
    names = ["base", "sft", "wise", "raft", "rehearsal", "budget_05", "budget_50", "replay_kl", "decay", "größer"]
    rows = [TableRow(*labelled(name), []) for name in [*names, "sft/seed1", "decay/seed0"]]
    chart = line_chart([Series(*labelled(name), [0, 1], [0, 1]) for name in reversed(names)], label="curves")
    parts = [("table", Table(["Method"], rows)), ("figures", [chart])]
    html = write_page(tmp_path / "page.html", "", {}, [("All", parts)]).read_text()
    *in_table, sft, decay = re.findall(r'class="method (m-\w+)"', html)
    assert re.findall(r'<g class="(m-\w+)"', html) == in_table[::-1]
    assert (sft, decay) == (in_table[1], in_table[8])
    assert len({re.findall(rf"\.{css}\b[^{{]*{{([^}}]*)", html)[0] for css in in_table}) == len(names)


def test_ticks_between_whole_percents_are_not_rounded() -> None:
    line = Series("RAFT", "raft", [0, 1], [0, 1 / 8])
    assert ">7.5%<" in str(line_chart([line], label="", note="", x_label="step", zero=True, form=whole_percent))
