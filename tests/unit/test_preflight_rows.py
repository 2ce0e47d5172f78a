"""Rows that a method, a measure or a chat template cannot use are named before anything starts."""

import json
import re
from pathlib import Path
from typing import Any
from unittest.mock import create_autospec

import pytest
from architectures.tokenizers import TOKENIZERS
from own_config import on_rows
from transformers import PreTrainedTokenizerBase as Base

from raft_ray import models
from raft_ray.checks.preflight import check_targets, preflight
from raft_ray.config import Config, DomainMetric, ModelConfig, settings
from raft_ray.config.scope import Scope
from raft_ray.data import Row
from raft_ray.errors import ConfigError, DataError
from raft_ray.evaluate.choice_questions import choice_scores, encode_domain
from raft_ray.evaluate.ifeval import load_prompts
from raft_ray.evaluate.questions import Questions
from raft_ray.generation.embed import make_embedder
from raft_ray.models.chat import Chat
from raft_ray.models.likelihood import Chosen

PLAIN: dict[str, object] = {"prompt": "What?", "answer": "This."}
OTHER: dict[str, object] = {"prompt": "Who?", "answer": "They."}
QUESTION: dict[str, object] = {"prompt": "Which colour has grass?", "answer": "green", "choices": ["red", "green"]}

TEMPLATE = (
    "{%% for m in messages %%}%s<|im_start|>{{ m.role }}\n{{ m.content }}<|im_end|>\n%s{%% endfor %%}"
    "{%% if add_generation_prompt %%}<|im_start|>assistant\n{%% endif %%}"
)
ANY_ROLE = TEMPLATE % ("", "")
KNOWN_ROLES = TEMPLATE % ("{% if m.role in ['system', 'user', 'assistant'] %}", "{% endif %}")
STRICT = TEMPLATE % ("{% if m.role == 'developer' %}{{ raise_exception('unknown role') }}{% endif %}", "")


def _written(path: Path, *rows: dict[str, object]) -> Path:
    path.write_text("".join(json.dumps(row) + "\n" for row in rows))
    return path


def _tested(folder: Path, questions: list[dict[str, object]], *overrides: str) -> Config:
    _written(folder / "test.jsonl", *questions)
    return on_rows(folder, [OTHER], f"data.test={folder}/test.jsonl", *overrides)


def test_choices_reach_the_evaluation(tmp_path: Path) -> None:
    test = preflight(_tested(tmp_path, [QUESTION], "eval.domain_metric=letter")).test
    assert test[0].choices == ["red", "green"]


def test_an_unanswerable_question_needs_no_choices_and_causes_no_warning(tmp_path: Path) -> None:
    prepared = preflight(_tested(tmp_path, [QUESTION, {"prompt": "When?", "answer": ""}], "eval.domain_metric=letter"))
    assert [row.is_unanswerable for row in prepared.test] == [False, True]
    assert prepared.notes == preflight(_tested(tmp_path, [QUESTION], "eval.domain_metric=letter")).notes


@pytest.mark.parametrize("metric", ["choice", "letter"])
def test_a_row_without_choices_is_named(tmp_path: Path, metric: str) -> None:
    rows = [QUESTION, PLAIN]
    with pytest.raises(ConfigError, match=rf"eval\.domain_metric={metric}: line 2 of .* names no choices"):
        preflight(_tested(tmp_path, rows, f"eval.domain_metric={metric}"))
    assert preflight(_tested(tmp_path, rows, "eval.domain_metric=exact")).test is not None


def test_more_choices_than_letters_are_refused_where_the_letter_counts(tmp_path: Path) -> None:
    row = {**QUESTION, "choices": ["green", *(f"colour {number}" for number in range(10))]}
    with pytest.raises(ConfigError, match=r"domain_metric=letter: line 2 of .* more than 10 choices"):
        preflight(_tested(tmp_path, [QUESTION, row], "eval.domain_metric=letter"))
    assert preflight(_tested(tmp_path, [QUESTION, row], "eval.domain_metric=choice")).test is not None


