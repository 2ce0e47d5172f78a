"""Keys for small runs with rehearsal."""

import json
from pathlib import Path

OWN = ["distill.rehearsal.rows=2", "distill.rehearsal.count=5", "distill.rehearsal.max_new_tokens=12"]


def watching(folder: Path) -> list[str]:
    """Keys for a small evaluation at every step."""
    questions = folder / "validation.jsonl"
    questions.write_text('{"prompt": "What do cows give?", "answer": "Milk"}\n')
    keys = ["eval.every=1", "eval.validation_ifeval_rows=0", f"eval.validation={questions}"]
    return [*keys, "eval.general_rows=3", "eval.general_max_new_tokens=12", "eval.domain_max_new_tokens=8"]


def given(folder: Path) -> str:
    """The key that names a file of seven prompts."""
    path = folder / "prompts.jsonl"
    path.write_text("".join(json.dumps({"prompt": f"Tell me {n} things about rain."}) + "\n" for n in range(2, 9)))
    return f"distill.rehearsal.prompts={path}"


def rehearsal_prompts(config, chat, context, run_dir):
    """Has a training's rehearsal prompts written into `run_dir`, and returns them with the line that is printed."""
    from actors.synthesis.written_texts import provide_texts, writing_models
    from raft_ray.data import RowTable
    from raft_ray.storage.json_files import read_lines
    from raft_ray.synthesis.interface import Synthesis
    from raft_ray.synthesis.rehearsal_writer import REHEARSAL

    with writing_models(config, run_dir) as model:
        summary = provide_texts(REHEARSAL, Synthesis(config, chat, context, RowTable(), model), run_dir, run_dir)
    return [line["messages"] for _, line in read_lines(run_dir / REHEARSAL.file)], summary
