"""Gives a run that teaches knowledge, and has no test file, its test questions in wordings that a model wrote."""

from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path

from actors.runtime.progress import Bars
from actors.synthesis.written_texts import writing_models
from raft_ray.checks.preflight import Prepared
from raft_ray.config import Config, OnBadRow
from raft_ray.data import read_table
from raft_ray.evaluate.table_questions import original_rows, read_test_wordings, with_wordings
from raft_ray.models import load_chat
from raft_ray.synthesis.interface import Synthesis
from raft_ray.synthesis.rewording_for_tests import FILE, write_test_wordings


def has_wordings(run_dir: Path) -> bool:
    """Returns whether the test wordings of the run in `run_dir` were written."""
    return (run_dir / FILE).exists()


def with_stored_wordings(prepared: Prepared, run_dir: Path) -> Prepared:
    """Returns `prepared` with the test wordings that `run_dir` holds. Other test questions stay as they are."""
    if not prepared.test or not original_rows(prepared.test):
        return prepared
    return replace(prepared, test=with_wordings(prepared.test, read_test_wordings(run_dir)))


def with_new_wordings(
    config: Config, prepared: Prepared, trainings: Iterable[Path], bars: Bars, run_dir: Path
) -> Prepared:
    """Has the test wordings written, unless the run has them already, and returns `prepared` with them.

    Args:
        trainings: the folders of the run's finished trainings, whose wordings are avoided.
    """
    rows = original_rows(prepared.test or [])
    if rows and not has_wordings(run_dir):
        chat = load_chat(prepared.folder, config.model)
        # An evaluation by itself keeps no training rows in its plan.
        table = prepared.train or read_table(
            config.data.train, replace(config.data, on_bad_row=OnBadRow.skip), split="train"
        )
        with writing_models(config, run_dir) as model:
            synthesis = Synthesis(
                config, chat, prepared.context, table, model, lambda name: bars.track(f"Evaluate: {name}")
            )
            write_test_wordings(synthesis, rows, trainings, run_dir)
    return with_stored_wordings(prepared, run_dir)
