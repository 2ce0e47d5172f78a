"""Evaluation on a real Ray with a real vLLM engine: a tiny model, a perturbed copy, and the tiny model again."""

import os
import shutil
import time
from contextlib import closing
from dataclasses import dataclass, replace
from io import StringIO
from pathlib import Path
from typing import Any

import pytest
import ray
import torch
from adapter_fixture import save_adapter
from listener import Listener, once
from rich.console import Console

from actors.evaluate.answering import answering_engine
from actors.evaluate.evaluation import evaluate_models, measure
from actors.generation.engines import EngineActor
from actors.generation.shared_cache import cache_actor
from actors.runtime import cluster
from actors.runtime.progress import Bars
from raft_ray import models
from raft_ray.config import Config, Dtype
from raft_ray.data import Row
from raft_ray.errors import ModelError, RaftError
from raft_ray.evaluate.ifeval import load_prompts
from raft_ray.evaluate.probing import make_probes
from raft_ray.evaluate.questions import Questions
from raft_ray.generation.cache import CACHE_FILE, CompletionStore

pytestmark = pytest.mark.usefixtures("ray_cluster")
QUESTIONS = 70


def _config(tmp_path: Path) -> Config:
    config = Config()
    config.eval.facts_rows = 4
    config.eval.entailment_model = None
    config.run.dir = str(tmp_path / "run")
    config.model.path = models.TINY
    config.model.dtype = Dtype.float32
    config.eval.ifeval_rows = 3
    config.eval.ifeval_max_new_tokens = 24
    config.eval.general_rows = 5
    config.eval.general_max_new_tokens = 16
    config.eval.domain_max_new_tokens = 8
    config.eval.samples = 2
    config.rollout.timeout = 400.0
    config.teacher.timeout = 400.0
    return config


def _rows(answers: list[str]) -> list[Row]:
    return [
        Row(
            index=i,
            line=i + 1,
            messages=[{"role": "user", "content": f"What is {i}?"}],
            answer=answer,
            answers=[answer],
        )
        for i, answer in enumerate(answers)
    ]


def _perturbed(folder: str, path: Path, config: Config) -> str:
    model = models.load_model(folder, config.model)
    torch.manual_seed(1)
    with torch.no_grad():
        for parameter in model.parameters():
            parameter.add_(0.1 * parameter.std(correction=0) * torch.randn_like(parameter))
    model.save_pretrained(path)
    models.load_tokenizer(folder, config.model).save_pretrained(path)
    return str(path)


def _greedy(folder: str, config: Config, prompt: str, tokens: int) -> str:
    """What transformers answers."""
    model, tokenizer = models.load_model(folder, config.model), models.load_tokenizer(folder, config.model)
    chat = [{"role": "user", "content": prompt}]
    ids = tokenizer.apply_chat_template(chat, add_generation_prompt=True, return_tensors="pt", return_dict=False)
    answer = model.generate(ids, max_new_tokens=tokens, do_sample=False, eos_token_id=tokenizer.eos_token_id)
    return str(tokenizer.decode(answer[0, ids.shape[1] :], skip_special_tokens=True))


@dataclass(frozen=True)
class Evaluated:
    """An evaluation that tests share: what it was given, what it found, and the progress that it told of."""

    config: Config
    folders: dict[str, str]
    rows: list[Row]
    result: dict[str, dict[str, Any]]
    seen: list[tuple[str, int, int]]


def _evaluated(config: Config, folders: dict[str, str], rows: list[Row], answers: Path | None = None) -> Evaluated:
    seen: list[tuple[str, int, int]] = []
    result = evaluate_models(folders, config, rows, lambda *step: seen.append(step), answers)
    return Evaluated(config, folders, rows, result, seen)


@pytest.fixture(scope="module")
def whole(ray_cluster: None, tmp_path_factory: pytest.TempPathFactory) -> Evaluated:
    """The base's answers are in `base_answers.json` beside the run folder."""
    folder = tmp_path_factory.mktemp("whole")
    config = _config(folder)
    config.eval.ifeval_samples = 2
    base = models.resolve(models.TINY)
    # "again" comes last: it only equals the base if swapping weights leaves nothing of the model before it.
    folders = {"tuned": _perturbed(base, folder / "tuned", config), "again": base + "/", "base": base}
    return _evaluated(config, folders, _rows(["x"] * QUESTIONS), folder / "base_answers.json")


