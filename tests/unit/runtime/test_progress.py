"""The bars of a run: what a terminal shows, and the lines where there is none."""

import io
import re
import time
from queue import Queue
from unittest.mock import MagicMock

import pytest
from rich.console import Console

from actors.generation import shared_cache
from actors.runtime.progress import Bars


def test_off_a_terminal_each_phase_says_when_it_starts_and_ends() -> None:
    out = io.StringIO()
    with Bars(Console(file=out, width=80)) as bars:
        for done in (0, 1, 2, 2):
            bars.update("Stage 2: raft/seed0", done, 2, "sft 0.5")
        bars.update("Stage 2: raft/seed1", 0, 2)
        for _ in range(3):
            bars.update("Nothing to do", 0, 0)
        for done in (0, 1, 0, 1):  # Two models one after the other, or two trainings of a comparison.
            bars.update("Answers", done, 1)
    assert out.getvalue().strip().splitlines() == [
        "Stage 2: raft/seed0: started",
        "Stage 2: raft/seed0: 2/2 in 0 s sft 0.5",
        "Stage 2: raft/seed1: started",
        "Nothing to do: started",
        "Nothing to do: 0/0 in 0 s",
        "Answers: started",
        *["Answers: 1/1 in 0 s"] * 2,
    ]


def test_work_on_few_items_has_no_bar() -> None:
    out = io.StringIO()
    with Bars(Console(file=out, width=80)) as bars:
        assert list(bars.over("few", range(9), 9, 10)) == list(range(9))
        assert list(bars.over("many", range(25), 25, 10)) == list(range(25))
    assert out.getvalue().strip().splitlines() == ["many: started", "many: 25/25 in 0 s"]


def test_a_terminal_has_one_bar_for_each_stage():
    out = io.StringIO()
    with Bars(Console(file=out, width=100, force_terminal=True, color_system=None)) as bars:
        for phase in (
            "Ray starts",
            "Synthesis: subjects",
            "Synthesis: messages",
            "Synthesis: subjects",
            "Stage 2: raft",
        ):
            bars.update(phase, 0, 1)
            bars.update(phase, 1, 1)
    last_frame = out.getvalue().rpartition("\x1b[2K")[2]

    assert re.findall(r"Ray starts|\w[\w ]*: \w+", last_frame) == ["Ray starts", "Synthesis: subjects", "Stage 2: raft"]


def test_a_terminal_keeps_the_newest_bars_and_those_that_go_on() -> None:
    out = io.StringIO()
    with Bars(Console(file=out, width=100, height=6, force_terminal=True)) as bars:
        bars.update("All trainings", 3, 9)
        for number in range(9):
            bars.update(f"training {number}", 1, 1)
        bars.update("training 9", 0, 1)
    shown = [line for line in out.getvalue().splitlines() if "training" in line][-4:]
    for line, phase in zip(shown, ["All trainings", "training 7", "training 8", "training 9"], strict=True):
        assert phase in line


@pytest.mark.parametrize(
    ("width", "line"),
    [
        (40, r"Stage 2: raft/seed0 +20/120  17% 08:40"),
        (60, r"Stage 2: raft/seed0 [━╸ ]{10,} 20/120  17% 08:40"),
        (80, r"\S Stage 2: raft/seed0 [━╸ ]{10,} 20/120  17% 5\.2 s each 08:40"),
        (120, r"\S Stage 2: raft/seed0 [━╸ ]{10,} 20/120  17% 5\.2 s each 0:01:44 08:40 sft 0\.512  kl 0\.123"),
    ],
)
def test_a_narrow_terminal_shortens_the_bar_and_long_names_and_keeps_what_one_looks_for(width: int, line: str) -> None:
    assert re.fullmatch(line, shown("Stage 2: raft/seed0", width))
    long = shown("Stage 2: raft/learner.lr=1e-5,distill.temperature=0.7/seed12", width)
    assert re.search(r"Stage 2: raft/le?.*20/120  17% (5\.2 s each )?(0:01:44 )?08:40", long)
    assert len(long) <= width


