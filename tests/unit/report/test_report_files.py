"""What a report refuses: files that cannot be understood, named with their line, and folders without a run."""

import json
import re
import shutil
import tracemalloc
from pathlib import Path
from typing import Any

import pytest
from report_fixture import edit_evaluation, report

from raft_ray.config import settings
from raft_ray.errors import RaftError
from raft_ray.report import write_report
from raft_ray.report.inputs import Trace, read_run, read_trace
from raft_ray.report.page import facts
from raft_ray.runs.trained import Trained


def turn(one: dict[str, Any]) -> dict[str, Any]:
    """A method with an open answer of one turn."""
    return {"open_answers": [{"score": 0.5, "turns": [one]}]}


def opinion(said: dict[str, Any]) -> dict[str, Any]:
    """A method with an open answer of which one judge says this."""
    return turn({"prompt": "p", "judges": {"strong": said}})


@pytest.mark.parametrize(
    ("name", "content", "message"),
    [
        ("metrics.jsonl", '{"step": 0}\n{"step": 1, "loss"\n', r"metrics\.jsonl line 2: not JSON"),
        ("metrics.jsonl", '{"step": 0, "kl_loss": "low"}\n', r"metrics\.jsonl line 1: `kl_loss` must be a number"),
        ("metrics.jsonl", '{"loss": 1.0}\n', r"metrics\.jsonl line 1: `step` must be a whole number"),
        ("metrics.jsonl", "[]\n", r"metrics\.jsonl line 1: not a JSON object"),
        ("metrics.jsonl", '{"step": 0, "seconds": 3}\n', r"metrics\.jsonl line 1: `seconds` must be an object"),
        ("methods/sft/metrics.jsonl", "x\n", r"methods/sft/metrics\.jsonl line 1: not JSON"),
        ("trace.jsonl", '{"epoch": 0, "step": 0, "row": null}\n', r"trace\.jsonl line 1: `row` must be"),
        ("spans.jsonl", '{"who": "rollout-0"}\n', r"spans\.jsonl line 1: not a span"),
        ("config.yaml", "run:\n  dir: [\n", r"config\.yaml: not valid YAML: .* in line 3"),
        ("config.yaml", "- run\n", r"config\.yaml: must hold sections"),
        ("config.yaml", "3\n", r"config\.yaml: must hold sections"),
        ("eval.json", '{\n"main": "raft",\n"methods": {\n', r"eval\.json line 4: not JSON"),
        (
            "eval.json",
            '{"main": "raft", "methods": {}}',
            r"eval\.json: `methods` must be an object with an entry per method",
        ),
        ("refined/part-00000.parquet", "no parquet", r"part-00000\.parquet: not a readable Parquet file"),
    ],
)
def test_a_malformed_file_is_named_with_its_line(run: Path, name: str, content: str, message: str) -> None:
    (run / name).write_text(content)
    with pytest.raises(RaftError, match=message):
        write_report(run)
    assert not (run / "report.html").exists()


@pytest.mark.parametrize(
    ("part", "message"),
    [
        ({"drift": {}}, "drift.kl` must be there"),
        ({"open_answers": {"score": 0.5}}, "open_answers` must be a list"),
        ({"open_answers": [3]}, "open_answers.0` must be an object"),
        ({"open_answers": [{"turns": []}]}, "open_answers.0.score` must be there"),
        ({"open_answers": [{"score": 0.5}]}, "open_answers.0.turns` must be there"),
        (turn({"prompt": "p"}), "open_answers.0.turns.0.judges` must be"),
        (turn({"judges": {}}), "open_answers.0.turns.0.prompt` must be"),
        (opinion({"score": 1}), "open_answers.0.turns.0.judges.strong.reason` must be there"),
        (opinion({"score": "1", "reason": ""}), "open_answers.0.turns.0.judges.strong.score` must be a number"),
    ],
)
def test_a_malformed_part_of_an_evaluation_is_named_with_its_key(run: Path, part: dict[str, Any], message: str) -> None:
    (run / "eval.json").write_text(json.dumps({"main": "raft", "methods": {"raft": part}}))
    with pytest.raises(RaftError, match=re.escape(f"eval.json: `methods.raft.{message}")):
        write_report(run)
    assert not (run / "report.html").exists()


