"""Benchmarks run: the simulated pipeline, whose waiting actors answer as the real ones do, and other trainers."""

import json
import os
import subprocess
import sys
import tarfile
from pathlib import Path

import numpy as np
import pytest
from interrupting import SERVER
from safetensors.torch import load_file

from benchmarks import intervals, sequence
from benchmarks.domains import _read, aims, averages, chart
from raft_ray import models
from raft_ray.compare.plan import check_given, main_row
from raft_ray.config import settings
from raft_ray.report.words import method_label

ROOT = Path(__file__).parents[2]


@pytest.fixture(scope="module")
def stored(tmp_path_factory):
    """A folder with `compare.json` files that earlier releases wrote."""
    folder = tmp_path_factory.mktemp("comparisons")
    with tarfile.open(ROOT / "tests" / "released" / "comparisons.tar.xz") as archive:
        archive.extractall(folder)
    return folder


def _environment() -> dict[str, str]:
    modules = os.pathsep.join([str(ROOT), os.environ["PYTHONPATH"]])
    return {key: value for key, value in os.environ.items() if key != "RAY_ADDRESS"} | {"PYTHONPATH": modules}


def test_the_simulation_of_many_rollout_actors_runs(forks: None, tmp_path: Path) -> None:
    arguments = ["scaling", "--rollouts", "3", "--row-seconds", "0.01", "--steps", "4", "--out", str(tmp_path)]
    command = [sys.executable, str(SERVER), "benchmarks.simulate", *arguments]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=300, env=_environment())
    assert done.returncode == 0, done.stderr
    (point,) = json.loads((tmp_path / "benchmark-scaling.json").read_text())["points"]
    assert point["rollouts"] == 3
    assert point["rows_per_second"] > 0
    assert point["of_ideal"] > 0


def test_the_benchmark_of_a_gpu_runs_on_a_tiny_shape_without_ray(tmp_path: Path) -> None:
    code = "import sys, runpy; sys.argv = sys.argv[1:]; runpy.run_path(sys.argv[0], run_name='__main__'); "
    code += "assert not {'ray', 'vllm', 'deepspeed'} & set(sys.modules)"
    command = [sys.executable, "-c", code, str(ROOT / "benchmarks" / "gpu.py"), "--tiny", "--out", str(tmp_path)]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=300, env=_environment())
    assert done.returncode == 0, done.stderr
    found = json.loads((tmp_path / "benchmark-gpu.json").read_text())
    assert found["losses"]["float32"]["kl"] <= 1e-5
    assert found["full"]["trained"] == found["full"]["parameters"] > found["lora"]["trained"] > 0
    assert found["lora"]["planned_bytes"] < found["full"]["planned_bytes"]
    speeds = [found["full"]["tokens_per_second"], found["lora"]["tokens_per_second"], *found["teacher"].values()]
    assert min(speeds) > 0
    assert found["weights"]["bytes"] == 2 * found["full"]["parameters"]
    left_out = {name: said for name, said in [*found.items(), *found["engines"].items()] if isinstance(said, str)}
    assert all("learner.num_gpus=0" in left_out[name] for name in ("full_paged", "lora_liger", "paged", "liger"))
    assert found["engines"]["offload"] == found["engines"]["adamw"] == 0 < found["engines"]["adamw_8bit"] < 0.3


def test_the_benchmark_of_a_gpus_step_compares_our_gradient_with_that_of_float32_transformers(tmp_path):
    command = [sys.executable, str(ROOT / "benchmarks" / "gpu_step.py"), "--tiny", "--out", str(tmp_path)]
    done = subprocess.run(
        [*command, "paper", "facts", "teacher"],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        timeout=500,
        env=_environment() | {"OMP_NUM_THREADS": "1"},
    )
    assert done.returncode == 0, done.stderr
    cases = json.loads((tmp_path / "gpu-step.json").read_text())["cases"]
    assert all(side["seconds"] > 0 for sides in cases.values() for side in sides.values())
    for name in ("paper", "facts"):
        assert 0 < cases[name]["ours"]["gradient_error"] < 1.5 * cases[name]["plain"]["gradient_error"] < 0.03


def test_trls_own_trainer_trains_on_the_same_rows(tmp_path: Path) -> None:
    rows = [
        {"prompt": "How many legs has a spider?", "answer": "Eight."},
        {"messages": [{"role": "user", "content": "And a cat?"}, {"role": "assistant", "content": "Four."}]},
    ]
    file, out = tmp_path / "rows.jsonl", tmp_path / "model"
    file.write_text("".join(json.dumps(row) + "\n" for row in rows))
    script = str(ROOT / "benchmarks" / "peers" / "trl_sdft.py")
    arguments = [str(file), "random:tiny", str(out), "--steps", "2", "--batch", "2", "--max-new-tokens", "4"]
    arguments += ["--template", str(ROOT / "configs" / "prompts" / "teacher.txt"), "--lr", "1e-2"]
    done = subprocess.run(
        [sys.executable, script, *arguments], capture_output=True, text=True, timeout=600, env=_environment()
    )
    assert done.returncode == 0, done.stderr
    # What came of it is compared with the model that it came of.
    config = settings.load("raft", [f"data.train={file}", "model.path=random:tiny"])
    config.compare.models = {"trl": [str(out)]}
    check_given(config, models.resolve("random:tiny"))
    before, after = (load_file(Path(folder) / "model.safetensors") for folder in (models.resolve("random:tiny"), out))
    assert any((before[name] != after[name]).any() for name in before)