def test_every_model_is_measured_against_the_base(whole: Evaluated) -> None:
    config, folders, result, seen = whole.config, whole.folders, whole.result, whole.seen
    assert list(result) == ["base", "tuned", "again"]
    for name, block in result.items():
        assert block["model"] == folders[name]
        assert block["domain"]["n"] == len(block["domain"]["correct"]) == QUESTIONS
        assert block["domain"]["accuracy"] == sum(block["domain"]["correct"]) / QUESTIONS
        kinds = {"prompt_strict", "prompt_loose", "instruction_strict", "instruction_loose"}
        assert set(block["ifeval"]) == {*kinds, "n", "samples", "correct", "kinds"}
        assert block["ifeval"]["n"] == 3
        assert set(block["length"]) == {"words_mean", "words_median", "tokens_mean", "n"}
        assert set(block["truncated"]) == {"domain", "ifeval", "general"}
        assert block["token_limit"] > config.eval.domain_max_new_tokens, "a random model seldom ends its turn"
        assert block["hidden_context"] == {"answers": 0, "n": QUESTIONS + 2 * 3 + 5}
        assert 0 < block["length"]["tokens_mean"] <= 16
        assert set(block["drift"]) == {"kl", "kl_first", "top1_agreement", "tokens", "rows"}
        assert block["drift"]["rows"] == block["length"]["n"] == 5
        assert block["drift"]["tokens"] == result["base"]["length"]["tokens_mean"] * 5
        assert set(block["domain"]["metrics"]) == {"contains", "exact"}
        assert "tasks" not in block
        assert set(block["weight_distance"]["layers"]) == {"0", "1", "embed", "other"}
        assert [set(answer) for answer in block["answers"]] == [{"prompt", "gold", "answer", "correct"}] * 2
        assert [set(answer) for answer in block["general_answers"]] == [{"prompt", "answer"}] * 2
        assert block["too_long"]["domain"] == 0
        assert all(seconds >= 0 for seconds in block["seconds"].values())

    assert (result["base"]["drift"]["kl"], result["base"]["weight_distance"]["total"]) == (0.0, 0.0)
    assert result["base"]["drift"]["top1_agreement"] == 1.0
    assert result["tuned"]["drift"]["kl"] > 0.01
    assert result["tuned"]["drift"]["top1_agreement"] < 1.0
    assert result["tuned"]["weight_distance"]["total"] == pytest.approx(0.1, rel=0.1)
    assert result["again"]["drift"]["kl"] == 0.0

    for key in ("domain", "ifeval", "length", "answers", "general_answers"):
        assert result["again"][key] == result["base"][key]
    assert result["tuned"]["general_answers"] != result["base"]["general_answers"]
    # The engine answers as the swapped weights do, head included.
    for name in ("base", "tuned"):
        sample = result[name]["general_answers"][0]
        assert sample["answer"] == _greedy(folders[name], config, sample["prompt"], 16)

    stages = {stage for stage, _, _ in seen}
    assert {stage.partition(", round")[0] for stage in stages} == {
        "weight distance",
        "engine",
        "answers of base",
        "answers of tuned",
        "answers of again",
        "drift",
        "far facts of base",
    }
    for stage in stages:
        steps = [(done, total) for name, done, total in seen if name == stage]
        assert [done for done, _ in steps] == sorted(done for done, _ in steps)
        assert len({total for _, total in steps}) == 1
        assert steps[-1][0] == steps[-1][1]

    answers = Path(config.run.dir).with_name("base_answers.json")
    later = _evaluated(config, {name: folders[name] for name in ("base", "tuned")}, whole.rows, answers)
    assert list(later.result) == ["tuned"]
    assert {stage.partition(", round")[0] for stage, _, _ in later.seen} == {
        "weight distance",
        "engine",
        "answers of tuned",
        "drift",
    }
    for key in result["tuned"].keys() - {"seconds"}:
        assert later.result["tuned"][key] == result["tuned"][key], key


