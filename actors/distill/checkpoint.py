"""A checkpoint: what it holds, how it is written and loaded, also by another number of ranks.

```
 checkpoint_TIME/state/...          DeepSpeed's files: what is trained, optimizer, and every rank's shard under ZeRO
                 random-R.pt        random states of rank R
                 part-R.json        what rank R has written, sealed (`actors.distill.storage`), and `TrainingState`
```

The same number of ranks goes on bit for bit. Another number does so to rounding: without ZeRO every rank holds
everything; with it, DeepSpeed's universal checkpoint, made on the fly from the shards, is cut anew.

Who waits for whom: all ranks save and restore together. On restore, the first rank of each node copies the checkpoint
into a folder of its own, checking the seal of every file on the way, and the others of its node wait for it. Nothing is
unpickled that was not sealed. A rank that dies in between takes the group with it.
"""

import contextlib
import logging
import os
import shutil
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import asdict, dataclass, field
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import ray.train
import torch

from actors.distill.checkpoint_uploads import STAGING_PREFIX, CheckpointUploads
from actors.distill.learner_task import LearnerTask
from actors.distill.storage import Storage, locate, read_key
from actors.distill.tensor_files import TensorFiles
from actors.runtime.cluster import here
from actors.runtime.remote import Hung, for_bytes, timeout_of, waited
from raft_ray.compat import old_pickles
from raft_ray.config import Config, Optimizer
from raft_ray.config.resume import changes
from raft_ray.distill.order import RowOrder
from raft_ray.distill.step import random_state, set_random_state
from raft_ray.errors import RaftError, ResumeError
from raft_ray.runs.training_inputs import training_inputs
from raft_ray.storage.files import writing
from raft_ray.storage.hashing import text_hash
from raft_ray.system.timeline import timed

_logger = logging.getLogger(__name__)

TAG = "state"
"""DeepSpeed's checkpoint tag, which names its subfolder in a checkpoint."""


@dataclass(frozen=True)
class TrainingState:
    """A checkpoint's metadata: step, position in the data, loss-weight state, number of ranks and settings.

    DeepSpeed's state and the random states are stored separately.
    """

    step: int
    """Optimizer steps done."""
    balancer: dict[str, float]
    """The running averages that determine λ, and that of `raft_ray.distill.brake`."""
    ranks: int
    zero_stage: int
    order: dict[str, int]
    """The position in the data (`RowOrder.done`), which with the step fixes the next rows. Versions count steps."""
    digest: str
    """`rows_digest` of the training set."""
    settings: dict[str, Any]
    """The settings that affect the trained model, from `training_inputs`."""
    learned: dict[str, Any] = field(default_factory=dict)
    """The state of `raft_ray.distill.learned_rows`."""

    def check_settings(self, config: Config) -> str | None:
        """Compares the settings that affect the model with the checkpoint's, and describes the changes, if any.

        Raises:
            ResumeError: if there are changes and `run.allow_changes` is off.
        """
        changed = "; ".join(changes(self.settings, training_inputs(config), config))
        if not changed:
            return None
        if not config.run.allow_changes:
            raise ResumeError(
                f"{changed}: not what the run's checkpoint of step {self.step} was made with; resume with the old "
                "values, set run.allow_changes=true to go on with the new ones, or start anew with another --run-dir"
            )
        return f"from step {self.step} on with {changed}"

    def check(self, ranks: int, zero_stage: int, order: RowOrder, digest: str) -> None:
        """Checks that training can resume from this checkpoint.

        Raises:
            ResumeError: if these ranks cannot load it fully, the training set differs, or the run ends before its step.
        """
        if self.step > order.steps:
            raise ResumeError(
                f"learner.max_steps: the run's newest checkpoint is of step {self.step}, the run would end after "
                f"{order.steps}; resume with as many steps, or start anew with another --run-dir"
            )
        place = order.done(self.step)
        if digest != self.digest or place | {"position": 0} != self.order | {"position": 0}:
            files = " or ".join(f"{part.stream.name}.jsonl" for part in order.parts[1:])
            also = f" or, in {files}, its prompts are other ones" if files else ""
            raise ResumeError(
                f"data.train: its {order.rows} rows are not the {self.order['rows']} that the run's checkpoint of step "
                f"{self.step} was trained on, in their order and with the same prompts for the teacher{also}; put rows "
                "and keys back, or start anew with another --run-dir"
            )
        if place != self.order:
            raise ResumeError(
                f"learner.epochs: the run's checkpoint of step {self.step} ends with a short batch, after "
                f"{self.order['position']} rows; going on from there would leave out the {place['position']}th row and "
                "others before it; start anew with another --run-dir"
            )
        optimizer = self.settings.get("learner.optimizer", Optimizer.adamw)
        if ranks != self.ranks and zero_stage and optimizer != Optimizer.adamw:
            raise ResumeError(
                f"learner.num_workers={ranks}: the run's checkpoint of step {self.step} holds states of "
                f"learner.optimizer={optimizer}, which DeepSpeed cannot reshard; resume with "
                f"learner.num_workers={self.ranks}"
            )
        if zero_stage != self.zero_stage:
            raise ResumeError(
                f"learner.zero_stage={zero_stage}: the run's checkpoint of step {self.step} was written by "
                f"{self.ranks} ranks at ZeRO stage {self.zero_stage}, now {ranks} would read it at stage "
                f"{zero_stage}; resume with learner.zero_stage={self.zero_stage}"
            )


