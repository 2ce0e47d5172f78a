"""Writes the model card, `README.md`, of an exported model or adapter.

A card is published, so it names no local path and quotes no row.
"""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import yaml

from raft_ray import __version__
from raft_ray.config import Config
from raft_ray.config.references import shown
from raft_ray.config.streams import training_label
from raft_ray.evaluate.measures import Shown, explanations, measures_in
from raft_ray.report.changed_facts import EXPLANATIONS
from raft_ray.report.inputs import at
from raft_ray.report.learned import describe_questions
from raft_ray.report.words import ABSENT, format_result
from raft_ray.runs.measured_rate import read_rate
from raft_ray.runs.trained import read_trained
from raft_ray.storage.files import write_whole
from raft_ray.system.hub import COMMIT

CARD = "README.md"
TEMPLATE = "chat_template.jinja"


def write_card(config: Config, folder: Path) -> None:
    """Writes the card of the model or adapter in `folder`, unless the folder is missing or has one."""
    if folder.is_dir() and not (folder / CARD).exists():
        write_whole(folder / CARD, _card(config, folder))


def add_card_scores(config: Config, run_dir: Path, base: dict[str, Any] | None, tuned: dict[str, Any] | None) -> None:
    """Appends the base and the tuned model's scores to the model cards in a run's `model/` and `adapter/`.

    A card that was edited, or already has scores, stays as it is.
    """
    if not (base and tuned):
        return
    for folder in (run_dir / "model", run_dir / "adapter"):
        if (folder / CARD).is_file() and (folder / CARD).read_bytes() == (card := _card(config, folder)).encode():
            write_whole(folder / CARD, "\n".join([card, *_scores(base, tuned), ""]))


def _card(config: Config, folder: Path) -> str:
    is_adapter = (folder / "adapter_config.json").exists()
    # An adapter fits only the model that it was trained on.
    first_base = config.eval.base if config.run.earlier and not is_adapter else None
    base = _hub_name(first_base or config.model.path)
    method = training_label(shown(config.distill))
    metadata = {
        "library_name": "peft" if is_adapter else "transformers",
        "pipeline_tag": "text-generation",
        "base_model": base,
        "datasets": list(filter(None, map(_hub_name, config.data.sources))),
        "tags": ["raft-ray", config.distill.method.value],
    }
    trained = read_trained(folder)
    version = trained.version if trained else __version__
    training = {
        "Steps": trained and trained.kept_step,
        "Rows per step": config.learner.global_batch_size,
        "Rehearsal prompts per step": config.distill.rehearsal.rows,
        "Learning rate": f"{read_rate(folder.parent) or config.learner.lr:g} ({config.learner.schedule})",
        "LoRA rank": config.learner.lora.rank,
        "Precision": config.model.dtype,
    }
    origin = f"[{base}](https://huggingface.co/{base})" if base else "a local model"
    lines = [
        f"---\n{yaml.safe_dump({key: value for key, value in metadata.items() if value})}---\n",
        f"# {base.partition('/')[2] if base else 'A model'} fine-tuned with {method}\n",
        f"This {'LoRA adapter' if is_adapter else 'model'} was trained from {origin} with raft-ray {version},",
        "an implementation of [RAFT](https://arxiv.org/abs/2606.00147). The base model's licence applies.\n",
        "## Training\n",
        "| Setting | Value |\n|---|---|",
        *(f"| {name} | {value} |" for name, value in training.items() if value),
    ]
    if is_adapter and (folder / TEMPLATE).exists():
        lines += [
            "\n## Serving\n",
            f"The adapter was trained with the chat template in `{TEMPLATE}`, which may differ from the base model's.",
            "Load the tokenizer from this folder, or give the template to vLLM:\n",
            f"```\nvllm serve {base or 'BASE'} --enable-lora --lora-modules mine=. --chat-template {TEMPLATE}\n```",
        ]
    return "\n".join(lines) + "\n"


def _scores(base: dict[str, Any], tuned: dict[str, Any]) -> Iterator[str]:
    yield "## Evaluation\n"
    yield "| Measure | Prompts | Base model | This model |\n|---|---:|---:|---:|"
    for measure in measures_in(Shown.CARD, [tuned]):
        values = [measure.value(base), measure.value(tuned)]
        if None not in values:
            prompts = measure.part(tuned).get(measure.count, ABSENT)
            cells = " | ".join(format_result(measure, block) for block in (base, tuned))
            yield f"| {measure.title} | {prompts} | {cells} |"
    for note in filter(None, [describe_questions(tuned), *explanations([tuned])]):
        yield f"\n{note}"
    for kind, explanation in EXPLANATIONS.items():
        if at(base, f"facts.{kind}") and at(tuned, f"facts.{kind}"):
            yield f"\n{explanation}"


def _hub_name(source: str) -> str | None:
    """Returns the repository of a source that the run has pinned to a commit of the hub."""
    name, pins = COMMIT.subn("", shown(source))
    return name if pins and re.fullmatch(r"\w[\w.-]*/[\w.-]+", name) else None
