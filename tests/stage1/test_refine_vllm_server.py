"""The endpoint, a judge and all of stage 1 against a real vLLM server on loopback, with the default model."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx2
import pytest
from refine_runs import make_config, refine, summary
from vllm_server import serving

from raft_ray import models
from raft_ray.config import DEFAULT_MODEL, ModelConfig, RefineModelConfig, SimilarityOn, settings
from raft_ray.errors import ConfigError
from raft_ray.generation.endpoint import Endpoint
from raft_ray.generation.named_models import api_key
from raft_ray.generation.requests import Completion, Request
from raft_ray.refine.judges import SCORES, Case, LlmJudge
from raft_ray.serving.vllm_server import server_command

NAME = "smollm2"
KEY = api_key(NAME, RefineModelConfig())
"""The server asks for the placeholder that an endpoint without `api_key_env` sends."""
CASES = [
    Case(f"What is the symbol of {name}?", symbol, f"The symbol of {name} is {symbol}.")
    for name, symbol in [("gold", "Au"), ("iron", "Fe"), ("tin", "Sn"), ("neon", "Ne"), ("zinc", "Zn"), ("lead", "Pb")]
]


@pytest.fixture(scope="module")
def base_url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    model = Path(models.weights_folder(DEFAULT_MODEL, ModelConfig()))
    command = server_command(settings.load("raft", ["model.context=1024", "rollout.kv_cache_gib=1"]), model)
    command += ["--served-model-name", NAME, "--max-num-seqs", "8", "--api-key", KEY]
    with serving(command, tmp_path_factory.mktemp("server") / "log") as url:
        yield url


def endpoint(base_url: str, **changes: Any) -> Endpoint:
    values = {"base_url": base_url, "model": NAME, "retries": 1, "timeout": 120.0}
    return Endpoint(NAME, RefineModelConfig(**(values | changes)))


def asks(*texts: str, sample_index: int = 0) -> list[Request]:
    return [Request([{"role": "user", "content": text}], sample_index) for text in texts]


def test_a_model_that_is_held_to_the_schema_gives_scores_and_one_that_is_not_does_not(base_url: str) -> None:
    model = endpoint(base_url)
    judge = LlmJudge(model, "{prompt} {answer} {candidate}", max_new_tokens=256)
    scores = judge.score(CASES)
    given = [score for score in scores if score is not None]
    assert given
    assert set(given) <= set(SCORES)
    assert judge.failures == ({"truncated": len(CASES) - len(given)} if len(given) < len(CASES) else {})

    def free(asked: Any, **options: Any) -> list[Completion]:
        return model(asked, **(options | {"schema": None}))

    unheld = LlmJudge(free, "{prompt} {answer} {candidate}", max_new_tokens=30)
    assert unheld.score(CASES) == [None] * len(CASES)


def test_the_same_asks_and_seed_give_the_same_texts(base_url: str) -> None:
    model = endpoint(base_url, concurrency=1)

    def sample(seed: int, sample_index: int = 0) -> list[str]:
        options = {"temperature": 1.0, "max_new_tokens": 8, "seed": seed}
        return [generation.text for generation in model(asks("gold", "iron", sample_index=sample_index), **options)]

    first = sample(1)
    assert sample(1) == first
    assert sample(2) != first
    assert sample(1, sample_index=1) != first


def test_limits_of_tokens_and_context_are_told(base_url: str) -> None:
    model = endpoint(base_url)
    short, long = model(asks("gold", "gold " * 1200), temperature=0.0, max_new_tokens=5, seed=0)
    assert (short.truncated, short.output_tokens, short.too_long) == (True, 5, False)
    assert long == Completion("", too_long=True)


def test_an_unknown_model_is_refused_in_the_servers_words(base_url: str) -> None:
    with pytest.raises(
        ConfigError, match=r"refine\.models\.smollm2\.model: .*HTTP 404: The model `other` does not exist"
    ):
        endpoint(base_url, model="other")(asks("gold"), temperature=0.0, max_new_tokens=5, seed=0)


@pytest.mark.usefixtures("ray_cluster")
def test_stage_1_with_every_model_behind_the_server(base_url: str, tmp_path: Path) -> None:
    config = make_config(
        tmp_path / "run",
        [(case.question, case.gold) for case in CASES],
        DEFAULT_MODEL,
        rewriter="server",
        fuser="server",
        judges=["embedding", "server"],
        models={"server": RefineModelConfig(base_url=base_url, model=NAME, concurrency=4, output_cost=1e6)},
        similarity_on=SimilarityOn.question_answer,
        tau=0.6,
        # Seeds follow from the server's port, and at times none of this model's 18 rewrites keeps to the facts.
        require_key_facts=False,
        refuse_invented=False,
        entailment_model=None,
        attempts=3,
        candidates=1,
        rounds=1,
        max_new_tokens=80,
    )
    rows = refine(config)
    assert [row["prompt"] for row in rows] == [case.question for case in CASES]
    grades = [
        score["score"]
        for row in rows
        for each in row["candidates"]
        for score in each["scores"]
        if score["judge"] == "server"
    ]
    assert [grade for grade in grades if grade is not None]
    found = summary(config)
    assert found["accepted"] == sum(row["accepted"] for row in rows) > 0
    assert found["judge_failures"] == ({"server": grades.count(None)} if None in grades else {})
    assert set(found["roles"]) == {"rewriter server", "fuser server", "judge server"}
    spent = found["models"]["server"]
    assert (spent["failed"], spent["cost"]) == (0, spent["output_tokens"])
    assert all(0 < role["asks"] < role["input_tokens"] for role in found["roles"].values())


@pytest.mark.parametrize("route", ["invocations", "tokenize", "v1/chat/completions"])
def test_every_route_asks_for_the_servers_key(base_url, route):
    url = base_url.removesuffix("v1") + route
    asked = {"model": NAME, "messages": [{"role": "user", "content": "Hi"}], "max_tokens": 1}
    keys = [{}, {"Authorization": "Bearer other"}, {"Authorization": f"Bearer {KEY}"}]
    replies = [httpx2.post(url, json=asked, headers=key, timeout=120, trust_env=False) for key in keys]

    assert [reply.status_code for reply in replies] == [401, 401, 200]
