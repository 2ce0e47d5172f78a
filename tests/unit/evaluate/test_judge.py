"""A judge of the evaluation, without Ray and without a model."""

import json
from collections.abc import Callable, Sequence
from copy import deepcopy
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from faulty_server import fails, faulty_server

from actors.evaluate import evaluation as module
from actors.evaluate.evaluation import Evaluation
from actors.generation.engines import model_of, plan_pool
from raft_ray.config import Config, RefineModelConfig
from raft_ray.data import Row
from raft_ray.errors import ConfigError, RaftError
from raft_ray.evaluate.judged import BATCH_SIZE, JudgeResult, judge_answers
from raft_ray.evaluate.questions import OpenQuestion, Questions
from raft_ray.generation.cache import CachedGenerate, CompletionStore
from raft_ray.generation.requests import Completion, Generate, Request
from raft_ray.refine.judges import Case


@pytest.fixture
def config(tmp_path: Path, tiny_model: Path) -> Config:
    """With prompts that show what they are filled with."""
    made = Config()
    made.model.path = str(tiny_model)
    made.refine.models = {
        "far": RefineModelConfig(base_url="http://x", model="m", output_cost=1e6),
        "near": RefineModelConfig(path=str(tiny_model), num_cpus=3),
    }
    for key, kind in (("judge_prompt", "D"), ("open_prompt", "O")):
        (tmp_path / f"{key}.txt").write_text(kind + " {prompt}{answer}{candidate}")
        setattr(made.eval, key, str(tmp_path / f"{key}.txt"))
    return made


class _Model:
    """A model that replies by a function of the prompt."""

    def __init__(self, reply: Callable[[str], Completion]) -> None:
        self.reply = reply
        self.asked: list[list[str]] = []
        self.limits: list[int] = []

    def __call__(self, requests: Sequence[Request], *, max_new_tokens: int, **_: Any) -> list[Completion]:
        texts = [request.chat[-1]["content"] for request in requests]
        self.asked.append(texts)
        self.limits.append(max_new_tokens)
        return [self.reply(text) for text in texts]


def _judged(
    config: Config,
    store: CompletionStore,
    model: Generate,
    domain: list[Case],
    opened: Sequence[Case] = (),
    whose: str = "sft",
    identity: str = "m",
    report: Callable[[int, int], None] = lambda done, total: None,
) -> dict[str, JudgeResult]:
    cached = partial(CachedGenerate, model, identity, store, "judge far", scope=whose)
    return judge_answers(config, "far", cached, {"domain": domain, "open": list(opened)}, report)


@pytest.fixture
def store(tmp_path: Path) -> CompletionStore:
    return CompletionStore(tmp_path / "cache.sqlite")


def _grade(text: str) -> Completion:
    return Completion("no" if "bad" in text else json.dumps({"reason": "so it is", "score": 0.7}), output_tokens=1)


def test_a_judge_reads_domain_and_open_answers_with_their_own_prompts_and_starts_anew_with_every_model(
    config: Config, store: CompletionStore
) -> None:
    model, seen = _Model(_grade), []
    domain = [Case("q", "a", "bad" if number == 0 else f"good {number}") for number in range(2 * BATCH_SIZE + 2)]
    found = _judged(config, store, model, domain, [Case("q", "a", "c")], report=lambda *now: seen.append(now))
    # No batch of two: an endpoint that fails at both would seem to fail altogether.
    assert [len(texts) for texts in model.asked] == [65, 65, 1]
    assert seen == [(0, 131), (65, 131), (130, 131), (131, 131)]
    assert (model.asked[0][0], model.asked[2]) == ("D qabad", ["O qac"])
    assert found["domain"].scores == [None, *[0.7] * 129]
    assert found["domain"].reasons == ["", *["so it is"] * 129]
    assert (found["domain"].failures, found["domain"].usage["cost"]) == ({"not_json": 1}, 130.0)
    assert (found["open"].scores, found["open"].failures, found["open"].usage["cost"]) == ([0.7], {}, 1.0)

    again = _judged(config, store, model, [Case("q", "a", "good")], whose="raft")
    assert (again["domain"].scores, again["domain"].failures, again["domain"].usage["cost"]) == ([0.7], {}, 1.0)
    assert again["open"].scores == []


