"""Part files know what they were made of: rows, settings, models, prompts."""

from pathlib import Path
from typing import Any

import pyarrow.parquet as pq
import pytest
from refine_fixture import read_refined

from raft_ray.config import RefineConfig, RefineModelConfig
from raft_ray.data import Row, Slice
from raft_ray.errors import DataError, ResumeError
from raft_ray.generation.cache import spending
from raft_ray.refine.refiner import unrefined
from raft_ray.refine.schema import (
    FAILED,
    REFINED_SCHEMA,
    SUMMARY,
    describe_summary,
    part_files,
    part_name,
    refined_table,
    sort_out,
    summarise,
    write_part,
)

SLICES = [Slice(0, 3, digest=11), Slice(3, 3, digest=22), Slice(6, 1, digest=33)]


def table(part: Slice, refused: str | None = None) -> Any:
    rows = []
    for index in range(part.first, part.first + part.count):
        message = [{"role": "user", "content": f"q{index}"}]
        rows.append(unrefined(Row(index=index, line=1, messages=message, answer="a", answers=["a"])))
    if refused:
        rows[-1]["refused"] = refused
    return refined_table(rows)


def fill(folder: Path, settings: str = "s") -> None:
    for part in SLICES:
        write_part(table(part), part, settings, folder)


def test_what_was_made_of_the_same_is_kept(tmp_path: Path) -> None:
    tmp_path = tmp_path / "tau=0.9"
    tmp_path.mkdir()
    fill(tmp_path)
    assert [file.name for file in part_files(tmp_path)] == [part_name(part) for part in SLICES]
    assert sort_out(tmp_path, SLICES, "s") == []
    assert [row["row"] for row in read_refined(tmp_path)] == list(range(7))
    assert pq.ParquetFile(part_files(tmp_path)[0]).read().schema.remove_metadata().equals(REFINED_SCHEMA)


def test_other_settings_and_rows_are_made_anew_and_failures_stay(tmp_path: Path) -> None:
    fill(tmp_path)
    (tmp_path / SUMMARY).touch()
    with pytest.raises(ResumeError, match="training has begun on these rows"):
        sort_out(tmp_path, SLICES, "other", used=True)
    assert sort_out(tmp_path, SLICES, "s", used=True) == []
    assert sort_out(tmp_path, SLICES[:2], "s") == []
    assert not (tmp_path / SUMMARY).exists()
    assert sort_out(tmp_path, SLICES, "other") == SLICES
    assert part_files(tmp_path) == []
    fill(tmp_path)
    write_part(table(SLICES[0], FAILED), SLICES[0], "s", tmp_path)
    changed = Slice(6, 1, digest=34)
    assert sort_out(tmp_path, [*SLICES[:2], changed], "s") == [changed]
    assert [file.name for file in part_files(tmp_path)] == [part_name(part) for part in SLICES[:2]]
    # Slices of another size leave nothing behind.
    fill(tmp_path)
    wider = [Slice(0, 6, digest=33), SLICES[2]]
    assert sort_out(tmp_path, wider, "s") == [wider[0]]
    assert [file.name for file in part_files(tmp_path)] == [part_name(SLICES[2])]


def test_a_file_that_is_not_stage_1s_is_never_deleted(tmp_path: Path) -> None:
    path = tmp_path / "part-00000000.parquet"
    pq.write_table(table(SLICES[0]), path)
    with pytest.raises(DataError, match=r"part-00000000\.parquet: not made by this stage 1"):
        sort_out(tmp_path, SLICES, "s")
    write_part(table(SLICES[0]), SLICES[0], "s", tmp_path)
    written = pq.read_table(path)
    other = written.set_column(11, "fused", [["b"] * 3])
    pq.write_table(other.replace_schema_metadata(written.schema.metadata), path)
    with pytest.raises(
        DataError, match=r"part-00000000\.parquet: its rows are not those that stage 1 wrote; delete it"
    ):
        sort_out(tmp_path, SLICES, "s")
    path.write_bytes(b"no parquet")
    with pytest.raises(DataError, match=r"cannot be read as Parquet"):
        sort_out(tmp_path, SLICES, "s")
    assert path.exists()