def test_letters_are_measured_only_where_every_choice_has_one(tiny_model: Path) -> None:
    def row(choices: int) -> Row:
        names = [f"colour {number}" for number in range(choices)]
        return Row(0, 1, [{"role": "user", "content": "Which?"}], names[-1], [names[-1]], names)

    for choices, measures in ((10, ["choice", "letter"]), (11, ["choice"])):
        chat = models.load_chat(str(tiny_model), ModelConfig())
        assert list(encode_domain([row(choices), row(2)], chat)) == measures


def test_every_choice_that_is_among_the_answers_is_right_to_a_question_that_was_read_whole() -> None:
    row = Row(0, 1, [{"role": "user", "content": "Which?"}], "red", ["red", "crimson"], ["blue", "crimson", "red"])
    asked = Questions([row] * 4, [], [])
    cut = Chosen([], 1, 1, shortened=True)
    chosen = {
        "choice": [Chosen([], 0, 1), Chosen([], 1, 0), Chosen([], 2, 0), cut],
        "letter": [Chosen([], 2, 0), Chosen([], 0, 0), cut, cut],
    }
    assert choice_scores(asked, chosen, DomainMetric.auto)["domain"] == {
        "choice": [False, True, True, False],
        "choice_norm": [True, False, False, False],
        "letter": [True, False, False, False],
    }
    for metric, told in (("auto", {"domain": 1}), ("letter", {"domain": 2}), ("contains", {})):
        assert choice_scores(asked, chosen, DomainMetric(metric))["too_long"] == told


@pytest.mark.parametrize(
    ("choices", "ended"), [(["10", "2", "1"], True), (["red and blue", "red"], True), (["1", "2", "2"], False)]
)
def test_a_choice_that_begins_with_another_can_be_the_most_likely(choices: list[str], ended: bool) -> None:
    row = Row(0, 1, [{"role": "user", "content": "Which?"}], choices[0], choices[:1], choices)
    chat = Chat(TOKENIZERS["zephyr"]())
    (question,) = encode_domain([row], chat)["choice"]
    assert [ids[-1] == chat.end_id for ids in question.continuations] == [ended] * len(choices)


def test_a_choice_is_read_as_the_template_writes_an_answer() -> None:
    row = Row(0, 1, [{"role": "user", "content": "Which?"}], "green", ["green"], ["green", "red"])
    chat = Chat(TOKENIZERS["zephyr"]())
    (question,) = encode_domain([row], chat)["choice"]
    read = chat.tokenizer.decode([*question.context, *question.continuations[0]])
    assert read == "<|user|>\nWhich?</s>\n<|assistant|>\ngreen"


def test_an_embedder_that_cannot_tell_answers_of_the_rows_language_apart_is_named(tmp_path: Path) -> None:
    hindi = ["कुत्ते रोज मांस खाना पसंद करते हैं।", "राष्ट्रपति पिछले साल चुने गए थे।", "घाव को साफ पानी से धोकर ढक दें।"]
    english = ["Dogs like to eat meat every day.", "The president was elected last year.", "Wash and cover the wound."]

    def notes(answers: list[str], *overrides: str) -> list[str]:
        rows = [{"prompt": "What?", "answer": answer} for answer in answers]
        told = preflight(on_rows(tmp_path, rows, "refine.enabled=true", "refine.tau=0.8", *overrides)).notes
        return [note for note in told if note.startswith("refine.embedder")]

    (note,) = notes(hindi)
    assert re.match(r"refine\.embedder=wordllama: finds \d+% of the answers to .* refine\.tau=0\.8 alike", note)
    assert re.search(r"; raise it above 0\.\d\d, or name ", note)
    assert notes(english) == notes(hindi, "refine.tau=0") == notes(hindi, "refine.enabled=false") == []


def test_long_answers_that_no_response_repeats_are_told_where_words_count(tmp_path: Path) -> None:
    long = {"prompt": "Why?", "answer": "because " * 21}

    def notes(*questions: dict[str, object]) -> list[str]:
        return preflight(_tested(tmp_path, [*questions], "eval.domain_max_new_tokens=200")).notes

    (note,) = notes(long, PLAIN)
    assert re.match(r"data\.test=\S+: 1 of 2 answers have more than 20 words; .* eval\.domain_metric=judged", note)
    assert notes(long, PLAIN, PLAIN) == notes({**long, "answers": ["that"]}) == []