def check_resumable(
    storage: Storage, key: bytes, config: Config, order: RowOrder, digest: str
) -> tuple[str | None, int]:
    """Cleans up the storage and checks that the newest checkpoint is usable. Runs in the driver before actors start.

    Returns:
        The name and step of the checkpoint to resume from, or `(None, 0)`.

    Raises:
        RaftError: see `Storage.recover` and `TrainingState.check`.
    """
    if not (name := storage.recover(config.learner.keep, key)):
        return None, 0
    state = read_state(storage, name, key)
    state.check_settings(config)
    state.check(config.learner.num_workers, config.learner.zero_stage, order, digest)
    return name, state.step


def newest_kept(
    config: Config, run_dir: Path, step: int | None = None
) -> tuple[Storage, str, bytes, TrainingState] | None:
    """Finds a run's newest complete checkpoint, or the checkpoint of `step`, without changing anything.

    Returns:
        Its storage, name, signing key and training state, or None if there is none.

    Raises:
        RaftError: if checkpoints exist but cannot be read.
    """
    if config.run.storage is not None and not (run_dir / "storage.json").exists():
        return None
    storage = locate(config, run_dir)
    if not storage.has_any():
        return None
    key = read_key(run_dir)
    name = storage.newest(key, step)
    return None if name is None else (storage, name, key, read_state(storage, name, key))


