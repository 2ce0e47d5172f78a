"""The probes without Ray and without a model: second turns, samples, and answers that are resumed."""

import json
import shutil
from contextlib import contextmanager, nullcontext
from dataclasses import replace
from functools import cache
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from probe_fakes import completed

from actors.engine.completions import counting
from actors.evaluate import answering, evaluation
from actors.evaluate.results import check_inputs, input_hashes
from actors.generation import engines
from raft_ray import models
from raft_ray.config import Config, DomainMetric, settings
from raft_ray.data import Row
from raft_ray.errors import ConfigError
from raft_ray.evaluate import probes, probing
from raft_ray.evaluate.answers import answered_pairs
from raft_ray.evaluate.ifeval import load_prompts
from raft_ray.evaluate.measures import tracked_scores
from raft_ray.evaluate.questions import KINDS, OpenQuestion, Questions
from raft_ray.evaluate.validation import make_validation_set
from raft_ray.generation.cache import CACHE_FILE, CompletionStore
from raft_ray.generation.requests import SampledTokens
from raft_ray.report.details import summary_table, unscored


class Engine:
    """Answers every prompt with as many of `words` as it may, or else with an id that the prompt's length decides; dies
    when it is to answer the call `dies_at`."""

    words: list[int] = []  # noqa: RUF012
    dies_at = -1

    last: Any = None

    def __init__(self, *_: Any, **options: Any) -> None:
        self.options, Engine.last = options, self
        self.calls: list[dict[str, Any]] = []

    def generate(self, prompts: list[list[int]], *, max_new_tokens: list[int], **options: Any) -> list[SampledTokens]:
        if len(self.calls) == self.dies_at:
            raise RuntimeError("killed")
        self.calls.append({"prompts": prompts, **options})
        completions = []
        for ids, limit in zip(prompts, max_new_tokens, strict=True):
            assert 0 < limit <= self.options["context"] - len(ids)
            text = self.words or [len(ids) % 100 + 10]
            completions.append(SampledTokens(text[:limit], len(text) > limit))
        return completions

    def logprobs(self, prompt, answer):
        return [-1.0] * len(answer)

    def load_weights(self, path):
        self.folder = Path(path).name


@contextmanager
def in_process(name, kind, arguments, *_):
    actor = kind(*arguments)
    yield SimpleNamespace(call=lambda method, *given: getattr(actor, method)(*given), timeout=1.0)