def shown(phase: str, width: int) -> str:
    """The bar of a phase of which 20 of 120 steps, of 5.2 s each, are done, on a terminal."""
    out, now = io.StringIO(), 0.0
    with Bars(Console(file=out, width=width, force_terminal=True, color_system=None), lambda: now) as bars:
        for step in range(21):
            now = step * 5.2
            bars.update(phase, step, 120, "sft 0.512  kl 0.123")
    return re.sub(r"\x1b\[[\d?]*[a-zA-Z]", "", out.getvalue()).strip().splitlines()[-1].strip()


def test_off_a_terminal_lines_come_when_time_has_passed_and_work_was_done() -> None:
    """At most one in 10 s, and at most one in 5 %."""
    out, now = io.StringIO(), 0.0
    with Bars(Console(file=out, width=80), lambda: now) as bars:
        for step in range(401):  # quick ones of an eighth of a second
            bars.update("refine", step, 400)
            now += 0.125
        for step in range(41):  # and slow ones of 5 s
            bars.update("train", step, 40, "sft 0.5")
            now += 5.0
    lines = out.getvalue().splitlines()
    assert [line for line in lines if line.startswith("refine")] == [
        "refine: started",
        "refine: 80/400 (20%) after 10 s",
        "refine: 160/400 (40%) after 20 s",
        "refine: 240/400 (60%) after 30 s",
        "refine: 320/400 (80%) after 40 s",
        "refine: 400/400 in 50 s",
    ]
    train = [line for line in lines if line.startswith("train")]
    assert train[:2] == ["train: started", "train: 2/40 (5%) after 10 s sft 0.5"]
    assert len(train) == 1 + 19 + 1


def test_off_a_terminal_a_phase_that_does_not_move_still_has_lines(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("actors.runtime.progress.QUIET_SECONDS", 0.05)
    out, now = io.StringIO(), 0.0
    with Bars(Console(file=out, width=80), lambda: now) as bars:
        bars.update("refine", 0, 64)
        now = 300.0
        while "after" not in out.getvalue():
            time.sleep(0.01)
        bars.update("refine", 64, 64)
        now = 900.0
        time.sleep(0.05)
    lines = ["refine: started", "refine: 0/64 (0%) after 300 s", "refine: 64/64 in 300 s"]
    assert out.getvalue().strip().splitlines() == lines


def test_off_a_terminal_lines_go_on_when_work_is_done_again() -> None:
    out, now = io.StringIO(), 0.0
    with Bars(Console(file=out, width=80), lambda: now) as bars:
        for step in (0, 8, 2, 3):
            bars.update("train", step, 10)
            now += 20
    lines = out.getvalue().strip().splitlines()
    assert [line.split()[1] for line in lines] == ["started", "8/10", "2/10", "3/10"]


@pytest.mark.parametrize("terminal", [False, True])
def test_stage_1_shows_its_texts_before_a_batch_of_rows_is_done(
    terminal: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    counts = {
        ("rewriter self", "misses"): 1200,
        ("fuser a", "misses"): 40,
        ("fuser a", "failed"): 6,
        ("fuse", "rows"): 9,
    }
    monkeypatch.setattr(shared_cache.ray, "get", lambda *_, **__: counts)
    monkeypatch.setattr(shared_cache, "BEAT", 0.01)
    out, now, said = io.StringIO(), 0.0, Queue[str]()
    console = Console(file=out, width=80, force_terminal=terminal)
    with Bars(console, lambda: now) as bars, shared_cache.texts_counted(MagicMock(), said.put):
        bars.update("Stage 1: refine", 0, 40)
        bars.meanwhile("Stage 1: refine", said.get(timeout=60))
        now = 200.0
        bars.update("Stage 1: refine", 0, 40)
    assert "1,234 texts" in out.getvalue()