def test_other_rows_than_the_slice_has_are_not_written(tmp_path: Path) -> None:
    with pytest.raises(ValueError, match="came for the slice of 3 rows from 3 on"):
        write_part(table(SLICES[0]), SLICES[1], "s", tmp_path)
    assert list(tmp_path.iterdir()) == []


def test_the_summary_has_reasons_by_frequency(tmp_path: Path) -> None:
    found = summarise(row for part in SLICES for row in table(part, "similarity").to_pylist())
    assert found["refused"] == {"off": 4, "similarity": 3}
    assert describe_summary(found, tmp_path).endswith("the others keep the gold answer (off 4, similarity 3)")
    said = describe_summary(found | {"refused": {"similarity": 4}}, tmp_path)
    assert said.endswith("; most are below refine.tau: try 0.7 for English answers with wordllama (docs/methods.md)")
    before = {("rewriter self", "misses"): 4.0, ("rewriter self", "truncated"): 4.0}
    before |= {("fuser big", "misses"): 9.0, ("fuser big", "truncated"): 5.0}
    # The rewriter's limit was raised since.
    said = describe_summary(
        found | spending(before | {("rewriter self", "misses"): 6.0}, before, RefineConfig()), tmp_path
    )
    assert "rewriter" not in said
    assert said.endswith("; most texts of fuser big were cut off, thinking included: raise refine.max_new_tokens")
    failed = describe_summary(found | {"refused": {FAILED: 3}}, tmp_path)
    assert failed.endswith(f"if you remove {tmp_path} and go on with --resume before anything trains")


def test_the_spending_is_by_model_and_role_over_all_runs_and_by_stage_of_this_one() -> None:
    before = {("rewriter big", "misses"): 10.0, ("rewriter big", "input_tokens"): 1e6, ("rewrite", "rows"): 10.0}
    counts = before | {
        ("rewriter big", "misses"): 14.0,
        ("rewriter big", "hits"): 10.0,
        ("rewriter big", "input_tokens"): 2e6,
        ("rewriter big", "output_tokens"): 1e6,
        ("judge big", "misses"): 3.0,
        ("judge big", "failed"): 1.0,
        ("fuser self", "misses"): 5.0,
        ("rewrite", "rows"): 30.0,
        ("rewrite", "seconds"): 4.0,
    }
    models = {"big": RefineModelConfig(base_url="http://x", model="m", input_cost=2.0, output_cost=5.0)}
    spent = spending(counts, before, RefineConfig(models=models))
    assert spent["cache"] == {"hits": 10, "misses": 12}
    assert spent["stages"]["rewrite"] == {"rows": 20, "seconds": 4.0, "rows_per_second": 5.0}
    assert spent["stages"]["fuse"] == {"rows": 0, "seconds": 0.0, "rows_per_second": None}
    big = spent["models"]["big"]
    assert (big["asks"], big["failed"], big["input_tokens"], big["cost"]) == (17, 1, 2_000_000, 9.0)
    assert (spent["models"]["self"]["asks"], spent["models"]["self"]["cost"]) == (5, 0.0)
    assert spent["roles"]["judge big"]["asks"] == 3


def test_a_fuser_or_judge_that_does_not_work_is_named_though_every_row_has_an_answer(tmp_path: Path) -> None:
    found = {"rows": 3, "accepted": 3, "refused": {}, "judge_failures": {"strong": 6}}
    assert describe_summary(found, tmp_path).endswith("judge strong gave no score to 6 of the candidates")
    for what, said in (("too_long", "prompts of fuser self did not fit"), ("failed", "requests to fuser self failed")):
        for count in (1, 2):
            spent = spending({("fuser self", "misses"): 3, ("fuser self", what): count}, {}, RefineConfig())
            assert (said in describe_summary(found | spent, tmp_path)) == (count == 2)


def test_a_copy_of_the_gold_answer_is_counted_as_one(tmp_path: Path) -> None:
    row: Any = {"answer": "Au", "accepted": True, "refused": None, "candidates": []}
    found = summarise([row | {"fused": "Au"}, row | {"fused": "It is Au."}])
    assert found["sources"] == {"gold": 1, "rewrite": 1}
    assert describe_summary(found, tmp_path) == "2 of 2 rows have a refined answer, 1 of them a copy of the gold answer"