@pytest.mark.parametrize(
    ("changed", "message"),
    [
        ({"kinds": [1]}, r"`methods\.raft\.ifeval\.kinds` must be an object"),
        (
            {"kinds": {"keywords": {"followed": 1, "n": "2", "share": 0.5}}},
            r"ifeval\.kinds\.keywords\.n` must be a number",
        ),
        ({"retention_low": "0.9"}, r"`methods\.raft\.ifeval\.retention_low` must be a number, found '0\.9'"),
        ({"samples": None}, r"ifeval\.samples` must be a number"),
        ({"low": None}, r"ifeval\.low` must be a number"),
        ({"on_base": {"p": 0.5, "difference": 0.1}}, r"ifeval\.on_base\.difference` must be an object"),
    ],
)
def test_an_ifeval_part_that_cannot_be_understood_is_named(run: Path, changed: dict[str, Any], message: str) -> None:
    edit_evaluation(run, lambda methods: methods["raft"]["ifeval"].update(changed))
    with pytest.raises(RaftError, match=message):
        write_report(run)


def test_a_comparison_is_not_reported_as_a_run_without_its_main_method(run: Path) -> None:
    edit_evaluation(run, lambda methods: methods.update({"raft/seed0": methods.pop("raft")}))
    told = r"a comparison, whose page is compare\.html; `raft-ray compare .* --resume`"
    with pytest.raises(RaftError, match=told):
        write_report(run)
    # Interrupted before its evaluation.
    (run / "eval.json").unlink()
    write_report(run)
    (run / "methods/sft/lr=1/seed0").mkdir(parents=True)
    shutil.copy(run / "config.yaml", run / "methods/sft/lr=1/seed0")
    with pytest.raises(RaftError, match=told):
        write_report(run)


def test_a_folder_without_a_run_is_refused(tmp_path: Path) -> None:
    with pytest.raises(RaftError, match="not a run folder"):
        write_report(tmp_path)
    with pytest.raises(RaftError, match="no such run folder"):
        write_report(tmp_path / "missing")


def test_a_trace_is_summed_up_without_its_lines_in_memory(tmp_path: Path) -> None:
    path = tmp_path / "trace.jsonl"
    assert read_trace(path) is None
    samples = [(0, 0, 3, 0), (0, 0, 4, 0), (0, 1, 3, 0), (1, 2, 3, None), *((2, 3, row, 3) for row in range(5000))]
    lines = [{"epoch": epoch, "step": step, "row": row, "version": version} for epoch, step, row, version in samples]
    lines.append({"epoch": 0, "step": 2, "row": 9000, "version": 0, "rehearsal": True})
    path.write_text("".join(json.dumps(line) + "\n" for line in lines))
    read_trace(path)  # what is imported or made once does not count
    tracemalloc.start()
    try:
        assert read_trace(path) == Trace(samples=5004, rows=5000, repeats=1, oldest=1)
        assert tracemalloc.get_traced_memory()[1] < 150 * len(lines)
    finally:
        tracemalloc.stop()


def test_adapters_another_teacher_and_loss_are_among_the_facts(run: Path) -> None:
    keys = [
        "learner.lora.rank=8",
        "learner.lora.base=4bit",
        "model.adapter=own",
        "teacher.path=big",
        "distill.loss=dft",
    ]
    settings.save(settings.load("raft", keys), run / "config.yaml")
    said = {"LoRA": "rank 8, base in 4bit", "Adapter on the base": "own", "Teacher": "big", "Loss": "dft"}
    assert said.items() <= facts(read_run(run)).items()


def test_an_evaluation_names_the_model_that_it_measured(run: Path) -> None:
    settings.save(settings.load("raft", ["model.path=original"]), run / "config.yaml")
    edit_evaluation(run, lambda methods: methods.update(model=methods["raft"] | {"model": "tuned"}))
    assert {"Model": "tuned", "Base": "original", "Domain data": None}.items() <= facts(read_run(run)).items()


def test_a_run_without_an_evaluation_says_which_weights_it_kept(tmp_path: Path) -> None:
    settings.save(settings.load("raft"), tmp_path / "config.yaml")
    line = {"step": 0, "accuracy": 0.5, "drift": 0.0, "words": 9.0, "of_base": {"words": 1.0, "ifeval": None}}
    (tmp_path / "evaluations.jsonl").write_text(json.dumps(line) + "\n")
    (tmp_path / "model").mkdir()
    Trained(60, "", {}, weights_of=20, why="the most accurate").write(tmp_path / "model")
    said = report(tmp_path).sections["Gained and lost while it trained"]
    assert "RAFT has the weights of step 20: the most accurate." in said