@pytest.mark.parametrize(
    ("key", "short", "enough"), [("refine.max_new_tokens", 10, 100), ("eval.domain_max_new_tokens", 1, 10)]
)
def test_a_limit_of_tokens_that_many_answers_exceed_is_told(tmp_path: Path, key: str, short: int, enough: int) -> None:
    rows: list[dict[str, object]] = [{"prompt": "Why?", "answer": "because " * 17}, PLAIN, OTHER]

    def notes(limit: int) -> list[str]:
        config = on_rows(tmp_path, rows, "refine.enabled=true", f"{key}={limit}")
        config.data.test, config.eval.enabled = config.data.sources[0], True
        return [note for note in preflight(config).notes if note.startswith(key)]

    (note,) = notes(short)
    assert note.startswith(f"{key}={short}: 33% of the answers have more tokens, up to ")
    assert notes(enough) == []


@pytest.mark.parametrize("key", ["eval.keep=best", "eval.patience=2"])
def test_long_answers_choose_no_weights_by_a_literal_match(tmp_path: Path, key: str) -> None:
    def validated(answer: str, *keys: str) -> Config:
        rows = [{"prompt": f"Why {number}?", "answer": answer} for number in range(4)]
        return on_rows(tmp_path, rows, "eval.every=1", "eval.validation_rows=2", *keys)

    def watched(answer: str, *keys: str) -> Config:
        return validated(answer, "eval.domain_metric=contains", *keys)

    assert preflight(validated("because " * 21, key)).notes == []  # A text score gives partial credit.
    said = "2 of 2 validation answers have more than 20 words"
    with pytest.raises(ConfigError, match=f"^{key}: {said}"):
        preflight(watched("because " * 21, key))
    (note,) = preflight(watched("because " * 21)).notes
    assert note.startswith(f"eval.every=1: {said}")
    assert preflight(watched("because " * 20, key)).notes == []


@pytest.mark.parametrize(
    ("more", "unread"),
    [
        ({"support": "word " * 20}, "support"),
        ({"pre_text": ["word " * 10] * 2, "table": [["word", "word"]] * 10}, "pre_text, table"),
        ({"source": "A book.", "id": 7}, None),
        ({"instruction": "Be brief.", "input": ""}, "instruction"),
        ({"text": "Below is an instruction. " * 9 + "What is it? It is 3."}, None),
        ({"context": "word " * 20}, None),  # which is read
        ({"fused": "It is three.", "reasons": "word " * 20}, None),
    ],
)
@pytest.mark.parametrize("split", ["train", "test"])
def test_passages_that_nothing_reads_are_told(
    tmp_path: Path, more: dict[str, object], unread: str | None, split: str
) -> None:
    rows: list[dict[str, object]] = [{"prompt": "What is it?", "answer": "It is 3.", **more}, PLAIN]
    config = on_rows(tmp_path, rows) if split == "train" else _tested(tmp_path, rows)
    notes = preflight(config).notes
    if unread is None:
        assert notes == []
    else:
        (note,) = notes
        assert f"data.{split}=" in note
        assert f"nothing reads the texts in {unread}; " in note


def test_a_warm_up_that_few_rows_do_not_outlast_is_told(tmp_path: Path) -> None:
    def notes(warmup: int) -> list[str]:
        rows = [{"prompt": f"What is {number}?", "answer": "A number."} for number in range(10)]
        keys = ("learner.max_steps=null", "learner.epochs=2", f"learner.warmup_steps={warmup}")
        return preflight(on_rows(tmp_path, rows, *keys)).notes

    assert notes(4) == []
    (note,) = notes(5)
    assert note.startswith("learner.warmup_steps=5: the training ends before the warm-up, after 5 steps, and never")


