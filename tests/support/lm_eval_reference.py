"""lm-eval's own run of a model on IFEval's prompts in a local file, as JSON on the last line of stdout.

    python tests/support/lm_eval_reference.py MODEL PROMPTS.jsonl MAX_NEW_TOKENS

Everything is lm-eval's: the task's template is read from its package, and its HFLM and evaluator run it.
"""

import json
import sys
from pathlib import Path
from typing import Any

import yaml


def main(model: str, prompts: str, max_new_tokens: str) -> None:
    print(json.dumps(ifeval(model, prompts, int(max_new_tokens))))


def ifeval(model: str, prompts: str, max_new_tokens: int) -> dict[str, Any]:
    # For the sentence splitter's data, which lm-eval would download.
    from raft_ray.evaluate.ifeval import verifiers

    utils = verifiers()

    class Loader(yaml.SafeLoader):
        """With lm-eval's tag for functions."""

    Loader.add_constructor("!function", lambda _, node: getattr(utils, node.value.split(".")[1]))
    # Its own file, read with a loader that makes plain data and these functions of it.
    config = yaml.load((_tasks() / "ifeval" / "ifeval.yaml").read_text(), Loader)
    config["dataset_kwargs"] = {"data_files": {"train": prompts}}
    config["generation_kwargs"]["max_gen_toks"] = max_new_tokens
    results, samples = _run(model, config, apply_chat_template=True)
    return {
        **{name.removesuffix(",none"): value for name, value in results.items() if name.endswith("_acc,none")},
        "contexts": [sample["arguments"][0][0] for sample in samples],
        "responses": [sample["filtered_resps"][0] for sample in samples],
        "correct": [bool(sample["prompt_level_strict_acc"]) for sample in samples],
    }


def _tasks() -> Path:
    from lm_eval import evaluator

    return Path(evaluator.__file__).parent / "tasks"


def _run(model: str, config: dict[str, Any], **options: Any) -> tuple[dict[str, Any], list[dict[str, Any]]]:
    """Results and samples of a task over local JSON files."""
    import torch
    from lm_eval import evaluator
    from lm_eval.api.task import ConfigurableTask
    from lm_eval.models.huggingface import HFLM

    name = config["task"]
    task = ConfigurableTask(config={**config, "dataset_path": "json", "dataset_name": None})
    lm = HFLM(pretrained=model, dtype=torch.float32, batch_size=16, device="cpu")
    result = evaluator.evaluate(lm=lm, task_dict={name: task}, bootstrap_iters=0, **options)
    return result["results"][name], sorted(result["samples"][name], key=lambda sample: sample["doc_id"])


if __name__ == "__main__":
    main(*sys.argv[1:])
