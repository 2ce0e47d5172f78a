"""Stage 1 on real Ray Data and real vLLM."""

import json
from pathlib import Path

import pyarrow.parquet as pq
import pytest
from refine_fixture import read_refined
from refine_runs import TINY_REFINE, make_config, refine, refined_folder, summary, tiny_rows

from raft_ray.config import DEFAULT_MODEL, Config, RefineModelConfig, SimilarityOn
from raft_ray.errors import ConfigError, ModelError
from raft_ray.generation.requests import Request
from raft_ray.matching.key_facts import missing_facts
from raft_ray.models import TINY
from raft_ray.refine.schema import REFINED_SCHEMA, part_files

pytestmark = pytest.mark.usefixtures("ray_cluster")
FACTS = [
    ("What is the chemical symbol of silver?", "Ag"),
    ("Who discovered oxygen?", "Joseph Priestley"),
    ("In which country was rubidium discovered?", "Germany"),
    ("Which family of elements does neon belong to?", "Noble gases"),
    ("What is the chemical symbol of iron?", "Fe"),
    ("In which country was tantalum discovered?", "Sweden"),
    ("What is the capital of France?", "Paris"),
]


def test_the_default_model_refines_facts_without_losing_them(tmp_path: Path) -> None:
    config = make_config(
        tmp_path / "run",
        FACTS,
        DEFAULT_MODEL,
        batch=3,
        max_new_tokens=32,
        similarity_on=SimilarityOn.question_answer,
        attempts=3,
        rounds=1,
    )
    done: list[tuple[int, int]] = []
    refined = refine(config, lambda *count: done.append(count))

    assert [row["row"] for row in refined] == list(range(len(FACTS)))
    assert [(row["prompt"], row["answer"]) for row in refined] == FACTS
    accepted = [row for row in refined if row["accepted"]]
    assert accepted
    for row in accepted:
        assert missing_facts(row["answer"], row["fused"]) == []
        assert row["similarity"] is not None
        assert row["similarity"] >= config.refine.tau
        assert row["fused"] == max(row["candidates"], key=lambda candidate: candidate["score"])["text"]
        assert row["rounds"] == 1
    for row in refined:
        assert row["accepted"] or (row["refused"] and row["fused"] == row["answer"])

    folder = refined_folder(config)
    assert [file.stem for file in part_files(folder)] == [f"part-{first:08d}" for first in (0, 3, 6)]
    assert pq.read_table(folder).schema.remove_metadata().equals(REFINED_SCHEMA)
    assert (done[0], done[-1]) == ((0, len(FACTS)), (len(FACTS), len(FACTS)))
    found = summary(config)
    assert found["accepted"] == len(accepted)
    assert found["stages"]["rewrite"]["rows"] == found["stages"]["fuse"]["rows"] == len(FACTS)
    assert found["models"]["self"]["asks"] == found["cache"]["misses"]
    assert found["models"]["self"]["input_tokens"] > 10 * len(FACTS)
    assert {name: len(text) for name, text in found["prompts"].items()} == {"rewrite": 64, "fuse": 64}


