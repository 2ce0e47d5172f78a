"""Exports: `datasets` reads them, `raft_ray.data` reads them back as they were, and training gets the fused answers."""

import json
import shutil
from pathlib import Path
from typing import Any

import datasets
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from refine_fixture import read_refined, refined_row, write_refine_run
from rows_fixture import read_rows
from typer.testing import CliRunner

from raft_ray import models
from raft_ray.checks.preflight import preflight
from raft_ray.cli import app
from raft_ray.config import DataConfig, settings
from raft_ray.data import Row
from raft_ray.distill.encoding import encode
from raft_ray.errors import ConfigError, DataError
from raft_ray.refine.export import check_export, export, exported_rows
from raft_ray.refine.gap import GAP, VALUES
from raft_ray.refine.schema import SUMMARY, refined_table

ROWS = 300
OUTS = {"hf": "data", "jsonl": "data.jsonl", "parquet": "data.parquet"}


@pytest.fixture(scope="module")
def refined(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return write_refine_run(tmp_path_factory.mktemp("run") / "run", ROWS) / "refined"


@pytest.fixture(params=OUTS)
def exported(request: pytest.FixtureRequest, refined: Path, tmp_path: Path) -> Path:
    out = tmp_path / "new" / OUTS[request.param]
    left = out.with_name(f"{out.name}.partial") / "of an export that was cut off"
    left.mkdir(parents=True)
    assert export(refined, request.param, out) == ROWS
    assert [path.name for path in out.parent.iterdir()] == [out.name]
    return out


def load(path: Path) -> Any:
    """As others load it."""
    if path.is_dir():
        return datasets.load_from_disk(str(path))
    kind = {".jsonl": "json", ".parquet": "parquet"}[path.suffix]
    cache = str(path.parent / "cache")
    return datasets.load_dataset(kind, data_files=str(path), split="train", cache_dir=cache)


def test_datasets_loads_every_row_with_the_fused_answer_as_the_last_turn(refined: Path, exported: Path) -> None:
    rows = read_refined(refined)
    data = load(exported)
    if exported.is_dir():
        assert {path.suffix for path in exported.iterdir()} == {".arrow", ".json"}
    assert data.column_names == ["messages", "question", "answer", "answers", "rewrite", "fused", "accepted"]
    assert len(data) == ROWS
    for row, given in zip(rows, data, strict=True):
        assert given["messages"] == [*row["messages"], {"role": "assistant", "content": row["fused"]}]
        assert given["question"] == row["prompt"]
        for key in ("answer", "answers", "rewrite", "fused", "accepted"):
            assert given[key] == row[key]  # type: ignore[literal-required]


def test_readers_of_the_refined_folder_pass_over_what_lies_beside_its_rows(refined: Path, tmp_path: Path) -> None:
    assert {VALUES, GAP, SUMMARY} < {path.name for path in refined.iterdir()}
    data = datasets.load_dataset(str(refined), split="train", cache_dir=str(tmp_path))
    assert [row["row"] for row in data] == list(range(ROWS))
    assert pq.read_table(refined).num_rows == ROWS


def test_it_comes_back_as_the_refined_folder_itself_does(refined: Path, exported: Path) -> None:
    def rows(source: Path) -> list[Row]:
        good, bad = read_rows(str(source), DataConfig(), split="train")
        assert bad == []
        return good

    assert rows(exported) == rows(refined)
    assert any(row.fused != row.answer for row in rows(exported))


def test_training_takes_the_fused_answers_and_gold_where_it_is_asked_for(refined: Path, tmp_path: Path) -> None:
    out = tmp_path / OUTS["jsonl"]
    export(refined, "jsonl", out)
    for target, column in (("fused", "fused"), ("gold", "answer")):
        texts = [row[column] for row in read_refined(refined)]  # type: ignore[literal-required]
        own = [f"data.train={out}", "model.path=random:tiny", f"distill.target={target}", "eval.enabled=false"]
        config = settings.load("sft", own)
        prepared = preflight(config)
        tokenizer = models.load_tokenizer(prepared.folder, config.model)
        encoded, _ = encode(config, prepared.folder, prepared.train)
        assert [tokenizer.decode(encoded[i].answer, skip_special_tokens=True) for i in range(ROWS)] == texts


@pytest.mark.parametrize("ending", ["jsonl", "parquet"])
def test_fused_answers_made_elsewhere_need_no_gold_beside_them(tmp_path: Path, ending: str) -> None:
    path = tmp_path / f"rows.{ending}"
    records = [{"prompt": "q", "fused": "elsewhere"}, {"prompt": "q", "answer": "gold", "fused": "f"}]
    if ending == "jsonl":
        path.write_text("".join(json.dumps(record) + "\n" for record in records))
    else:
        schema = pa.schema({key: pa.string() for key in ("prompt", "answer", "fused")})
        pq.write_table(pa.Table.from_pylist(records, schema), path)
    rows, bad = read_rows(str(path), DataConfig(), split="train")
    assert [(row.answer, row.fused) for row in rows] == [("elsewhere", "elsewhere"), ("gold", "f")]
    assert bad == []


def test_rows_of_an_interrupted_stage_1_are_neither_exported_nor_trained_on(tmp_path: Path) -> None:
    refined = write_refine_run(tmp_path / "run", 3) / "refined"
    (refined.parent / "refine_cache.sqlite").touch()
    (refined / SUMMARY).unlink()
    unfinished = r"run/refined: stage 1 has not finished, .* finish that run with --resume"
    with pytest.raises(DataError, match=unfinished):
        export(refined, "jsonl", tmp_path / "rows.jsonl")
    with pytest.raises(DataError, match=unfinished):
        read_rows(str(refined), DataConfig(), split="train")
    # Other folders may have files of such names, and no summary.
    assert len(read_rows(str(shutil.copytree(refined, tmp_path / "copy")), DataConfig(), split="train")[0]) == 3


def test_files_are_read_one_after_the_other(tmp_path: Path) -> None:
    pq.write_table(refined_table([refined_row(i) for i in range(3)]), tmp_path / "part-00000000.parquet")
    rows = exported_rows([tmp_path / "part-00000000.parquet", tmp_path / "part-00000003.parquet"])
    assert [next(rows)["fused"] for _ in range(3)] == [refined_row(i)["fused"] for i in range(3)]
    with pytest.raises(DataError, match=r"part-00000003\.parquet: not a readable Parquet file"):
        next(rows)


def test_what_cannot_be_exported_is_said_at_once(refined: Path, tmp_path: Path) -> None:
    (tmp_path / "there").mkdir()
    with pytest.raises(ConfigError, match="must be one of hf, jsonl, parquet"):
        export(refined, "csv", tmp_path / "x")
    with pytest.raises(ConfigError, match="there: exists already; name a new folder"):
        export(refined, "hf", tmp_path / "there")
    with pytest.raises(ConfigError, match=r"must be named \*\.jsonl"):
        export(refined, "jsonl", tmp_path / "rows.json")
    with pytest.raises(DataError, match="no refined rows there"):
        export(tmp_path, "hf", tmp_path / "x")
    (tmp_path / "part-00000000.parquet").write_bytes(b"PAR1")
    with pytest.raises(DataError, match=r"part-00000000\.parquet: not a readable Parquet file"):
        export(tmp_path, "jsonl", tmp_path / "x.jsonl")
    assert not (tmp_path / "x.jsonl").exists()


def test_the_command_line_exports_a_run_and_refuses_before_it_refines(refined: Path, tmp_path: Path) -> None:
    out = tmp_path / "rows.jsonl"
    done = CliRunner().invoke(app, ["export", str(refined.parent), str(out)])
    assert done.exit_code == 0
    assert f"exported 300 rows: {out}" in done.stdout.replace("\n", "")
    assert len(out.read_text().splitlines()) == ROWS
    for name, warns in (("qwen3-0.6b", False), ("rows.csv", True)):
        done = CliRunner().invoke(app, ["export", str(refined), str(tmp_path / name)])
        assert (done.exit_code, "is written as a folder" in done.stderr) == (0, warns)
    arguments = ["refine", "smoke", "--run-dir", str(tmp_path / "run"), "--export", "jsonl", str(out)]
    refused = CliRunner().invoke(app, arguments)
    assert refused.exit_code == 2
    assert "exists already" in refused.output
    assert not (tmp_path / "run").exists()
    for name, code in (("named.jsonl", 0), ("named.parquet", 2)):
        named = ["export", str(refined), str(tmp_path / name), "--format", "jsonl"]
        assert CliRunner().invoke(app, named).exit_code == code
    assert len((tmp_path / "named.jsonl").read_text().splitlines()) == ROWS


def test_a_place_that_cannot_be_written_is_refused_before_stage_1(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    with pytest.raises(ConfigError, match="cannot write there"):
        check_export("jsonl", tmp_path / "file" / "rows.jsonl")


def test_only_a_batch_of_rows_is_in_memory(refined: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    batches = iter(refined_table([refined_row(i) for i in range(3)]).to_batches(1))
    monkeypatch.setattr(pq.ParquetFile, "iter_batches", lambda *_, **__: batches)
    next(exported_rows(sorted(refined.glob("part-*"))))
    assert len(list(batches)) == 2


@pytest.mark.parametrize("form", OUTS)
def test_earlier_replies_are_marked_as_context_and_are_not_trained_when_read_back(form, tmp_path):
    chat = [
        {"role": role, "content": text} for role, text in (("user", "Free?"), ("assistant", "Yes."), ("user", "Sure?"))
    ]
    (tmp_path / "refined").mkdir()
    row = refined_row(0) | {"messages": chat, "prompt": "Sure?"}
    pq.write_table(refined_table([row]), tmp_path / "refined" / "part-00000.parquet")
    (tmp_path / "refined" / SUMMARY).write_text("{}")
    export(tmp_path / "refined", form, out := tmp_path / OUTS[form])

    assert [message["weight"] for message in load(out)[0]["messages"]] == [None, 0, None, 1]
    assert [each.messages for each in read_rows(str(out), DataConfig(), split="train")[0]] == [chat]