def test_steps_that_the_epochs_do_not_give_are_told(tmp_path: Path) -> None:
    rows = [{"prompt": f"What is {number}?", "answer": "A number."} for number in range(10)]
    assert not preflight(on_rows(tmp_path, rows, "learner.epochs=2", "learner.max_steps=5")).notes
    (note,) = preflight(on_rows(tmp_path, rows, "learner.epochs=2", "learner.max_steps=6")).notes
    assert note.startswith("learner.max_steps=6: learner.epochs=2 ends the training before, after 5 steps")


@pytest.mark.parametrize("metric", ["auto", "contains"])
def test_validation_by_another_measure_than_the_tests_is_told(metric: str, tmp_path: Path) -> None:
    (test := tmp_path / "test.jsonl").write_text('{"prompt": "Which?", "choices": ["this", "that"], "answer": "that"}')
    keys = (f"data.test={test}", f"eval.domain_metric={metric}", "eval.every=1", "eval.validation_rows=1")
    notes = preflight(on_rows(tmp_path, [PLAIN, OTHER], *keys)).notes
    assert any("final evaluation its likeliest choice" in note for note in notes) is (metric == "auto")


def test_a_key_without_effect_is_told_unless_another_command_reads_it(tmp_path: Path) -> None:
    config = on_rows(tmp_path, [PLAIN, OTHER], "distill.rehearsal.max_drift=0.02")
    (note,) = preflight(config).notes
    assert note.startswith("distill.rehearsal.max_drift=0.02: without effect; needs rehearsal")
    refined = on_rows(tmp_path, [PLAIN, OTHER], "refine.enabled=true", "refine.tau=0.1")
    assert preflight(refined, Scope.TRAIN).notes == []


def test_an_embedder_is_loaded_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    loaded: list[str] = []
    monkeypatch.setattr(
        "raft_ray.checks.preflight.make_embedder", lambda name: loaded.append(name) or make_embedder(name)
    )
    keys = ("refine.enabled=true", "distill.rehearsal.rows=1")
    preflight(on_rows(tmp_path, [PLAIN, OTHER], *keys))
    assert loaded == ["wordllama"]


def test_questions_that_are_in_another_set_as_well_are_known_by_their_rows(tmp_path: Path) -> None:
    """Whatever the files are called."""
    (note,) = preflight(_tested(tmp_path, [PLAIN, OTHER])).notes
    assert re.match(r"data\.test=\S+: 1 of 2 questions are training rows, too", note)
    _written(tmp_path / "validation.jsonl", QUESTION, PLAIN)
    keys = ["eval.every=1", "eval.validation_ifeval_rows=0", f"eval.validation={tmp_path}/validation.jsonl"]
    with pytest.raises(DataError, match=r"eval\.validation=\S+: 1 of 2 rows .* \(line 2: a test question \(data\.test"):
        preflight(_tested(tmp_path, [PLAIN], *keys))
    (question,) = preflight(_tested(tmp_path, [PLAIN], *keys, "data.on_bad_row=skip")).validation
    assert question.prompt == f"{QUESTION['prompt']}\nA. red\nB. green"


def test_a_choice_that_fills_the_context_is_refused(tmp_path: Path) -> None:
    row = {**QUESTION, "choices": ["green", "red " * 400]}
    keys = ("data.max_prompt=4096", "data.max_answer=4096")
    with pytest.raises(DataError, match=r"line 1: choice 2 has \d+ tokens, .* in a context of 512"):
        preflight(_tested(tmp_path, [row], *keys))


def test_questions_beyond_a_benchmark_are_refused_before_the_run(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=r"eval\.ifeval_rows=542: IFEval has 541 prompts"):
        preflight(_tested(tmp_path, [QUESTION], "eval.ifeval_rows=542"))


def test_tasks_are_read_before_the_run(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=r"eval\.tasks: .*absent\.yaml: no such file"):
        preflight(_tested(tmp_path, [QUESTION], f"eval.tasks=[{tmp_path}/absent.yaml]"))


