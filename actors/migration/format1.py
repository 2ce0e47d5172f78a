"""Migrates a run folder from format 1 to format 2.

Format 1 recorded less about what its results were made from. The migration computes those records from the stored
config and the rows, after checking the rows against what format 1 did record. Each step reads the original of a file,
which it first copies to `format-1/`, so the whole migration can be repeated.
"""

import hashlib
import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from datetime import date
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from actors.distill.storage import locate, make_key, read_key
from actors.migration.backups import copy_whole, kept_original
from actors.migration.format1_checkpoints import newest_checkpoint, seal_checkpoint
from actors.migration.old_readers import old_reader
from raft_ray import models
from raft_ray.checks.preflight import preflight
from raft_ray.compare.plan import Training, grid_points, plan
from raft_ray.compat.formats import config_format, originals
from raft_ray.compat.old_fields import OLD_FILES
from raft_ray.compat.old_keys import current_spelling
from raft_ray.compat.old_models import thinks_by_default
from raft_ray.config import Config, settings
from raft_ray.config.scope import Scope
from raft_ray.data import RowTable
from raft_ray.data.run_tables import RunTables
from raft_ray.distill.encoding import encode
from raft_ray.distill.order import RowOrder
from raft_ray.errors import ResumeError
from raft_ray.models.prompts import EncodedRow, rows_digest
from raft_ray.refine.gap import GAP
from raft_ray.refine.schema import (
    SUMMARY,
    part_files,
    part_name,
    read_refined,
    with_refined_answers,
    write_part,
)
from raft_ray.report.inputs import read_evaluation
from raft_ray.runs.folders import is_comparison
from raft_ray.runs.records import has_begun, steps_done
from raft_ray.runs.stage_inputs import gap_inputs, refine_inputs
from raft_ray.runs.trained import Trained
from raft_ray.runs.training_inputs import training_inputs
from raft_ray.storage.files import write_whole, writing
from raft_ray.storage.hashing import hashed, joint_hash
from raft_ray.storage.json_files import read_json

RELEASE = "a090f6c"
_FIX = f"put the rows back, finish the run with release {RELEASE}, or start a new run with --run-dir"


def migrate_format_1(folder: Path, command: Config) -> None:
    """Upgrades the folder of a run, comparison or evaluation in place from the first release's layout (format 1).

    Raises `RaftError` if its rows or its model have changed.

    Args:
        command: the config of the resuming command. Only its permissions count, not those that the folder stores.
    """
    migration = _Migration(folder, command)
    config = migration.stored_config(folder)
    trainings = plan(config, folder) if is_comparison(folder) else []
    renamed = migration.rename_points(trainings)
    places = [folder, *(path.parent for path in sorted(folder.glob("methods/**/config.yaml")))]
    configs = {place: migration.stored_config(place) for place in places if migration.is_old(place)}
    begun = [place for place in configs if has_begun(place)]
    if begun or any(folder.glob("refined*/part-*.parquet")):
        unrefined = replace(config, refine=replace(config.refine, enabled=False))
        rows = preflight(unrefined, Scope.REFINE, tables=RunTables(old_reader=old_reader(folder))).train
        migration.refined_rows(folder / "refined", config, rows)
        own_rows = {}
        for training in trainings:
            if training.refines and training.config:
                own_rows[training.folder] = folder / f"refined-{training.row}"
                migration.refined_rows(own_rows[training.folder], replace(training.config, run=config.run), rows)
        for place in begun:
            refined = own_rows.get(place, folder / "refined")
            used = with_refined_answers(rows, refined) if (refined / SUMMARY).exists() else rows
            migration.training(place, configs[place], used)
    migration.evaluation(config, renamed)
    for place, stored in configs.items():
        settings.save(stored, place / "config.yaml")


def template_thinks(config: Config) -> bool:
    """Returns whether the model's chat template enables reasoning by default.

    This is the `model.thinking` of a run from the first release (format 1), which left that choice to the template.
    """
    from transformers import AutoTokenizer

    models.load_tokenizer(config.model.path, config.model)  # Reports a missing or damaged model in one line.
    folder = models.base_folder(config.model.path)
    return thinks_by_default(AutoTokenizer.from_pretrained(folder, trust_remote_code=config.model.trust_remote_code))