def test_another_tau_rewrites_nothing_anew_and_ends_as_if_it_had_been_the_first(tmp_path: Path) -> None:
    def config(tau: float, run: str) -> Config:
        return make_config(tmp_path / run, tiny_rows(33), **(TINY_REFINE | {"tau": tau, "attempts": 1}))

    low = config(0.0, "one")
    before = refine(low)
    with pytest.raises(ConfigError, match=r"run\.resume=true"):
        refine(low)
    # Between two of the cosines that were accepted.
    tau = sorted(row["similarity"] or 0.0 for row in before if row["accepted"])[1]
    high = config(tau, "one")
    high.run.resume = True
    after = refine(high)
    assert [row["rewrite"] for row in after] == [row["rewrite"] for row in before]
    assert 0 < sum(row["accepted"] for row in after) < sum(row["accepted"] for row in before)
    roles = summary(high)["roles"]
    assert roles["rewriter self"]["asks"] == len({json.dumps(row["messages"]) + str(row["row"] // 3) for row in after})
    assert refine(config(tau, "two")) == after
    # Finished parts are not touched again.
    times, told = [file.stat().st_mtime_ns for file in part_files(refined_folder(high))], summary(high)
    assert refine(high) == after
    assert [file.stat().st_mtime_ns for file in part_files(refined_folder(high))] == times
    assert summary(high) == told


def test_rows_added_to_the_file_are_the_only_ones_generated(tmp_path: Path) -> None:
    first = make_config(tmp_path / "run", tiny_rows(7), **(TINY_REFINE | {"fuser": "none", "attempts": 1}))
    before = refine(first)
    more = make_config(tmp_path / "run", tiny_rows(9), **(TINY_REFINE | {"fuser": "none", "attempts": 1}))
    more.run.resume = True
    after = refine(more)
    assert after[:6] == before[:6]
    assert [row["row"] for row in after] == list(range(9))
    assert summary(more)["cache"] == {"hits": 1, "misses": 2}


def test_roles_may_be_played_by_models_of_their_own(tmp_path: Path) -> None:
    import ray

    config = make_config(tmp_path / "run", tiny_rows(12), **(TINY_REFINE | {"fuser": "other", "rounds": 1}))
    config.refine.models = {"other": RefineModelConfig(path=TINY, context=256)}
    engines = []

    def look(rows: int, total: int) -> None:
        if rows == total:
            engines.extend(ray.get_actor(f"refine-{name}-0") for name in ("self", "other"))

    assert any(row["rounds"] for row in refine(config, look))
    assert len(engines) == 2
    found = summary(config)
    assert set(found["models"]) == {"self", "other"}
    assert set(found["roles"]) == {"rewriter self", "fuser other"}


def test_an_engine_takes_the_cores_of_its_own_node_and_follows_a_schema(tmp_path: Path) -> None:
    """Guided decoding: even a random model answers in JSON."""
    import ray
    import torch

    from actors.generation.engines import EngineActor, plan_pool
    from actors.runtime.cluster import actor_options
    from raft_ray.system.machine import cores

    config = make_config(tmp_path / "run", [])
    config.rollout.threads = None
    # What a driver on a larger machine gives it.
    options = actor_options(num_cpus=1, num_gpus=0, threads=cores() + 3)
    engine = ray.remote(EngineActor).options(**options).remote(plan_pool(config, "self"), "e", config.run.dir)
    assert ray.get(engine.__ray_call__.remote(lambda _: torch.get_num_threads())) == cores()
    schema = {
        "type": "object",
        "properties": {"good": {"type": "boolean"}, "score": {"enum": [0, 0.5, 1]}},
        "required": ["good", "score"],
        "additionalProperties": False,
    }
    asks = [Request([{"role": "user", "content": text}]) for text in ("a", "b")]
    options = {"temperature": 1.0, "max_new_tokens": 60, "seed": 0}
    free, bound, again = ray.get(
        [engine.generate.remote(asks, schema=each, **options) for each in (None, schema, None)]
    )
    for one in bound:
        assert set(json.loads(one.text)) == {"good", "score"}
    assert free == again
    ray.kill(engine)


def test_small_models_compute_in_an_engines_process_with_all_its_cores_and_start_no_engine(tmp_path: Path) -> None:
    import os

    import torch

    from actors.generation.engines import single_model
    from raft_ray.models.small_models import computed
    from raft_ray.system.machine import cores

    def place() -> tuple[int, int]:
        return computed(lambda _: [(os.getpid(), torch.get_num_threads())], [0])[0]

    config = make_config(tmp_path / "run", [])
    config.rollout.threads = None
    with single_model(config, "self", config.run.dir) as generate:
        assert place()[0] == os.getpid()
        generate([Request([{"role": "user", "content": "a"}])], temperature=0.0, max_new_tokens=1, seed=0)
        process, threads = place()

    assert (process != os.getpid(), threads) == (True, cores())
    assert place()[0] == os.getpid()


def test_stages_share_an_engine_until_another_model_or_the_end_of_the_block_needs_its_room(tmp_path: Path) -> None:
    import os

    import psutil

    from actors.generation.engines import shared_engines, single_model
    from raft_ray.models.small_models import computed

    config = make_config(tmp_path / "run", [])
    config.refine.models["other"] = RefineModelConfig(path=TINY)

    def engine_of(name: str) -> psutil.Process:
        with single_model(config, name, config.run.dir) as generate:
            generate([Request([{"role": "user", "content": "a"}])], temperature=0.0, max_new_tokens=1, seed=0)
            return psutil.Process(computed(lambda _: [os.getpid()], [0])[0])

    with shared_engines():
        first = engine_of("self")
        assert engine_of("self") == first
        other = engine_of("other")
        first.wait(timeout=30)
        assert other.is_running()
    other.wait(timeout=30)


def test_what_cannot_start_ends_stage_1_with_its_own_words(tmp_path: Path) -> None:
    (tmp_path / "model").mkdir()
    (tmp_path / "model" / "config.json").write_text("{}", encoding="utf-8")
    with pytest.raises(ModelError, match="no tokenizer there"):
        refine(make_config(tmp_path / "run", FACTS, str(tmp_path / "model")))


def test_without_refinement_rows_pass_as_they_were_checked_whatever_happens_to_their_file(tmp_path: Path) -> None:
    from actors.refine.stage1 import refine_rows
    from raft_ray.data import read_table

    config = make_config(tmp_path / "run", FACTS, enabled=False, batch=2)
    found = read_table(config.data.train, config.data, split="train")
    Path(config.data.train).write_text("{}\n" * 9)
    refined = read_refined(refine_rows(found, config, refined_folder(config)))
    assert [(row["prompt"], row["fused"]) for row in refined] == FACTS
    assert {row["rewrite"] for row in refined} == {None}
    assert len(part_files(refined_folder(config))) == 4