@pytest.mark.parametrize(
    "overrides",
    [["distill.method=sdft"], ["distill.method=sft", "run.baselines=[sdft]"], ["distill.target=rewrite"]],
)
def test_a_file_without_rewrites_is_warned_of_before_anything_starts(
    tmp_path: Path, overrides: list[str], capsys
) -> None:
    config = on_rows(tmp_path, [PLAIN], "distill.target=auto", *overrides)
    preflight(config, others=[settings.for_method(config, name) for name in config.run.baselines])
    assert "trains on accepted rewrites, and there are none (no stage 1 runs" in capsys.readouterr().err


def test_rewrites_that_were_all_refused_are_none(tmp_path: Path, capsys) -> None:
    refused = {**PLAIN, "rewrite": "That is this.", "accepted": False}
    preflight(on_rows(tmp_path, [refused], "distill.target=auto", "distill.method=sdft"))
    assert "there are none" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("overrides", "rewrite"),
    [
        (["distill.method=sdft", "distill.target=gold"], False),
        (["distill.method=sdft"], True),
        (["distill.method=sft"], False),
    ],
)
def test_one_rewrite_is_enough_and_gold_answers_need_none(tmp_path: Path, overrides: list[str], rewrite: bool) -> None:
    other = {**PLAIN, "rewrite": "That is this."} if rewrite else PLAIN
    prepared = preflight(on_rows(tmp_path, [PLAIN, other], "distill.target=auto", *overrides))
    assert prepared.train.rewrites == int(rewrite)


def test_a_stage_1_that_accepted_nothing_is_warned_of_before_the_training(tmp_path: Path, capsys) -> None:
    config = on_rows(tmp_path, [PLAIN], "distill.target=auto", "distill.method=sdft", "refine.enabled=true")
    check_targets(config, preflight(config).train)
    assert "there are none (stage 1 accepted none), so it trains on the gold answers" in capsys.readouterr().err


def read(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, template: str, split: str) -> None:
    load = models.load_tokenizer

    def with_template(*args: Any) -> Any:
        tokenizer = load(*args)
        tokenizer.chat_template = template
        return tokenizer

    monkeypatch.setattr(models.loading, "load_tokenizer", with_template)
    monkeypatch.setattr(models.loading, "_shared_tokenizer", models.loading._shared_tokenizer.__wrapped__)
    chat = [("developer", "Be brief, please."), ("user", "What?"), ("assistant", "This.")]
    row = {"messages": [{"role": role, "content": content} for role, content in chat]}
    (tmp_path / "test.jsonl").write_text(json.dumps(row if split == "test" else PLAIN) + "\n")
    preflight(on_rows(tmp_path, [row if split == "train" else PLAIN], f"data.test={tmp_path}/test.jsonl"))


@pytest.mark.parametrize("split", ["train", "test"])
def test_a_developer_message_is_read_where_the_template_reads_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, split: str
) -> None:
    read(tmp_path, monkeypatch, ANY_ROLE, split)


@pytest.mark.parametrize("split", ["train", "test"])
@pytest.mark.parametrize(
    ("template", "reason"),
    [
        (KNOWN_ROLES, "message 1 has role 'developer', which the model's chat template leaves out; call it system"),
        (STRICT, r"the model's chat template refuses a chat of .*\(unknown role\)"),
    ],
)
def test_a_developer_message_that_the_template_does_not_read_is_a_bad_row(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, split: str, template: str, reason: str
) -> None:
    with pytest.raises(DataError, match=rf"data\.{split}=.*{reason}"):
        read(tmp_path, monkeypatch, template, split)


def test_the_checks_of_all_methods_render_and_tokenize_each_text_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    rows: list[dict[str, object]] = [{"prompt": f"Riddle {n}?", "answer": f"Riddle {n} is solved."} for n in range(16)]
    main, *others = (on_rows(tmp_path, rows, f"distill.method={method}") for method in ("raft", "sft", "opd"))
    spies = {name: create_autospec(getattr(Base, name)) for name in ("apply_chat_template", "encode")}
    for name, spy in spies.items():
        spy.side_effect = getattr(Base, name)
        monkeypatch.setattr(Base, name, spy)
    preflight(main, others=others)
    for spy in spies.values():
        texts = [text for call in spy.call_args_list if "Riddle" in (text := str(call.args[1]))]
        assert len(set(texts)) == len(texts) >= 3 * len(rows)  # Prompt, answer, and the teacher's prompt.