def test_a_grade_has_the_tokens_that_the_config_gives_it_and_one_that_is_cut_off_is_a_failure(
    config: Config, store: CompletionStore
) -> None:
    config.eval.judge_max_new_tokens = 12
    whole = json.dumps({"reason": "fine", "score": 0.7})
    model = _Model(lambda text: Completion(whole[: 12 if "long" in text else None], True))
    found = _judged(config, store, model, [Case("q", "a", "long"), Case("q", "a", "short")])["domain"]
    assert model.limits == [12]
    # The short one came to its end with its last token.
    assert (found.scores, found.failures) == ([None, 0.7], {"truncated": 1})


def test_what_a_judge_said_of_an_answer_is_not_asked_for_again(config: Config, store: CompletionStore) -> None:
    good, bad = Case("q", "a", "good"), Case("q", "a", "bad")

    def read(config: Config, domain: Sequence[Case] = (good, bad), **others: str) -> tuple[int, dict[str, JudgeResult]]:
        model = _Model(_grade)
        found = _judged(config, store, model, list(domain), [good], **others)
        return sum(map(len, model.asked)), found

    asked, first = read(config)
    assert (asked, first["domain"].usage["asks"], first["domain"].usage["output_tokens"]) == (3, 2, 2)
    asked, again = read(config)
    assert asked == 0
    for kind in ("domain", "open"):
        before, now = ((one[kind].scores, one[kind].reasons, one[kind].failures) for one in (first, again))
        assert now == before
        assert again[kind].usage == {"asks": 0, "input_tokens": 0, "output_tokens": 0, "cost": 0.0}

    longer, seeded = deepcopy(config), deepcopy(config)
    longer.eval.judge_max_new_tokens += 1
    seeded.run.seed += 1
    assert [read(longer)[0], read(seeded)[0], read(config, whose="raft")[0], read(config, identity="n")[0]] == [3] * 4
    assert read(config, [good, Case("q", "a", "better")])[0] == 1


def test_an_empty_answer_is_worth_nothing_and_no_judge_reads_it(config: Config, store: CompletionStore) -> None:
    model, empty = _Model(_grade), Case("q", "a", " \n")
    found = _judged(config, store, model, [empty, Case("q", "a", "good"), empty], [empty])
    assert model.asked == [["D qagood"]]
    assert (found["domain"].scores, found["domain"].failures) == ([0, 0.7, 0], {})
    assert (found["open"].scores, found["open"].reasons) == ([0], ["The answer is empty."])


def test_an_answer_of_which_a_judge_said_nothing_is_asked_about_again(config: Config, store: CompletionStore) -> None:
    replies = {"D qab": Completion("", failed="HTTP 500"), "D qac": _grade("")}
    model, answers = _Model(lambda text: replies[text]), [Case("q", "a", "b"), Case("q", "a", "c")]
    assert _judged(config, store, model, answers)["domain"].failures == {"failed": 1}
    replies["D qab"] = _grade("")
    found = _judged(config, store, model, answers)["domain"]
    assert (found.scores, found.failures, found.usage["asks"]) == ([0.7, 0.7], {}, 1)
    assert model.asked == [["D qab", "D qac"], ["D qab"]]


@pytest.mark.parametrize(
    ("status", "kind", "words"),
    [
        (500, RaftError, r"refine\.models\.far: .* answered none of 2"),
        (404, ConfigError, r"refine\.models\.far\.base_url .* refuses"),
    ],
)
def test_a_judge_that_answers_nothing_ends_the_evaluation_with_its_name(
    config: Config, store: CompletionStore, monkeypatch: pytest.MonkeyPatch, status: int, kind: type, words: str
) -> None:
    monkeypatch.setenv("NO_PROXY", "127.0.0.1")
    with faulty_server(fails(status)) as down:
        config.refine.models["far"] = RefineModelConfig(base_url=down.url, model="m", retries=0)
        with pytest.raises(kind, match=words):
            _judged(config, store, model_of(config.refine, "far", {}), [Case("q", "a", "c"), Case("q", "a", "d")])


