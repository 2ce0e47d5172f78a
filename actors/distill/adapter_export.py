"""Exports a run's LoRA adapter, either as a folder that peft and vLLM load or merged into its base model.

A finished run has already written its adapter. For an unfinished run or an earlier step, the A and B matrices are read
from a checkpoint, without loading the base weights.
"""

import contextlib
import sys
import tempfile
from collections.abc import Mapping
from pathlib import Path

import torch
from torch import Tensor

from actors.distill.checkpoint import TAG, TrainingState, newest_kept, weights_only
from actors.distill.model_export import adapter_folder_of, settle_config, write_chat, write_tokenizer
from raft_ray import models
from raft_ray.config import Config
from raft_ray.config.settings import flatten
from raft_ray.errors import ConfigError
from raft_ray.evaluate.drift import weight_distance
from raft_ray.models.adapters import adapter_files
from raft_ray.models.damped_adapter import as_plain_adapter, read_bases, set_bases
from raft_ray.models.locations import check_links, copy_files, tokenizer_files, whole_path
from raft_ray.planning.memory import student
from raft_ray.report.model_card import write_card
from raft_ray.runs.trained import read_trained
from raft_ray.runs.training_inputs import check_same_base
from raft_ray.storage.files import writing
from raft_ray.storage.hashing import hashed

_STUDENT = "model."
"""The prefix that `Student` adds to its model's parameter names."""


def export_adapter(config: Config, out: Path, *, merged: bool, step: int | None) -> str:
    """Exports a run's adapter to the new folder `out`, and returns a description such as "adapter of step 3".

    Args:
        config: the config of the run in `run.dir`.
        merged: write the merged model, in its base's precision, instead of the adapter alone.
        step: the checkpoint to export; by default the finished model, or else the newest checkpoint.

    Raises:
        ConfigError: if the run has no adapter or no such checkpoint.
        RaftError: if the checkpoint is damaged.
    """
    run = Path(config.run.dir).absolute()  # Ray requires an absolute storage path.
    if not config.learner.lora.rank:
        raise ConfigError(f"{run}: has no adapter (learner.lora.rank=0); its whole model is {run / 'model'}")
    if out.exists():
        raise ConfigError(f"{out}: exists already; name a new folder for the export")
    source = models.settled(models.source(config.model))
    finished = adapter_folder_of(run / "model")
    if step is None and finished.is_dir():
        check_links(finished.iterdir())
        files = {path.name: path.read_bytes() for path in finished.iterdir() if path.is_file()}
        kept = read_trained(finished) or read_trained(run / "model")
        said, decided = "the finished model", kept.settings if kept else {}
    else:
        files, state = _from_checkpoint(config, run, source, step)
        said, decided = f"step {state.step}", hashed(state.settings)
    for key, value in hashed(flatten(config)).items():
        if key.startswith("learner.lora.") and decided.get(key, value) != value:
            raise ConfigError(f"{key}: the adapter of {said} was trained with another value; export it with that")
    if merged:
        check_same_base(decided, config, run, "export the adapter alone")
    with writing(out):
        out.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(prefix=f"{out.name}.", dir=out.parent) as partial:
            folder = Path(partial) / "adapter"
            folder.mkdir()
            for name, content in files.items():
                (folder / name).write_bytes(content)
            if (run / "model").is_dir():  # The base need not be there any more.
                copy_files(tokenizer_files(run / "model"), folder)
            elif not tokenizer_files(folder):
                write_tokenizer(source, config.model, folder)
            if not merged:
                write_card(config, folder)
                folder.rename(out)
                return f"adapter of {said}"
            base, model = models.weights_folder(models.split(source)[0], config.model), Path(partial) / "model"
            models.write_merged(base, str(folder), config.model, model)
            settle_config(model, base, config.model)
            write_chat(source, config.model, model)
            if any(Path(base).glob("*.safetensors")):  # Pickles are not read tensor by tensor.
                said += f", weight distance from its base {weight_distance(base, str(model))['total']:.3g}"
            write_card(config, model)
            model.rename(out)
    return f"merged model of {said}"


def _from_checkpoint(
    config: Config, run: Path, source: str, step: int | None
) -> tuple[dict[str, bytes], TrainingState]:
    """Reads a checkpoint, and returns its adapter's files by name and its training state."""
    if (found := newest_kept(config, run, step)) is None:
        what = "no checkpoint" if step is None else f"no checkpoint of step {step}"
        raise ConfigError(f"{run}: {what} there; learner.checkpoint_every and learner.keep say which are kept")
    storage, name, key, state = found
    with tempfile.TemporaryDirectory() as folder:
        storage.fetch(name, key, Path(folder))
        tensors = _trained(Path(folder), state.zero_stage)
        model = student(config.plan, source, settles=False)
        trained = [name for name, parameter in model.named_parameters() if parameter.requires_grad]
        dtype = next(model.parameters()).dtype
        base = whole_path(models.resolve(models.split(source)[0], config.model))
        if config.distill.damping.rank:
            set_bases(model, read_bases(run))
        plain = dict(as_plain_adapter(model, name, tensors[_STUDENT + name].to(dtype)) for name in trained)
        return adapter_files(model, plain, base), state


def _trained(folder: Path, zero_stage: int) -> Mapping[str, Tensor]:
    """Loads the trainable tensors of an already verified checkpoint, keyed by their names in `Student`."""
    with weights_only(), contextlib.redirect_stdout(sys.stderr):
        if zero_stage < 3:
            whole: Mapping[str, Tensor] = torch.load(folder / TAG / "mp_rank_00_model_states.pt", "cpu")["module"]
            return whole
        from deepspeed.utils.zero_to_fp32 import get_fp32_state_dict_from_zero_checkpoint

        shards: Mapping[str, Tensor] = get_fp32_state_dict_from_zero_checkpoint(str(folder), TAG, True)
        return shards