class Checkpoints:
    """Saves and restores checkpoints on one learner rank. All ranks must construct it together.

    Training resumes from the last checkpoint reported to Ray Train, or else from `task.start`.

    Args:
        key: the key that signs the run's checkpoints.

    Raises:
        RaftError: if that checkpoint cannot be loaded fully.
    """

    def __init__(self, task: LearnerTask, key: bytes) -> None:
        context = ray.train.get_context()
        task.storage.check_shared()
        self._task, self._storage, self._key = task, task.storage, key
        self._keep, self._zero_stage = task.plan.learner.keep, task.plan.learner.zero_stage
        self._rank, self._ranks = context.get_world_rank(), context.get_world_size()
        self._node, self._first = context.get_node_rank(), context.get_local_rank() == 0
        # Names the temporary folders of this run on every node, so that those of a killed process can be found.
        self._prefix = f"raft-ray-{text_hash(str(task.storage))[:12]}-"
        reported = ray.train.get_checkpoint()
        self._name = Path(reported.path).name if reported is not None else task.start
        self._state: TrainingState | None = None
        if self._name is not None:
            self._state = read_state(task.storage, self._name, key)
            self._state.check(self._ranks, self._zero_stage, task.order, task.trained.rows)
        self._saved = self._state.step if self._state else 0
        self._uploads = CheckpointUploads(task.storage, key, self._keep, self._prefix)
        self._sweep()

    @property
    def universal(self) -> bool:
        """Whether `restore` must reshard for another number of ranks, which needs DeepSpeed's universal checkpoints."""
        return self._state is not None and self._state.ranks != self._ranks and self._zero_stage > 0

    def save(
        self,
        engine: Any,
        step: int,
        balancer: dict[str, float],
        *,
        in_background: bool = False,
        is_last: bool = False,
        learned: dict[str, Any] | None = None,
    ) -> None:
        """Saves the model, optimizer, random states and loss-weight state (`balancer`) as the checkpoint of `step`.

        All ranks must call it. The checkpoint is registered as complete when rank 0's call returns. Does nothing if
        this step has just been saved.

        Args:
            in_background: return once DeepSpeed has written its files. Rank 0's `finish` awaits the registration.
            is_last: no step follows, so the tensors are written in the background too, beside the model's export.
            learned: the state of the learned rows.
        """
        self.finish()
        if step == self._saved:
            return
        self._saved = step
        folder = self._uploads.new_folder()
        files = TensorFiles()

        def fill() -> None:
            with timed(f"writes the tensors of checkpoint {step}"), _writing(folder):
                files.fill()

        try:
            with timed(f"lays out checkpoint {step}"), _writing(folder):
                torch.save(random_state(), folder / f"random-{self._rank}.pt")
                with patch.object(engine.checkpoint_engine, "save", files.save):
                    engine.save_checkpoint(str(folder), tag=TAG, exclude_frozen_parameters=True)
            if not is_last:
                fill()
        except BaseException:
            shutil.rmtree(folder, ignore_errors=True)
            raise
        place, digest = self._task.order.done(step), self._task.trained.rows
        settings = self._task.settings
        state = TrainingState(step, balancer, self._ranks, self._zero_stage, place, digest, settings, learned or {})
        self._uploads.start(folder, asdict(state), fill if is_last else None)
        if not in_background:
            self.finish()

    def wait(self, timeout: float) -> None:
        """Waits at most `timeout` seconds for the last checkpoint's upload. Raises its error if it has failed."""
        self._uploads.wait(timeout)

    def finish(self) -> None:
        """Waits until the last checkpoint is uploaded. Raises the upload's error, or `Hung`."""
        limit = for_bytes(timeout_of(self._task.plan, "learner"), self._task.checkpoint_bytes)
        if not self._uploads.wait(limit):
            raise Hung(f"learner-{self._rank}: still uploading a checkpoint to {self._storage} after {waited(limit)}")

    def restore(self, engine: Any) -> TrainingState | None:
        """Loads the last checkpoint into the DeepSpeed engine and the random generators. All ranks must call it.

        If the number of ranks has changed, random states are not restored: each belongs to a shard of the rows that no
        longer exists.

        Returns:
            The training state, or None without a checkpoint.

        Raises:
            RaftError: if a file fails verification, or DeepSpeed cannot convert or load it.
        """
        if self._state is None:
            return None
        learner = self._task.plan.learner
        with weights_only(), self._readable() as (folder, shards):
            # Frozen weights are the original model's.
            loaded, _ = engine.load_checkpoint(str(shards), tag=TAG, load_module_strict=False)
            if loaded is None:
                raise RaftError(f"checkpoint {self._storage}/{self._name}: DeepSpeed finds no state in it")
            if self.universal:
                place_steps(engine.optimizer.optimizer)
            # Loading overwrote these settings, which `run.allow_changes` lets the user change.
            engine.optimizer.clip_grad = engine.gradient_clipping()
            for group in engine.optimizer.param_groups:
                group["weight_decay"] = learner.weight_decay
            if self._state.ranks == self._ranks:
                set_random_state(torch.load(folder / f"random-{self._rank}.pt"))
            else:
                _logger.warning("%d ranks go on from %d: random states start anew", self._ranks, self._state.ranks)
        return self._state

    @contextlib.contextmanager
    def _readable(self) -> Iterator[tuple[Path, Path]]:
        """Copies the checkpoint to a temporary folder on this node. All ranks must enter the context.

        Yields the copy's folder and the folder that DeepSpeed should load. They differ if the state had to be converted
        for another number of ranks.
        """
        assert self._name is not None
        with contextlib.ExitStack() as stack:
            mine: tuple[Path, Path] | None = None
            if self._first:
                folder = stack.enter_context(self._folder())
                self._storage.fetch(self._name, self._key, folder)
                shards = folder
                if self.universal:
                    shards = stack.enter_context(self._folder())
                    self._convert(folder / TAG, shards / TAG)
                mine = (folder, shards)
            offers: list[Any] = [None] * self._ranks
            torch.distributed.all_gather_object(offers, (self._node, mine))
            yield next(paths for node, paths in offers if node == self._node and paths)
            # Keep the folders until every rank has read them.
            torch.distributed.barrier()

    def _convert(self, source: Path, target: Path) -> None:
        """Converts the ZeRO shards in `source` to a DeepSpeed universal checkpoint in `target`."""
        from deepspeed.checkpoint import ds_to_universal

        assert self._state is not None
        options = SimpleNamespace(
            input_folder=str(source),
            output_folder=str(target),
            # One process each: forking more from one that runs Ray and torch threads is not safe.
            num_extract_workers=1,
            num_merge_workers=1,
            keep_temp_folder=False,
            strict=True,
            # DeepSpeed writes what only Megatron's models need in place of the state that ours lacks.
            inject_missing_state=True,
        )
        try:
            with contextlib.redirect_stdout(sys.stderr):
                ds_to_universal.main(options)
        except Exception as error:
            raise RaftError(
                f"learner.num_workers={self._ranks}: the checkpoint of step {self._state.step}, written by "
                f"{self._state.ranks} ranks at ZeRO stage {self._state.zero_stage}, cannot be converted "
                f"({type(error).__name__}: {error}); resume with learner.num_workers={self._state.ranks}"
            ) from error

    def _sweep(self) -> None:
        """Deletes the unfinished checkpoint folders that killed learners left on this node and in the storage."""
        if self._first:
            for rest in Path(tempfile.gettempdir()).glob(f"{self._prefix}*"):
                if rest.stat().st_uid == os.getuid():  # not another user's, whose run may go on
                    shutil.rmtree(rest)
        if self._rank == 0:
            self._uploads.sweep()
            self._storage.register(self._name, self._keep)
        # No rank makes a new folder before the old ones are gone.
        torch.distributed.barrier()

    @contextlib.contextmanager
    def _folder(self) -> Iterator[Path]:
        with tempfile.TemporaryDirectory(prefix=self._prefix) as folder:
            yield Path(folder)