def test_ids_that_a_caller_changes_are_not_those_of_the_next() -> None:
    chat = models.load_chat(models.resolve("random:tiny"), ModelConfig())
    chat.content("Riddle").clear()
    assert chat.content("Riddle")


def _rehearsing(folder: Path, *rows: dict[str, object]) -> list[str]:
    source = _written(folder / "rehearsed.jsonl", *rows)
    return [f"distill.rehearsal.{key}" for key in (f"prompts={source}", "rows=1", "count=1", "max_new_tokens=8")]


@pytest.mark.parametrize("what", ["training rows", "rehearsed"])
@pytest.mark.parametrize("name", ["data.test", "eval.validation", "eval.general", "eval.open", "IFEval"])
def test_any_question_that_is_both_trained_and_measured_on_is_told(tmp_path: Path, name: str, what: str) -> None:
    row = PLAIN | {"prompt": load_prompts(1, 0)[0].prompt} if name == "IFEval" else PLAIN
    source = _written(tmp_path / "asked.jsonl", {"turns": [row["prompt"]]} if name == "eval.open" else row)
    keys = ["eval.ifeval_rows=1" if name == "IFEval" else f"{name}={source}"]
    keys += ["eval.every=1", "eval.validation_ifeval_rows=0"] * (name == "eval.validation")
    keys += ["eval.open_max_new_tokens=8"] * (name == "eval.open")
    trained, rehearsed = (OTHER, row) if what == "rehearsed" else (row, OTHER)
    (note,) = preflight(on_rows(tmp_path, [trained], *keys, *_rehearsing(tmp_path, rehearsed))).notes
    assert re.match(rf"{name}\S*: 1 of 1 questions are {what}, too", note)


def test_no_repeat_of_a_question_that_is_held_out_is_trained_on(tmp_path: Path) -> None:
    rows = [{"prompt": f"What is {number % 20}?", "answer": f"Answer {number}."} for number in range(60)]
    keys = ["eval.every=1", "eval.validation_ifeval_rows=0", "data.limit=null"]
    prepared = preflight(on_rows(tmp_path, rows, *keys, "eval.validation_rows=5"))
    held = {row.prompt for row in prepared.validation}
    assert len(prepared.validation) == 5
    assert [row.prompt for row in prepared.train] == [row["prompt"] for row in rows if row["prompt"] not in held]
    with pytest.raises(ConfigError, match="more than half of the 60 training rows, with those that repeat"):
        preflight(on_rows(tmp_path, rows, *keys, "eval.validation_rows=30"))


def test_what_rehearsal_leaves_out_of_its_source_is_told(tmp_path: Path) -> None:
    told: dict[str, object] = {"question": "Who wins?", "story": "A hare ran. " * 30, "output": "The hare. " * 30}
    prepared = preflight(
        on_rows(tmp_path, [PLAIN], *_rehearsing(tmp_path, {"prompt": 4}, told), "data.on_bad_row=skip")
    )
    assert [(Path(row.file).name, row.line) for row in prepared.train.bad] == [("rehearsed.jsonl", 1)]
    (note,) = prepared.notes
    assert re.match(r"distill\.rehearsal\.prompts=\S+: nothing reads the texts in story;", note)


def test_a_rehearsal_that_comes_before_any_drift_alone_is_told(tmp_path: Path) -> None:
    keys = [*_rehearsing(tmp_path, OTHER), "learner.epochs=99", "learner.max_steps=3"]
    assert not preflight(on_rows(tmp_path, [PLAIN], *keys, "distill.rehearsal.every=2")).notes
    (note,) = preflight(on_rows(tmp_path, [PLAIN], *keys, "distill.rehearsal.every=3")).notes
    assert note.startswith("distill.rehearsal.every=3: of 3 steps only the first rehearses")
