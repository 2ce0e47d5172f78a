"""Converts a run's model to a GGUF file with llama.cpp's own converter, and writes Ollama's `Modelfile` beside it."""

import json
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from raft_ray import models
from raft_ray.api.trained_runs import TrainedRun
from raft_ray.config import Dtype
from raft_ray.errors import ConfigError, ModelError
from raft_ray.models.template_defaults import with_default_system, with_fixed_thinking
from raft_ray.serving.modelfile import modelfile
from raft_ray.storage.files import write_whole, writing
from raft_ray.storage.json_files import read_json

CONVERTER = "convert_hf_to_gguf.py"
INSTALL = "conda create -n llama -c conda-forge llama.cpp=8646"
"""Later builds on conda-forge lack the converter, and Ollama crashes in an environment that has llama.cpp."""
MODEL_FILE = "model.gguf"
TEMPLATE, TOKENIZER_CONFIG = "chat_template.jinja", "tokenizer_config.json"
_PRECISIONS = {Dtype.float32: "f32", Dtype.bfloat16: "bf16", Dtype.float16: "f16"}


def export_gguf(run: TrainedRun, system: str | None, out: Path) -> Path:
    """Writes the GGUF file in the run's precision and its `Modelfile`, and returns the path of the latter.

    Args:
        system: the system prompt of each chat that brings none.
        out: a new folder for both. If it ends with `.gguf`, it is the file, and `NAME.Modelfile` lies beside it.

    Raises:
        ConfigError: if a file exists already, or the converter is not installed.
        ModelError: if the converter or Ollama cannot use the model.
    """
    is_file = out.suffix.lower() == ".gguf"
    weights, described = (out, out.with_suffix(".Modelfile")) if is_file else (out / MODEL_FILE, out / "Modelfile")
    if taken := next(filter(os.path.lexists, (weights, described)), None):
        raise ConfigError(f"{taken}: exists already; name a new place for the export")
    converter = shutil.which(CONVERTER, os.R_OK)
    if converter is None:
        raise ConfigError(
            f"llama.cpp's {CONVERTER} is not on the PATH; add a checkout of llama.cpp to the end of the PATH, "
            f"or the folder bin of `{INSTALL}`"
        )
    text = modelfile(run, system, weights.name)
    with writing(weights):
        weights.parent.mkdir(parents=True, exist_ok=True)
        with (
            tempfile.TemporaryDirectory(prefix=f"{weights.name}.", dir=weights.parent) as partial,
            tempfile.TemporaryDirectory() as links,  # The export's file system may have no links.
        ):
            _convert(converter, run, _with_settings(run, system, Path(links, "model")), Path(partial, MODEL_FILE))
            write_whole(described, text)
            Path(partial, MODEL_FILE).rename(weights)
    return described


def _with_settings(run: TrainedRun, system: str | None, folder: Path) -> Path:
    """Returns `folder` with links to the model's files, and a chat template that has the run's settings built in.

    llama.cpp renders the template of the GGUF file, and so does Ollama from 0.30 on if that has tools or thinking.
    """
    config = run.config.model
    tokenizer = models.load_tokenizer(str(run.model), config, date=config.date)
    template = with_fixed_thinking(str(tokenizer.get_chat_template()), config.thinking)
    folder.mkdir()
    (folder / TEMPLATE).write_text(with_default_system(template, system) if system else template, encoding="utf-8")
    said = read_json(run.model / TOKENIZER_CONFIG)
    said.pop("chat_template", None)  # The converter would prefer it.
    (folder / TOKENIZER_CONFIG).write_text(json.dumps(said))
    for path in run.model.iterdir():
        if not (folder / path.name).exists():
            (folder / path.name).symlink_to(path.absolute())
    return folder


def _convert(converter: str, run: TrainedRun, folder: Path, file: Path) -> None:
    command = [sys.executable, converter, str(folder), "--outfile", str(file.absolute())]
    command += ["--outtype", _PRECISIONS[run.config.model.dtype], "--model-name", run.folder.name]
    done = subprocess.run(
        command, stdin=subprocess.DEVNULL, capture_output=True, text=True, errors="replace", check=False
    )
    if done.returncode:
        said = done.stderr.strip().rpartition("\n")[2] or f"exit code {done.returncode}"
        raise ModelError(f"{run.model}: {CONVERTER} failed ({said}); try a newer checkout of llama.cpp")