def test_samples_differ_are_reproducible_and_depend_on_no_other_prompt(tmp_path: Path) -> None:
    def told(rows: int, *seeds: int) -> list[dict[tuple[int, int], list[int]]]:
        """By one engine, with one seed after the other."""
        asked = Questions([], load_prompts(rows, seed=0), ["Hello?"] * 3)
        found = []
        with (
            cache_actor(tmp_path / str(rows)) as store,
            answering_engine(models.resolve(models.TINY), config, asked, store) as engine,
        ):
            for config.run.seed in seeds:
                answers = engine.run(make_probes(config, asked, engine.chat), lambda *_: None).answers
                sampled = {key: one for key, one in answers.items() if key.kind == "ifeval"}
                found.append(
                    {(asked.ifeval[key.question].key, key.sample): one.token_ids for key, one in sampled.items()}
                )
        return found

    config = _config(tmp_path)
    config.eval.ifeval_samples = 3
    (many,) = told(20, 0)
    assert len(many) == 60
    for key in {key for key, _ in many}:
        assert len({tuple(many[key, sample]) for sample in range(3)}) == 3, "two samples of a prompt are the same"
    # The seed that must give the same comes last: so it is not the engine's past that makes the other differ.
    other, few = told(7, 1, 0)
    shared = few.keys() & many.keys()
    assert shared
    assert all(few[one] == many[one] for one in shared)
    assert other.keys() == few.keys()
    assert other != few


def test_a_killed_evaluation_is_resumed_and_equals_the_whole_one(
    whole: Evaluated, tmp_path: Path, socket_path: Path
) -> None:
    config = _config(tmp_path)
    config.eval = whole.config.eval
    folders = {name: whole.folders[name] for name in ("base", "tuned")}

    # The base is asked in five calls, two of which give its answers more room; killed in the next model's third.
    with (
        Listener(socket_path, once("evaluate", "answering", count=8)),
        pytest.raises(RaftError, match=r"EngineActor on .*: the process died"),
    ):
        evaluate_models(folders, config, whole.rows)

    def counted() -> tuple[float, float]:
        with closing(CompletionStore(tmp_path / "run" / CACHE_FILE)) as store:
            return store.counts().get(("answers", "hits"), 0), store.counts()["answers", "misses"]

    hits, kept = counted()
    # The commands start a dead actor again by themselves.
    resumed, printed = dict[str, dict[str, Any]](), StringIO()
    with Listener(socket_path, once("evaluate", "answering")):
        assert measure(folders, resumed, config, whole.rows, Bars(Console(file=printed, soft_wrap=True))) == {}
    assert printed.getvalue().count("it is started again") == 1
    assert "failed" not in printed.getvalue()
    assert hits == 0
    assert counted()[0] == kept < counted()[1] < 1.5 * kept, "what was finished was generated again"
    assert resumed.keys() == folders.keys()
    for name, block in resumed.items():
        assert block | {"seconds": {}} == whole.result[name] | {"seconds": {}}
        assert block["ifeval"]["samples"] == 2


@pytest.fixture(scope="module")
def with_choices(ray_cluster: None, tmp_path_factory: pytest.TempPathFactory) -> Evaluated:
    """Of the base, a perturbed copy, and an adapter on the base, apart and merged."""
    folder = tmp_path_factory.mktemp("choices")
    config = _config(folder)
    config.eval.ifeval_rows = config.eval.general_rows = 2
    base = models.resolve(models.TINY)
    tuned = _perturbed(base, folder / "tuned", config)
    adapter = f"{models.TINY} + {save_adapter(Path(base), folder / 'adapter')}"
    merged = shutil.copytree(models.resolve(adapter, config.model), folder / "merged")
    rows = [replace(row, choices=["red", "green", "blue and yellow"]) for row in _rows(["red", "green"] * 4)]
    return _evaluated(config, {"tuned": tuned, "base": base, "adapter": adapter, "merged": str(merged)}, rows)


def test_choices_are_measured_by_likelihood(with_choices: Evaluated) -> None:
    config, rows, result = with_choices.config, with_choices.rows, with_choices.result
    for name in ("base", "tuned"):
        folder, domain = with_choices.folders[name], result[name]["domain"]
        assert domain["metric"] == "choice"
        assert set(domain["metrics"]) == {"contains", "exact", "choice", "choice_norm", "letter"}
        assert domain["correct"] == domain["metrics"]["choice"]["correct"]
        expected = [_most_likely(folder, config, row.prompt, row.choices or []) == row.answer for row in rows]
        assert domain["correct"] == expected
        assert all(answer["correct"] in (True, False) for answer in result[name]["answers"])
    assert result["tuned"]["drift"]["kl"] > 0
    assert {"choices of base", "choices of tuned"} <= {stage for stage, _, _ in with_choices.seen}