def test_a_local_judge_has_its_engines_resources(config: Config) -> None:
    config.rollout.num_cpus = 2
    assert plan_pool(config, "self").resources.num_cpus == 2
    assert plan_pool(config, "near").resources.num_cpus == 3


def test_engines_of_stage_1_that_share_a_gpu_share_its_memory(config: Config) -> None:
    def shares() -> list[float]:
        return [plan_pool(config, name).resources.gpu_memory_utilization for name in ("self", "near")]

    config.rollout.num_gpus, config.rollout.gpu_memory_utilization = 0.4, 0.85
    config.refine.models["near"].num_gpus = 0.5
    assert shares() == pytest.approx([0.85, 0.45])
    config.refine.fuser = "near"
    assert shares() == pytest.approx([0.36, 0.45])


def test_every_model_gets_what_every_judge_says_of_its_own_answers(monkeypatch: pytest.MonkeyPatch) -> None:
    config = Config()
    config.eval.judges = ["big", "small"]
    row = Row(0, 1, [{"role": "user", "content": "q"}], "a", ["a"])
    asked = Questions([row], [], [], open=[OpenQuestion(("Sing.",), (None,))])
    scores = {("big", "base"): (0.0, 0.4), ("small", "base"): (0.2, 0.6), ("big", "raft"): (0.8, 0.8)}

    def said(_: Any, judge: str, answered: dict[str, Any]) -> dict[str, dict[str, JudgeResult]]:
        return {
            name: {
                kind: JudgeResult([score], [f"{judge} on {name}"], {}, {})
                for kind, score in zip(("domain", "open"), scores.get((judge, name), (1.0, 1.0)), strict=True)
            }
            for name in answered
        }

    monkeypatch.setattr(Evaluation, "judged_by", said)
    measured: dict[str, dict[str, Any]] = {name: {"domain": {}} for name in ("base", "raft")}
    evaluation = Evaluation(dict.fromkeys(measured, "folder"), config, asked, measured, lambda *_: None, None)
    evaluation.judge({name: {"domain": [], "open": [Case("Sing.", "(none)", f"{name} sings")]} for name in measured})
    assert [measured[name]["domain"]["judged"] for name in measured] == [[False], [True]]
    assert [measured[name]["open"]["score"] for name in measured] == [0.5, 0.9]
    assert measured["raft"]["judged"]["judges"]["big"]["right"] == 1.0
    (sample,) = measured["base"]["open_answers"]
    assert (sample["score"], sample["turns"][0]["answer"]) == (0.5, "base sings")
    assert sample["turns"][0]["judges"] == {
        "big": {"score": 0.4, "reason": "big on base"},
        "small": {"score": 0.6, "reason": "small on base"},
    }
    # Of many open answers a seeded subset is shown, each with its own grade.
    config.eval.samples = 3
    many = Questions([], [], [], open=[OpenQuestion((f"{i}?",), (None,)) for i in range(20)])
    grades = JudgeResult([i / 20 for i in range(20)], [""] * 20, {}, {})
    monkeypatch.setattr(Evaluation, "judged_by", lambda *_: {"base": {"open": grades}})
    evaluation = Evaluation({"base": "f"}, config, many, measured, lambda *_: None, None)
    evaluation.judge({"base": {"open": [Case("", "", "")] * 20}})
    shown = [(one["turns"][0]["prompt"], one["score"]) for one in measured["base"]["open_answers"]]
    assert shown == [(f"{i}?", i / 20) for i in module.subset(range(20), 3, config.run.seed)]
