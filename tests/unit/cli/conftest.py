"""Files for the commands, good and bad."""

import json
import shutil
from contextlib import chdir
from pathlib import Path

import pytest

GOOD = {"prompt": "What is the symbol of iron?", "answer": "Fe"}


@pytest.fixture
def files(made_files: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Data, configs and model folders, good and bad, in the current folder, which the tests of a module share."""
    monkeypatch.chdir(made_files)
    return made_files


@pytest.fixture(scope="module")
def made_files(tmp_path_factory: pytest.TempPathFactory, tiny_model: Path) -> Path:
    folder = tmp_path_factory.mktemp("files")
    with chdir(folder):
        make_files(tiny_model)
    return folder


def make_files(tiny_model: Path) -> None:
    write_rows("good.jsonl", [GOOD] * 4)
    write_rows("empty.jsonl", [])
    write_rows("long.jsonl", [GOOD, {"prompt": "iron " * 3000, "answer": "Fe"}])
    Path("broken.jsonl").write_text(json.dumps(GOOD) + "\n{not json\n")
    Path("rows.csv").write_text("prompt,answer\na,b,c\n")
    Path("syntax.yaml").write_text("learner:\n  lr: [1\n")
    Path("tab.yaml").write_text("learner:\n\tlr: 1\n")
    Path("dotted.yaml").write_text("extends: smoke\nlearner.lr: 1\n")
    Path("list.yaml").write_text("- a\n")
    Path("unknown.yaml").write_text("extends: smoke\nlearner:\n  learning_rate: 1\n")
    model = "{base_url: http://localhost, model: m, api_key_env: NO_SUCH_KEY}"
    Path("judged.yaml").write_text(f"extends: smoke\nrefine: {{models: {{big: {model}}}}}\neval: {{judges: [big]}}\n")
    Path("judged_here.yaml").write_text(
        "extends: smoke\nrefine: {models: {near: {path: ./none}}}\neval: {judges: [near]}\n"
    )
    Path("orphan.yaml").write_text("extends: smok\n")
    Path("number.yaml").write_text("extends: smoke\nrun:\n  dir: 2026_12_20\n")
    Path("twice.yaml").write_text("learner:\n  lr: 1\n  lr: 2\n")
    Path("used").mkdir()
    Path("used/notes.txt").write_text("mine")
    Path("empty_folder").mkdir()
    Path("compared/methods/sft/seed0").mkdir(parents=True)
    for run in ("compared", "compared/methods/sft/seed0"):
        Path(run, "config.yaml").write_text("extends: smoke\n")
    for name, broken in {
        "no_template": without_template,
        "pickled": pickled,
        "torn": torn,
    }.items():
        shutil.copytree(tiny_model, name)
        broken(Path(name))
    for name, changed in {
        "other_vocabulary": {"vocab_size": 600},
        "short_context": {"seq_length": 128},
    }.items():
        shutil.copytree(tiny_model, name)
        config = json.loads(Path(name, "config.json").read_text())
        Path(name, "config.json").write_text(json.dumps(config | changed))


def write_rows(name: str, rows: list[dict[str, str]]) -> None:
    Path(name).write_text("".join(json.dumps(row) + "\n" for row in rows))


def without_template(folder: Path) -> None:
    (folder / "chat_template.jinja").unlink(missing_ok=True)
    settings_file = folder / "tokenizer_config.json"
    kept = json.loads(settings_file.read_text())
    kept.pop("chat_template", None)
    settings_file.write_text(json.dumps(kept))


def torn(folder: Path) -> None:
    (folder / "model.safetensors").write_bytes(b"\0" * 100)


def pickled(folder: Path) -> None:
    for file in folder.glob("*.safetensors"):
        file.rename(folder / "pytorch_model.bin")