def test_comparisons_are_joined_by_the_names_of_their_folders_whatever_rows_they_have(
    stored: Path, tmp_path: Path
) -> None:
    files = [tmp_path / name / "compare.json" for name in ("front", "baselines")]
    for file in files:
        file.parent.mkdir()
        file.write_bytes((stored / f"{file.parent.name}.json").read_bytes())
    command = [sys.executable, ROOT / "benchmarks/domains.py", *files, "--chart", tmp_path / "front.png"]
    command += ["--series", "budget_02,budget_05"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=True)
    assert "| SFT | 83.1% |" in done.stdout  # Of 86.25% and 80%.
    assert "baselines lacks RAFT or SFT" in done.stdout
    assert "- not averaged, since a domain lacks them: asft, " in done.stdout
    assert (tmp_path / "front.png").stat().st_size > 10_000


@pytest.mark.parametrize(
    "runs", ["plain-web.json,plain-bank.json", "front.json,baselines.json", "tuned.json,tuned.json"]
)
def test_comparisons_of_other_questions_or_models_or_with_a_grid_are_not_joined(stored: Path, runs: str) -> None:
    with pytest.raises(SystemExit, match="cannot be joined"):
        _read([stored / name for name in runs.split(",")])


def test_comparisons_in_different_precisions_are_not_joined(stored: Path, tmp_path: Path) -> None:
    comparison = _read([stored / "front.json"])
    for dtype in ("float32", "bfloat16"):
        comparison["facts"]["precision"] = dtype
        (tmp_path / dtype).write_text(json.dumps(comparison))
    assert _read([tmp_path / "float32"] * 2)
    with pytest.raises(SystemExit, match="cannot be joined"):
        _read([tmp_path / "float32", tmp_path / "bfloat16"])
    unsaid = [stored / "front.json", tmp_path / "bfloat16"]
    assert _read(unsaid)
    comparison["methods"]["base"]["words"]["mean"] += 1
    unsaid[1].write_text(json.dumps(comparison))
    with pytest.raises(SystemExit, match="cannot be joined"):
        _read(unsaid)


@pytest.mark.parametrize("lacks", ["domain", "ifeval"])
def test_a_comparison_without_domain_questions_or_an_instruction_followed_is_drawn(
    stored: Path, tmp_path: Path, lacks: str
) -> None:
    comparison = json.loads((stored / "front.json").read_text())
    for result in comparison["methods"].values():
        result["scores"][lacks] = None if lacks == "domain" else {"mean": 0.0}
    chart({"front": comparison}, tmp_path / "front.png")
    assert (tmp_path / "front.png").exists()


def test_every_stored_comparison_can_be_averaged(stored: Path) -> None:
    """Among them those without SFT, RAFT or IFEval."""
    contents = {file.stem: json.loads(file.read_text()) for file in stored.glob("*.json")}
    comparisons = {name: content for name, content in contents.items() if {"methods", "chosen"} <= set(content)}
    assert {"lora", "reference-dropout", "baselines"} <= comparisons.keys()
    for name, comparison in comparisons.items():
        assert [row[0] for row in averages({name: comparison})] == [*map(method_label, comparison["methods"])]
        assert aims({name: comparison})[0].startswith(name)


def test_a_second_domain_starts_from_the_first_model_alone_and_what_is_there_is_resumed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "sft/first/model").mkdir(parents=True)
    commands: list[tuple[str, ...]] = []
    monkeypatch.setattr(sequence, "raft_ray", lambda *words: commands.append(words))
    domains = ["--first", "domain:chemistry", "--second", "domain:geography"]
    monkeypatch.setattr(sys, "argv", ["sequence", "demo", *domains, "--out", str(tmp_path), "model.adapter=tuned"])
    sequence.main()
    assert ["--resume" in words for words in commands] == [True] + [False] * 7
    first, second, *_, compared = (settings.load("demo", [w for w in words if "=" in w]) for words in commands)
    assert first.model.adapter == compared.model.adapter == "tuned"
    assert (second.model.path, second.model.adapter) == (str(tmp_path / "sft/first/model"), None)
    assert main_row(compared) == "rehearsal_second"


def test_the_chart_of_intervals_has_each_seed_once_at_its_files_values(stored: Path) -> None:
    files = [str(stored / f"{name}.json") for name in ("front-load-bank-seed1", "plain-bank", "spaced-bank")]
    figure = intervals.chart({"bank": intervals.read_trainings(files)}, {"sft": "SFT"})
    scores = [json.loads(Path(file).read_text())["methods"]["sft"]["scores"]["domain"] for file in files[1::-1]]
    drawn = [np.asarray(line.get_xdata()).tolist() for line in figure.axes[0].lines]
    assert drawn == [values for one in scores for values in ([one["mean"]], [one["low"], one["high"]])]
    with pytest.raises(SystemExit, match="is not of one seed"):
        intervals.read_trainings([str(stored / "front-seeds.json")])