@pytest.fixture
def config(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Config:
    monkeypatch.setattr("actors.engine.vllm_engine.Engine", Engine)
    monkeypatch.setattr(engines, "log_to_file", lambda *_: None)
    monkeypatch.setattr(engines, "use_threads", lambda _: None)
    monkeypatch.setattr(answering, "process", in_process)
    monkeypatch.setattr(answering, "remote_count", lambda _: nullcontext(SimpleNamespace(set=None)))
    made = Config()
    made.eval.facts_rows = 0
    made.model.path, made.run.dir = models.TINY, str(tmp_path)
    return made


@cache
def _store(folder):
    return CompletionStore(Path(folder, CACHE_FILE))


def _answered(config, asked, folder=models.TINY, is_base=False, store=None):
    """The scores and answers of a model, and its engine; what it wrote is kept in the run folder."""
    folder = models.resolve(folder)
    with answering.answering_engine(folder, config, asked, store or _store(config.run.dir)) as engine:
        run = engine.run(probing.make_probes(config, asked, engine.chat), lambda *_: None, is_base=is_base)
        check = engine.logprob_check(run.answers)
    pairs = answered_pairs(run.answers, "general")
    return SimpleNamespace(scores=run.scores, answers=run.answers, engine=Engine.last, check=check, pairs=pairs)


@pytest.mark.parametrize("written", ["Hello.", "<think>\n</think>Hello."])
def test_second_turns_follow_the_own_first_answer_without_its_thinking_and_one_without_room_stays_unanswered(
    config: Config, monkeypatch: pytest.MonkeyPatch, written: str
) -> None:
    config.model.context = 100
    config.eval.open_max_new_tokens = 20
    tokenizer = models.load_tokenizer(models.resolve(models.TINY), config.model)
    monkeypatch.setattr(Engine, "words", tokenizer.encode(written, add_special_tokens=False))
    turns = [("One turn?",), ("Say hi.", "Again."), ("Say hi.", "word " * 90)]
    questions = [OpenQuestion(one, (None,) * len(one)) for one in turns]
    asked = Questions([], [], ["word " * 200], open=questions)
    model = _answered(config, asked)
    cases = evaluation.Evaluation({}, config, asked, {}, None, None)._for_judges(model.answers)
    assert [(case.question, case.candidate) for case in cases["open"]] == [
        ("One turn?", "Hello."),
        ("Say hi.", "Hello."),
        ("User: Say hi.\n\nAssistant: Hello.\n\nUser: Again.", "Hello."),
        ("Say hi.", "Hello."),
        (f"User: Say hi.\n\nAssistant: Hello.\n\nUser: {'word ' * 90}", ""),
    ]
    assert model.scores["too_long"] == {"domain": 0, "ifeval": 0, "general": 1, "open": 1}
    assert model.scores["truncated"] == {"open": 0.0}
    assert model.pairs == []
    first, second = (call["prompts"] for call in model.engine.calls)
    assert (len(first), len(second)) == (2, 1)  # Equal turns are asked once.
    read = tokenizer.decode(second[0])
    assert read.index("Say hi.") < read.index("Hello.") < read.index("Again.")


def test_one_response_is_right_for_one_label_during_and_after_a_training(
    config: Config, monkeypatch: pytest.MonkeyPatch
) -> None:
    chat, response = models.load_chat(models.resolve(models.TINY), config.model), "It is very good."
    monkeypatch.setattr(Engine, "words", chat.tokenizer.encode(response, add_special_tokens=False))
    rows = [Row(0, 1, [{"role": "user", "content": "How?"}], label, [label]) for label in ["good", "very good"] * 2]
    assert _answered(config, Questions(rows, [], [])).scores["domain"]["contains"] == [False, True] * 2
    config.eval.validation_ifeval_rows = 0
    run = completed(make_validation_set(config, chat, 1000, rows).begin(), lambda *_: response)
    assert run.scores["domain"]["contains"] == [False, True] * 2


def test_an_engine_is_probed_also_where_every_prompt_is_long(config: Config) -> None:
    model = _answered(config, Questions([], [], ["7" * 300]))
    ((prompt, answer),), probe = model.pairs, model.check
    assert len(prompt) > 256
    assert (probe.prompt, probe.answer) == (prompt[:128] + prompt[-128:], answer)


@pytest.mark.parametrize("kind", KINDS)
def test_answers_that_a_limit_cuts_off_are_told_with_its_key(
    config: Config, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    monkeypatch.setattr(Engine, "words", [20, 21, 22] * 11)
    setattr(config.eval, f"{kind}_max_new_tokens", 2)
    config.eval.ifeval_samples = 2
    row = Row(0, 1, [{"role": "user", "content": "Why?"}], "So.", ["So."])
    asked = Questions([row], load_prompts(2, seed=0), ["Hi"], open=[OpenQuestion(("Hi", "Again"), (None, None))])
    shares = _answered(config, asked).scores["truncated"]
    assert shares == {each: float(each == kind) for each in KINDS}
    [told] = unscored({"raft": {"truncated": shares}})
    assert f"eval.{kind}_max_new_tokens" in told
    assert told.endswith(": RAFT 100%.")


def _sums(count: int) -> Questions:
    rows = [Row(n, n + 1, [{"role": "user", "content": f"Sum {n:02}?"}], "42", ["42"]) for n in range(count)]
    return Questions(rows, [], ["Hi"])


def _wordy(config: Config, monkeypatch: pytest.MonkeyPatch, rows: dict[str, int]) -> None:
    """Has each model reach 42 at once, but only after 20 tokens on as many questions as `rows` gives for its folder."""
    chat = models.load_chat(models.resolve(models.TINY), config.model)
    brief, padding = chat.content("42"), chat.content("\n")[-1:] * 20

    def generate(self: Any, prompts: list[list[int]], *, max_new_tokens: list[int], **_: Any) -> list[SampledTokens]:
        wordy = [f"Sum {n:02}?" for n in range(rows[getattr(self, "folder", "base")])]
        self.calls.append(max_new_tokens)
        texts = [padding * any(one in chat.tokenizer.decode(ids) for one in wordy) + brief for ids in prompts]
        return [SampledTokens(ids[:most], len(ids) > most) for ids, most in zip(texts, max_new_tokens, strict=True)]

    monkeypatch.setattr(Engine, "generate", generate)
    config.eval.domain_max_new_tokens, config.eval.general_max_new_tokens = 4, 3
    config.eval.entailment_model, config.eval.batch = None, 10


@pytest.mark.parametrize(
    ("wordy", "right", "calls"),
    [(2, 18, [[3], [4] * 10, [4] * 10]), (3, 20, [[3], [4] * 10, [4] * 10, [16] * 3, [64] * 3])],
)
def test_cut_answers_are_written_again_with_more_room_if_they_are_more_than_a_tenth(
    config: Config, monkeypatch: pytest.MonkeyPatch, wordy: int, right: int, calls: list[list[int]]
) -> None:
    _wordy(config, monkeypatch, {"base": wordy})
    model = _answered(config, _sums(20))

    assert sum(model.scores["domain"]["contains"]) == right
    assert model.engine.calls == calls


@pytest.mark.parametrize("wordy", [{"base": 20, "tuned": 1}, {"base": 1, "tuned": 20}])
def test_every_model_gets_the_room_that_any_of_them_needs(
    config: Config, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, wordy: dict[str, int]
) -> None:
    _wordy(config, monkeypatch, wordy)
    folders = {name: str(shutil.copytree(models.resolve(models.TINY), tmp_path / name)) for name in wordy}
    monkeypatch.setattr(models, "model_identity", str)

    blocks: dict[str, Any] = {name: {"seconds": {}} for name in folders}
    evaluation.Evaluation(folders, config, _sums(20), blocks, lambda *_: None, _store(config.run.dir)).answer()

    assert [(sum(block["domain"]["contains"]), block["token_limit"]) for block in blocks.values()] == [(20, 64)] * 2


def test_answers_that_speak_of_a_context_which_their_chat_lacks_are_counted(
    config: Config, monkeypatch: pytest.MonkeyPatch
) -> None:
    chat = models.load_chat(models.resolve(models.TINY), config.model)
    monkeypatch.setattr(Engine, "words", chat.content("According to the passage, 42."))
    config.eval.entailment_model = None
    asked = replace(_sums(2), general=["Hi", "The sum is 42. What is it?"])

    assert _answered(config, asked).scores["hidden_context"] == {"answers": 3, "n": 4}


def test_each_model_is_asked_by_its_own_chat_template(
    config: Config, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    other = Path(shutil.copytree(models.resolve(models.TINY), tmp_path / "other"))
    template = other / "chat_template.jinja"
    template.write_text(template.read_text().replace("<|im_start|>", "<|im_start|>the "))
    folders = {"base": models.resolve(models.TINY), "other": str(other)}
    monkeypatch.setattr(models, "model_identity", str)
    blocks: dict[str, Any] = {name: {"seconds": {}} for name in folders}
    evaluation.Evaluation(
        folders, config, Questions([], [], ["Hi"]), blocks, lambda *_: None, _store(tmp_path)
    ).answer()
    tokenizer = models.load_tokenizer(str(other), config.model)
    first, second = (tokenizer.decode(call["prompts"][0]) for call in Engine.last.calls)
    assert second == first.replace("<|im_start|>", "<|im_start|>the ")


def test_a_model_that_computes_otherwise_with_the_same_weights_has_an_engine_of_its_own(
    config: Config, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folders = {name: str(tmp_path / name) for name in ("base", "longer", "tuned")}
    rope = {"rope_type": "default", "rope_theta": 1e6}
    for folder, changes in zip(
        folders.values(), ({}, {"rope_parameters": rope}, {"use_cache": False, "torch_dtype": "float16"}), strict=True
    ):
        path = Path(shutil.copytree(models.resolve(models.TINY), folder)) / "config.json"
        path.write_text(json.dumps(json.loads(path.read_text()) | changes))
    loaded: list[list[str]] = []

    def start(name, kind, arguments, *_):
        loaded.append([arguments[0].folder])
        return in_process(name, kind, arguments)

    monkeypatch.setattr(answering, "process", start)
    monkeypatch.setattr(engines.EngineActor, "load", lambda _, folder: loaded[-1].append(folder))
    blocks: dict[str, Any] = {name: {"seconds": {}} for name in folders}
    asked = Questions([], [], ["Hi"])
    evaluation.Evaluation(folders, config, asked, blocks, lambda *_: None, _store(tmp_path)).answer()
    base, longer, tuned = folders.values()
    assert loaded == [[base, base, tuned], [longer, longer]]


def test_a_model_alone_that_may_not_fit_one_gpu_is_said_to_be_unchecked(
    config: Config, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr(evaluation, "process")
    config.rollout.tensor_parallel = 2
    evaluation.Evaluation({"model": "large"}, config, Questions([], [], ["Hi"]), {}, lambda *_: None, None).score(None)
    assert "vLLM is not compared with transformers" in caplog.text


@pytest.mark.parametrize(("metric", "correct"), [("choice", [True, False]), ("exact", [False, False])])
def test_an_answer_is_marked_by_what_its_text_says(config: Config, metric: str, correct: list[bool]) -> None:
    """Also where accuracy is that of the likeliest choices."""
    config.eval.domain_metric = DomainMetric(metric)
    grades = {"contains": [True, False], "exact": [False, False], "choice": [False, True]}
    block: dict[str, Any] = {"domain": grades, "answers": [{"answer": "It is red."}, {"answer": "Blue."}]}
    evaluation._summarise(block, config, [])
    assert block["domain"]["correct"] == grades[metric]
    assert [answer["correct"] for answer in block["answers"]] == correct


def test_samples_have_seeds_and_batches_of_their_own_and_leave_all_else_as_it_is(config: Config) -> None:
    prompts = load_prompts(50, seed=0)

    def asked(samples: int, temperature: float = 0.0) -> tuple[list[tuple[int, float]], list[Any]]:
        """The size and temperature of the engine's calls, and their seeds."""
        config.eval.ifeval_samples, config.eval.temperature = samples, temperature
        config.run.dir += "/next"
        model = _answered(config, Questions([], prompts, [f"Hello {i}?" for i in range(70)]))
        found = model.scores
        assert (found["ifeval"]["n"], found["ifeval"]["samples"]) == (50, samples)
        assert found["too_long"]["ifeval"] == 0
        calls = model.engine.calls
        sizes = [(len(call["prompts"]), call["temperature"]) for call in calls]
        return sizes, [call["seeds"] for call in calls]

    assert asked(1) == ([(60, 0.0), (60, 0.0)], [None, None])
    sizes, (none, *seeds) = asked(4)
    assert (sizes, none) == ([(70, 0.0), (67, 0.7), (67, 0.7), (66, 0.7)], None)
    assert len({seed for some in seeds for seed in some}) == 200
    assert [temperature for _, temperature in asked(4, temperature=1.0)[0]] == [1.0] * 4
    config.eval.batch = 256
    sizes, (_, together) = asked(4)
    assert sizes == [(70, 0.0), (200, 0.7)]
    assert together == [seed for some in seeds for seed in some]


def _evaluated(config: Config, folder: str = models.TINY, **asked: Any) -> tuple[dict[str, Any], int]:
    """What was measured, and how many answers were generated for it."""
    for key, value in {"ifeval_samples": 2, **asked}.items():
        setattr(config.eval, key, value)
    questions = Questions([], load_prompts(60, seed=0), [f"Hello {i}?" for i in range(60)])
    model = _answered(config, questions, folder)
    return model.scores, sum(len(call["prompts"]) for call in model.engine.calls)


def test_a_killed_evaluation_takes_the_calls_that_it_has_made_and_ends_as_the_whole_one(
    config: Config, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    whole = _evaluated(config)
    assert whole[1] == 180
    config.run.dir = str(tmp_path / "cut")
    monkeypatch.setattr(Engine, "dies_at", 2)
    with pytest.raises(RuntimeError, match="killed"):
        _evaluated(config)
    monkeypatch.setattr(Engine, "dies_at", -1)
    assert _evaluated(config) == (whole[0], 60)
    assert _evaluated(config) == (whole[0], 0)


@pytest.mark.parametrize(
    ("asked", "generated"),
    [
        ({"temperature": 1.0}, 180),
        ({"general_max_new_tokens": 9}, 60),
        # Decides nothing that a model writes.
        ({"samples": 1}, 0),
    ],
)
def test_only_answers_with_the_same_settings_are_taken(config, asked, generated):
    _evaluated(config)
    assert _evaluated(config, **asked)[1] == generated


def test_no_answer_of_other_weights_is_taken(config: Config, tmp_path: Path, tiny_model: Path) -> None:
    _evaluated(config)
    shutil.copytree(tiny_model, tmp_path / "same")
    assert _evaluated(config, str(tmp_path / "same"))[1] == 0
    weights = tmp_path / "same" / "model.safetensors"
    content = weights.read_bytes()
    weights.write_bytes(content[:-1] + bytes([content[-1] ^ 1]))
    assert _evaluated(config, str(tmp_path / "same"))[1] == 180


def test_no_answer_of_another_vllm_is_taken(config: Config, monkeypatch: pytest.MonkeyPatch) -> None:
    _evaluated(config)
    monkeypatch.setattr("actors.evaluate.answering.VLLM", [])
    assert _evaluated(config)[1] == 180


def _question(answer: str) -> Row:
    return Row(0, 1, [{"role": "user", "content": "Fe?"}], answer, [answer])


def test_other_questions_prompts_and_judges_behind_the_same_keys_are_refused_by_key(tmp_path: Path) -> None:
    for name in ("general.jsonl", "open.jsonl"):
        (tmp_path / name).write_text('{"prompt": "Hello?"}\n')
    (tmp_path / "judge.txt").write_text("{prompt} {answer} {candidate}")
    config = settings.load(
        "smoke",
        [
            f"run.dir={tmp_path}",
            f"eval.general={tmp_path}/general.jsonl",
            f"eval.open={tmp_path}/open.jsonl",
            f"eval.judge_prompt={tmp_path}/judge.txt",
            "eval.general_rows=null",
            "eval.judges=[strong]",
            "refine.models={strong: {base_url: 'http://localhost', model: m}}",
        ],
    )
    config.run.resume = True
    check_inputs(config, [_question("iron")])  # nothing is there yet
    measured = {"main": "raft", "inputs": input_hashes(config, [_question("iron")]), "methods": {"base": {}}}
    (tmp_path / "eval.json").write_text(json.dumps(measured))
    check_inputs(config, [_question("iron")])
    for name in ("general.jsonl", "open.jsonl"):
        (tmp_path / name).write_text('{"prompt": "Good bye?"}\n')
    (tmp_path / "judge.txt").write_text("Score: {prompt} {answer} {candidate}")
    config.refine.models["strong"].model = "n"
    with pytest.raises(ConfigError) as refused:
        check_inputs(config, [_question("steel")])
    assert str(refused.value) == (
        f"data.test, eval.general, eval.open, eval.judge_prompt, eval.judges: the content has changed since "
        f"{tmp_path}/eval.json was measured; put the old content back, or remove that file to measure all models anew"
    )


def test_a_base_model_answers_general_prompts_once_for_all_tables(config, tiny_model, tmp_path, monkeypatch):
    monkeypatch.setenv("RAFT_RAY_CACHE", str(tmp_path / "cache"))
    monkeypatch.delenv("RAFT_RAY_REUSE")

    runs = (tmp_path / f"run{number}" for number in count())

    def calls(question, is_base=True):
        row = Row(0, 1, [{"role": "user", "content": question}], "A", ["A"])
        model = _answered(config, Questions([row], [], ["Say hi."]), str(tiny_model), is_base, _store(next(runs)))
        assert model.pairs
        return len(model.engine.calls)

    assert [calls("One?"), calls("One?"), calls("Another?"), calls("One?", is_base=False)] == [2, 0, 1, 2]
    config.eval.general_max_new_tokens -= 1
    assert calls("One?") == 1
    config.run.seed += 1
    assert calls("One?") == 0
    config.eval.temperature = 0.7
    assert [calls("One?"), calls("One?")] == [2, 0]
    config.run.seed += 1
    assert calls("One?") == 2


def test_the_bar_moves_with_each_answers_tokens_and_counts_an_ended_answer_whole():
    shown = []
    before_step = counting(shown.append, [4] * 8)
    for written in ([0] * 8, [1] * 8, [1] * 4 + [2] * 4, [1] * 4 + [3] * 4):
        before_step(written)
    assert shown == [0, 2, 6, 7]


GREETING = """
from raft_ray.evaluate.answers import AnswerId
from raft_ray.evaluate.measures import Measure
from raft_ray.evaluate.probing import Probe, Question


class GreetingProbe(Probe):
    measures = [Measure(name="greets", path="greeting.length", label="greeting", heading=("Manners", "greeting"))]

    def questions(self, answers):
        return {AnswerId("greeting", 0): Question([{"role": "user", "content": "Good morning!"}], 8)}

    def scores(self, answers):
        return {"greeting": {"length": len(answers[AnswerId("greeting", 0)].token_ids) / 8}}
"""


def test_a_new_probe_is_one_file_that_validation_the_evaluation_and_the_outputs_find(config, tmp_path, monkeypatch):
    (tmp_path / "greeting_probe.py").write_text(GREETING)
    monkeypatch.setattr(probes, "__path__", [*probes.__path__, str(tmp_path)])
    monkeypatch.setattr(probing, "probe_classes", cache(probing.probe_classes.__wrapped__))
    config.eval.validation_ifeval_rows, config.eval.entailment_model = 0, None
    scores = _answered(config, Questions([], [], ["Hi"])).scores
    chat = models.load_chat(models.resolve(models.TINY), config.model)
    validation = make_validation_set(config, chat, 1000, _sums(2).domain)
    table = summary_table({"main": "raft", "methods": {"raft": scores}})

    assert tracked_scores(scores)["greeting/length"] == 1 / 8
    assert validation.figures(completed(validation.begin()))["greets"] == 1 / 8
    assert any("greeting" in str(cell) for column in table.columns for cell in column.cells)