def _most_likely(folder: str, config: Config, prompt: str, choices: list[str]) -> str:
    """By one forward a choice, in transformers."""
    model, tokenizer = models.load_model(folder, config.model), models.load_tokenizer(folder, config.model)
    chat = [{"role": "user", "content": prompt}]
    start = tokenizer.apply_chat_template(chat, add_generation_prompt=True, return_dict=False)

    def likelihood(choice: str) -> float:
        ids = tokenizer.encode(choice, add_special_tokens=False)
        with torch.no_grad():
            logprobs = model(torch.tensor([start + ids])).logits[0].log_softmax(-1)
        return float(sum(logprobs[len(start) + place - 1, token] for place, token in enumerate(ids)))

    return max(choices, key=likelihood)


def test_a_model_of_another_shape_is_refused_before_the_engine_starts(tmp_path: Path) -> None:
    from transformers import AutoConfig, AutoModelForCausalLM

    config = _config(tmp_path)
    base = models.resolve(models.TINY)
    settings = AutoConfig.from_pretrained(base)
    settings.num_hidden_layers = 1
    settings.layer_types = None
    AutoModelForCausalLM.from_config(settings).save_pretrained(tmp_path / "small")
    models.load_tokenizer(base, config.model).save_pretrained(tmp_path / "small")
    stages: list[str] = []
    with pytest.raises(ModelError, match=r"model\.layers\.1\."):
        evaluate_models(
            {"base": base, "small": str(tmp_path / "small")}, config, None, lambda stage, *_: stages.append(stage)
        )
    assert "engine" not in stages


@pytest.mark.parametrize("first", ["base", "other"])
def test_a_model_that_its_engine_computes_otherwise_is_not_measured(
    first: str, whole: Evaluated, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Also without a base, where nothing else asks for transformers."""

    class Stale(EngineActor):
        def load(self, folder: str) -> None:
            """Keeps the weights of the model before."""

    monkeypatch.setattr("actors.evaluate.answering.EngineActor", Stale)
    with pytest.raises(ModelError, match=r"tuned: vLLM and transformers compute it differently, by .* at most 0\.02"):
        evaluate_models({first: whole.folders["base"], "tuned": whole.folders["tuned"]}, _config(tmp_path), None)


def test_a_dead_engine_is_reported_with_actor_and_node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    class Dying(EngineActor):
        def ready(self) -> str:
            os._exit(1)

    monkeypatch.setattr("actors.evaluate.answering.EngineActor", Dying)
    with pytest.raises(RaftError, match=rf"EngineActor on node {cluster.here()} \(pid \d+\): the process died"):
        evaluate_models({"tuned": models.resolve(models.TINY)}, _config(tmp_path), None)


def test_an_actor_that_finds_no_place_is_reported_with_what_it_needs(tmp_path: Path) -> None:
    config = _config(tmp_path)
    config.rollout.num_cpus = 1000.0
    config.rollout.timeout = 3.0
    with pytest.raises(RaftError, match=r"EngineActor .*1000 CPUs.*no answer within 3 s; .* rollout\.timeout$"):
        evaluate_models({"tuned": models.resolve(models.TINY)}, config, None)


def test_a_task_that_hangs_is_named_and_leaves_its_place_to_the_next(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = _config(tmp_path)
    config.teacher.num_cpus, config.teacher.timeout = ray.cluster_resources()["CPU"] // 2 + 1, 3.0
    monkeypatch.setattr("actors.evaluate.evaluation._distance", lambda *_: time.sleep(600))
    with pytest.raises(RaftError, match=r"^weight distance of base .* 3 s; if it is slow, raise teacher\.timeout$"):
        evaluate_models({"base": models.resolve(models.TINY)}, config, None)
    options = cluster.sized_by(config.teacher)
    assert ray.get(ray.remote(lambda: "placed").options(**options).remote(), timeout=120) == "placed"


def test_an_adapter_on_its_base_is_measured_as_the_merged_model(with_choices: Evaluated) -> None:
    result = with_choices.result
    assert result["adapter"]["model"] == with_choices.folders["adapter"]
    assert result["adapter"]["drift"]["kl"] > 0
    layers = result["adapter"]["weight_distance"]["layers"]
    assert layers["0"] > 0
    assert layers["embed"] == layers["other"] == 0
    for key in result["adapter"].keys() - {"model", "identity", "seconds"}:
        assert result["adapter"][key] == result["merged"][key], key
