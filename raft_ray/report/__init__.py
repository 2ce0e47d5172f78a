"""Writes a run's reports, each a self-contained HTML page, from the files of the run folder.

`report.html` is about the run; `refine_report.html` about stage 1, also of a run that only refined.

    inputs.py   reads and checks the run folder; refine_facts.py the refined rows, in one pass
    verdict.py  what eval.json says, in words; details.py in tables and samples; advice.py what to try
    changed_facts.py  the answers that training changed
    figures.py  values -> charts, drawn by charts.py; timing.py likewise
    page.py, refine_page.py     a page's sections, of the parts in parts.py
    report.html.j2, report.css  how every page looks

Reports are made of a run's files alone.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from raft_ray.errors import RaftError
from raft_ray.storage.files import write_whole

if TYPE_CHECKING:
    from raft_ray.report.inputs import Run
    from raft_ray.report.parts import Section

REPORT = "report.html"
REFINE_REPORT = "refine_report.html"


def write_report(run_dir: Path, run: Run | None = None) -> Path:
    """Write `run_dir/report.html` and return its path; and stage 1's report, where there are refined rows. The pages
    hold their own style and charts and load nothing. Sections whose files are missing say so. Raises `RaftError` for a
    folder without a run, for a comparison's, or naming file and line (or key) of a malformed file. `run` is the
    folder's content, if the caller has read it."""
    from raft_ray.report.inputs import read_run
    from raft_ray.report.page import facts, sections, title
    from raft_ray.runs.folders import is_comparison

    run = run or read_run(Path(run_dir))
    if run.refined is not None:
        write_refine_report(run_dir, run)
    # Each of a comparison's models has a seed in its name.
    if (run.evaluation and run.main not in run.evaluation) or is_comparison(run.folder):
        anew = f"`raft-ray compare {run.folder} --resume`"
        raise RaftError(f"{run.folder}: a comparison, whose page is compare.html; {anew} writes it")
    return write_page(run.folder / REPORT, title(run), facts(run), sections(run))


def write_refine_report(run_dir: Path, run: Run | None = None) -> Path:
    """Writes only `run_dir/refine_report.html`, and returns its path.

    `run` is the folder's content, if the caller has read it. Raises `RaftError` as `write_report` does.
    """
    from raft_ray.report.inputs import read_run
    from raft_ray.report.refine_page import facts, sections, title

    run = run or read_run(Path(run_dir))
    if run.refined is None:
        raise RaftError(f"{run.folder}: no refined/part-*.parquet there; run `raft-ray refine` first")
    return write_page(run.folder / REFINE_REPORT, title(run), facts(run, run.refined), sections(run, run.refined))


def write_page(path: Path, title: str, facts: dict[str, Any], sections: Sequence[Section]) -> Path:
    """Writes a page and returns `path`.

    `facts` are shown below the title. Facts that are None or empty, and sections without parts, are omitted.
    """
    import re

    from jinja2 import Environment, PackageLoader, StrictUndefined
    from markupsafe import Markup, escape

    from raft_ray.report.words import coloured

    loader = PackageLoader("raft_ray", "report")
    environment = Environment(
        loader=loader, autoescape=True, undefined=StrictUndefined, trim_blocks=True, lstrip_blocks=True
    )
    environment.filters["code"] = lambda text: Markup(re.sub("`([^`]+)`", r"<code>\1</code>", str(escape(text))))
    shown = [section for section in sections if section[1]]
    page = environment.get_template("report.html.j2").render(title=title, facts=facts, sections=shown)
    # A model can emit lone surrogates.
    write_whole(path, coloured(page), errors="replace")
    return path