def read_state(storage: Storage, name: str, key: bytes) -> TrainingState:
    """Returns a checkpoint's training state. Raises `RaftError` if it cannot be read."""
    try:
        return TrainingState(**storage.state(name, key))
    except TypeError as error:
        raise RaftError(
            f"checkpoint {storage}/{name}: written by another version of raft-ray; go on with that, or start a new run "
            "with --run-dir"
        ) from error


@contextlib.contextmanager
def _writing(folder: Path) -> Iterator[None]:
    """Turns failed writes in the block into a `RaftError`, including those of `torch.save`.

    They are recognised by their message, since torch also raises RuntimeError when a rank dies in a collective.
    """
    is_staged = folder.name.startswith(STAGING_PREFIX)
    with writing(f"{folder} on {here()}{'' if is_staged else ' (in TMPDIR)'}"):
        try:
            yield
        except RuntimeError as error:
            if not any(sign in str(error) for sign in ("PytorchStreamWriter", "inline_container.cc", "iostream error")):
                raise
            raise OSError(f"torch could not write it all: {str(error).splitlines()[0]}") from error


@contextlib.contextmanager
def weights_only() -> Iterator[None]:
    """Restricts `torch.load` in the block to tensors and DeepSpeed's settings. DeepSpeed would unpickle anything."""
    from deepspeed.runtime.fp16.loss_scaler import DynamicLossScaler, LossScaler
    from deepspeed.runtime.zero.config import ZeroStageEnum
    from deepspeed.utils.tensor_fragment import fragment_address

    own: list[Any] = [
        DynamicLossScaler,
        LossScaler,
        ZeroStageEnum,
        fragment_address,
        old_pickles.stage_reader(ZeroStageEnum),
    ]
    forced = {"TORCH_FORCE_WEIGHTS_ONLY_LOAD": "1", "TORCH_FORCE_NO_WEIGHTS_ONLY_LOAD": "0"}
    with patch.dict(os.environ, forced), torch.serialization.safe_globals(own):
        yield


def place_steps(optimizer: torch.optim.Optimizer) -> None:
    """Copies each parameter's step counter to its device, where fused AdamW on a GPU reads it.

    After loading a universal checkpoint, all parameters share one counter in host memory.
    """
    for parameter, state in optimizer.state.items():
        state["step"] = state["step"].to(parameter.device, copy=True)