@dataclass
class _Migration:
    folder: Path
    command: Config

    def original(self, path: Path) -> Path:
        """Returns the path of the backup that keeps a run's file as it was before migration, creating it if needed."""
        return kept_original(self.folder, 1, path)

    def is_old(self, place: Path) -> bool:
        """Returns whether the training folder `place` was in the first release's layout (format 1) before this
        migration.

        A baseline's subfolder may have been resumed, and so migrated, by itself.
        """
        return config_format(settings.read(self.original(place / "config.yaml"))) == 1

    def stored_config(self, place: Path) -> Config:
        """Loads a training's stored config and fills in `model.thinking` and `model.date`, which format 1 lacked."""
        config = settings.as_written(str(self.original(place / "config.yaml")), ["run.resume=false"])
        config.model.trust_remote_code &= self.command.model.trust_remote_code
        config.model.allow_pickle &= self.command.model.allow_pickle
        if config.run.storage != self.command.run.storage:
            raise ResumeError(
                f"run.storage: the run in {place} was started with {config.run.storage}; resume with that"
            )
        config.model.date = date.fromtimestamp(self.original(self.folder / "config.yaml").stat().st_mtime).isoformat()
        config.model.thinking = template_thinks(config)
        return config

    def rename_points(self, trainings: list[Training]) -> dict[str, str]:
        """Renames a comparison's training folders after the current config keys. Returns a map of old to new names."""
        renamed = {}
        for training in trainings:
            old = next(self._old_names(training), training.name)
            renamed[old] = training.name
            source = self.folder / "methods" / old
            if source.exists() and not training.folder.exists():
                with writing(training.folder):
                    training.folder.parent.mkdir(parents=True, exist_ok=True)
                    source.rename(training.folder)
        return renamed

    def _old_names(self, training: Training) -> Iterator[str]:
        """Yields the folder names that the first release may have given one training of a hyperparameter grid.

        Those names used the old config keys, and also included grid keys that the training's method ignores.
        """
        grid = settings.read(self.original(self.folder / "config.yaml"))["compare"]["grid"]
        for point, values in grid_points(grid).items():
            spelled = (current_spelling(key, value) for key, value in values.items())
            (today,) = grid_points({key: [value] for key, value in spelled})
            if set(filter(None, training.point.split(","))) <= set(today.split(",")):
                yield replace(training, point=point).name

    def refined_rows(self, refined: Path, config: Config, rows: RowTable) -> None:
        """Rewrites an old run's Parquet files of refined answers with current metadata, so that resuming reuses them.

        The settings hash in the saved likelihood statistics of those answers is updated to match.
        """
        if not (files := part_files(refined)):
            return
        stamp = joint_hash(refine_inputs(config))
        slices = {part_name(part): part for part in rows.slices(config.refine.batch)}
        for file in files:
            part, kept = slices.get(file.name), self.original(file)
            stored = [(row["messages"], row["answer"]) for row in read_refined([kept], ["messages", "answer"])]
            if part is None or stored != [(row.messages, row.answer) for row in rows.rows(part.first, part.count)]:
                raise ResumeError(f"data.train={config.data.train}: has other rows than {file} was made of; {_FIX}")
            table: pa.Table = pq.ParquetFile(kept).read()
            write_part(table, part, stamp, refined)
        if (refined / GAP).exists():
            gap = read_json(self.original(refined / GAP)) | {"fingerprint": joint_hash(gap_inputs(config, files))}
            write_whole(refined / GAP, json.dumps(gap, indent=2) + "\n")

    def training(self, place: Path, config: Config, rows: RowTable) -> None:
        """Upgrades the training folder `place` from the first release's layout, so that it can be resumed.

        It converts the newest checkpoint to the current format, and records what the model was trained with.
        """
        for name, old_name in OLD_FILES.items():
            if (place / old_name).exists():
                copy_whole(place / old_name, place / name)
        learner = config.learner
        steps = RowOrder(len(rows), learner.global_batch_size, learner.epochs, config.run.seed, learner.max_steps).steps
        is_finished = (place / "model").exists() and steps_done(place) == steps
        encoded, _ = encode(config, models.settled(config.model.path), rows)
        digest, decisive = rows_digest(encoded), training_inputs(config)
        storage = locate(config, place)
        for snapshot in place.glob("checkpoints/checkpoint_manager*"):  # A resumed run begins Ray Train's list anew.
            self.original(snapshot)
        if found := newest_checkpoint(storage):
            name, state = found
            if state["digest"] == _old_digest(encoded):
                make_key(place)
                state |= {"digest": digest, "settings": decisive}
                seal_checkpoint(storage, name, state, read_key(place), originals(self.folder, 1) / "sealing")
            elif not is_finished:
                raise ResumeError(
                    f"data.train={config.data.train}: its rows have other tokens than those that {storage}/{name} was "
                    f"trained on; {_FIX}"
                )
        if (place / "model").exists():
            # A model whose training was being extended does not say how many steps it had.
            Trained(steps if is_finished else 0, digest, hashed(decisive)).write(place / "model")

    def evaluation(self, config: Config, renamed: Mapping[str, str]) -> None:
        """Adds each model's identity to `eval.json`, so that no model is evaluated again."""
        path = self.folder / "eval.json"
        if not path.exists():
            return
        evaluation = read_evaluation(self.original(path))
        blocks: dict[str, Any] = {renamed.get(name, name): block for name, block in evaluation["methods"].items()}
        for name, block in blocks.items():
            place = self.folder if name == config.distill.method else self.folder / "methods" / name
            given = {"base": config.model.path, "model": block["model"]}.get(name)
            exists = given or (place / "model").exists()
            block["identity"] = models.model_identity(given or str(place / "model")) if exists else None
            block["scorer"] = RELEASE
        write_whole(path, json.dumps(evaluation | {"methods": blocks}, indent=1, ensure_ascii=False), errors="replace")


def _old_digest(table: Mapping[int, EncodedRow]) -> str:
    """Returns format 1's hash of the training rows, which left out the teacher's prompts."""
    digest = hashlib.sha256()
    for row in table.values():
        for ids in (row.prompt, row.answer):
            digest.update(np.asarray([len(ids), *ids], np.int32).tobytes())
    return digest.hexdigest()[:16]
