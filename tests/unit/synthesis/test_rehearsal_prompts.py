"""The prompts of rehearsal: which self-written ones are kept, what forms they get, and their file."""

import json
import re
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import numpy.typing as npt
import pytest
from rehearsal_fixture import rehearsal_prompts

from raft_ray.checks.preflight import preflight
from raft_ray.config import Config, settings
from raft_ray.data.general import general_prompts
from raft_ray.errors import DataError, RaftError, ResumeError
from raft_ray.evaluate.ifeval import load_prompts
from raft_ray.generation.embed import make_embedder
from raft_ray.generation.requests import Completion
from raft_ray.generation.user_openings import first_tokens
from raft_ray.models import TINY, load_chat, resolve
from raft_ray.models.chat import Chat
from raft_ray.storage.json_files import write_lines
from raft_ray.synthesis.catalogue import encode_stream
from raft_ray.synthesis.interface import Synthesis
from raft_ray.synthesis.rehearsal import (
    FILE,
    Sieve,
    all_forms,
    given_prompts,
    room,
    with_forms,
)
from raft_ray.synthesis.rehearsal_writer import REHEARSAL, _answered


def apart(texts: list[str]) -> npt.NDArray[np.float32]:
    """An embedder for which no two texts are alike."""
    return np.random.default_rng(len(texts)).normal(size=(len(texts), 64)).astype(np.float32)


def config(*keys: str) -> Config:
    base = ["data.train=domain:chemistry", "refine.enabled=false", "distill.target=gold", "run.baselines=[]"]
    return settings.load("smoke", [*base, "distill.rehearsal.rows=2", *keys])


@pytest.fixture(scope="module")
def chat() -> Chat:
    return load_chat(resolve(TINY), config().model)


# What is kept


@pytest.mark.parametrize(
    ("text", "truncated", "reason"),
    [
        ("  \n ", False, "empty"),
        ("Tell me all about the sea and", True, "cut off"),
        ("What is\0 a whale?", False, "unreadable"),
        ("Thanks!", False, "too short"),
        ("please tell me please tell me please tell me please tell me", False, "repetitive"),
        ("How  DEEP is the sea", False, "written before"),
        ("How far is it to a place that nobody has ever seen?", False, "without room"),
    ],
)
def test_what_a_model_writes_is_refused_for_a_reason_that_is_counted(text: str, truncated: bool, reason: str) -> None:
    sieve = Sieve(lambda text: len(text) < 50, apart)
    sieve.add([("How deep is the sea?\n", False), (text, truncated), ("Name a river in Asia.", False)])
    assert sieve.kept == ["How deep is the sea?", "Name a river in Asia."]
    assert sieve.refused == {reason: 1}
    assert sieve.summary() == f"1 refused (1 {reason})"


def test_a_prompt_that_is_nearly_another_is_left_out_whenever_it_comes() -> None:
    sieve = Sieve(lambda text: True, make_embedder("wordllama"))
    sieve.add([("What is the boiling point of water at sea level?", False)])
    sieve.add([("What's the boiling point of water at sea level??", False), ("Who painted the Mona Lisa?", False)])
    sieve.add([("Who was it who painted the Mona Lisa?", False), ("Write a poem about autumn leaves.", False)])
    assert sieve.kept[0] == "What is the boiling point of water at sea level?"
    assert "Who painted the Mona Lisa?" in sieve.kept
    assert "Write a poem about autumn leaves." in sieve.kept
    assert sieve.refused["like another"] >= 1


def test_the_sieve_keeps_the_same_of_many_prompts_at_once_as_one_by_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raft_ray.synthesis.rehearsal._BLOCK", 128)
    drawn = np.random.default_rng(0).normal(size=(300, 4)).astype(np.float32)
    vectors = {f"How large is the number {number}?": vector for number, vector in enumerate(drawn)}
    whole, single = (Sieve(lambda _: True, lambda texts: np.stack([vectors[text] for text in texts])) for _ in range(2))
    whole.add((text, False) for text in vectors)
    for text in vectors:
        single.add([(text, False)])
    assert whole.kept == single.kept
    assert 20 < whole.refused["like another"] < 280


def test_prompts_begin_with_the_models_likely_tokens_more_evenly_than_it_would() -> None:
    likeliest = {7: np.log(0.64), 2: np.log(0.27), 5: np.log(0.08), 9: np.log(0.01)}
    drawn = first_tokens(likeliest, [2], range(2000))
    # The cube roots of 64 : 8 : 1, without the token that would end the prompt.
    assert [drawn.count(token) / 2000 for token in (7, 5, 9, 2)] == pytest.approx([4 / 7, 2 / 7, 1 / 7, 0], abs=0.03)
    assert first_tokens(dict(reversed(likeliest.items())), [2], range(100, 120)) == drawn[100:120]


def test_ordinary_prompts_pass() -> None:
    sieve = Sieve(lambda text: True, make_embedder("wordllama"))
    sieve.add((prompt, False) for prompt in general_prompts())
    assert sieve.kept == general_prompts()


# Forms


def test_no_form_is_worded_as_an_instruction_of_ifeval() -> None:
    """None stands in a prompt of IFEval, nor do five of its words in a row."""
    asked = [_words(prompt.prompt) for prompt in load_prompts(None, 0)]
    assert len(asked) == 541
    runs = {tuple(words[i : i + 5]) for words in asked for i in range(len(words) - 4)}
    texts = [f" {' '.join(words)} " for words in asked]
    for sentence in (sentence for sentences in all_forms() for sentence in sentences):
        words = _words(sentence)
        assert not [text for text in texts if f" {' '.join(words)} " in text], sentence
        assert not {tuple(words[i : i + 5]) for i in range(len(words) - 4)} & runs, sentence


def _words(text: str) -> list[str]:
    return re.findall(r"\w+", text.casefold())


def test_forms_are_filled_in_and_differ() -> None:
    sentences = [sentence for each in all_forms() for sentence in each]
    assert len(set(sentences)) == len(sentences) > 100
    assert not [sentence for sentence in sentences if re.search(r"\{(few|many|language)\}", sentence)]


def test_the_asked_for_share_of_the_prompts_ends_with_a_form_by_seed() -> None:
    prompts = [[{"role": "user", "content": f"Question {n}? "}] for n in range(40)]
    lines = with_forms(prompts, 0.25, seed=3)
    formed = [line for line in lines if line["form"] is not None]
    assert len(formed) == 10
    for n, line in enumerate(lines):
        content = line["messages"][-1]["content"]
        assert content == (f"Question {n}? " if line["form"] is None else f"Question {n}? {line['form']}")
    assert with_forms(prompts, 0.25, seed=3) == lines
    assert [line["form"] for line in with_forms(prompts, 0.25, seed=4)] != [line["form"] for line in lines]
    (line,) = with_forms([[{"role": "user", "content": "a word for rain "}]], 1.0, seed=0)
    assert line["messages"][-1]["content"] == f"a word for rain\n{line['form']}"
    assert not [line for line in with_forms(prompts, 0.0, 0) if line["form"] is not None]
    assert None not in [line["form"] for line in with_forms(prompts, 1.0, 0)]


# The file and the rows


def test_stored_answers_keep_their_token_limit(tmp_path: Path, chat: Chat) -> None:
    made = config("distill.rehearsal={count: 2, kind: replay_kl, max_new_tokens: 2}")
    line = {"messages": [{"role": "user", "content": "What is rain?"}], "answer": "Water that falls."}
    rows = partial(encode_stream, REHEARSAL.stream(made), Synthesis(made, chat, 512, None, None), tmp_path, 7)

    write_lines(tmp_path / FILE, [line, line])
    assert [(row.row, len(row.response), row.answer) for row in rows()] == [(7, 2, []), (8, 2, [])]


def test_answers_that_end_while_the_model_thinks_are_not_replayed() -> None:
    made, lines = config("distill.method=sft", "distill.rehearsal.kind=replay"), with_forms([[]] * 4, 0, 0)

    def answered(*texts: str) -> list[str]:
        completions = [Completion(text, True) for text in texts]
        kept = _answered(Synthesis(made, None, 512, None, lambda _: lambda *_, **__: completions), lines)
        return [line["answer"] for line in kept]

    assert answered("Rain is", "", "A robin", "") == ["Rain is", "", "A robin", ""]
    with pytest.raises(RaftError, match=r"kind=replay: 3 of 4 answers .* before their first word.*kind=rollout"):
        answered("Rain is", "", "", "")


def test_a_prompt_that_fits_does_so_with_every_form(chat: Chat) -> None:
    context, tokens = 512, 128
    fits = room(config(f"distill.rehearsal.max_new_tokens={tokens}"), chat, context)
    longest = next(n for n in range(1, 400) if not fits([{"role": "user", "content": "a " * (n + 1)}]))
    for sentence in (sentence for sentences in all_forms() for sentence in sentences):
        content = f"{('a ' * longest).rstrip()} {sentence}"
        assert len(chat.prompt([{"role": "user", "content": content}])) + tokens <= context
    assert room(config("distill.rehearsal.forms=0"), chat, context)([{"role": "user", "content": "a " * (longest + 1)}])


# Prompts of a source

SOURCE: list[dict[str, Any]] = [
    {"prompt": "What is rain?"},
    {"question": "Name a bird.", "answer": "A robin."},
    {"instruction": "Translate.", "input": "Guten Tag"},
    {"messages": [{"role": "user", "content": "Hi, who are you?"}, {"role": "assistant", "content": "A model."}]},
    {"messages": [{"role": "system", "content": "Be brief."}, {"role": "user", "content": "Why is the sky blue?"}]},
]


def source(folder: Path, *more: str) -> Path:
    path = folder / "prompts.jsonl"
    path.write_text("\n".join([*map(json.dumps, SOURCE), *more]) + "\n")
    return path


def test_of_a_source_the_prompts_alone_are_taken_with_or_without_answers(tmp_path: Path, chat: Chat) -> None:
    made = config(f"distill.rehearsal.prompts={source(tmp_path)}", "distill.rehearsal.count=5")
    found = given_prompts(made, chat, 512).prompts
    assert [messages[-1]["content"] for messages in found] == [
        "What is rain?",
        "Name a bird.",
        "Translate.\n\nGuten Tag",
        "Hi, who are you?",
        "Why is the sky blue?",
    ]
    assert all(messages[-1]["role"] == "user" for messages in found)
    assert found[4][0] == {"role": "system", "content": "Be brief."}
    fewer = config(f"distill.rehearsal.prompts={source(tmp_path, 'not JSON')}", "distill.rehearsal.count=2")
    assert given_prompts(fewer, chat, 512).prompts == found[:2]


def test_a_source_of_prompts_has_a_split_of_its_own(tmp_path: Path, chat: Chat) -> None:
    for split in ("train", "test", "validation"):
        (tmp_path / f"{split}.jsonl").write_text(json.dumps({"prompt": split}))
    keys = [f"distill.rehearsal.prompts={tmp_path}", "distill.rehearsal.count=1", "data.train_split=validation"]
    for more, split in (([], "train"), (["distill.rehearsal.split=test"], "test")):
        assert given_prompts(config(*keys, *more), chat, 512).prompts == [[{"role": "user", "content": split}]]


def test_a_training_keeps_its_prompts_and_says_so_once_their_source_has_others(tmp_path: Path, chat: Chat) -> None:
    made = config(f"distill.rehearsal.prompts={source(tmp_path)}", "distill.rehearsal.count=5")

    def prompts() -> tuple[list[Any], str]:
        return rehearsal_prompts(made, chat, 512, tmp_path)

    first, told = prompts()
    assert told.startswith("5 prompts of ")
    made.distill.rehearsal.forms = 1.0  # Before the first step nothing is kept.
    assert first != (first := prompts()[0])
    (tmp_path / "metrics.jsonl").write_text('{"step": 0}\n')
    assert prompts() == (first, "")
    path = source(tmp_path)
    path.write_text(path.read_text().replace("rain", "snow"))
    again, told = prompts()
    assert again == first
    assert told.endswith("rehearsal.jsonl keeps what the training began with; " + f"{path} has other prompts")
    (tmp_path / "compare.json").touch()
    with pytest.raises(ResumeError, match="has other prompts; put them back"):
        prompts()


def test_a_row_of_a_source_that_cannot_be_used_is_named_or_left_out(tmp_path: Path, chat: Chat) -> None:
    path = source(tmp_path, '{"prompt": 4}', json.dumps({"prompt": "long " * 400}))
    keys = [f"distill.rehearsal.prompts={path}", "distill.rehearsal.count=6"]
    with pytest.raises(DataError, match=r"distill\.rehearsal\.prompts=.*: line 6: prompt is not text"):
        given_prompts(config(*keys), chat, 512)
    with pytest.raises(
        DataError, match=r"has 5 prompts that can be used and 2 that cannot, fewer than .*count=6; lower"
    ):
        given_prompts(config(*keys, "data.on_bad_row=skip"), chat, 512)


def test_preflight_refuses_what_the_rehearsal_of_any_method_cannot_have(tmp_path: Path) -> None:
    made = config("run.baselines=[sft]", f"distill.rehearsal.prompts={source(tmp_path)}")
    made.distill.rehearsal.rows = 0
    preflight(made)
    override = "run.overrides={sft: {distill: {rehearsal: {rows: 2}}}}"
    other = config("run.baselines=[sft]", f"distill.rehearsal.prompts={source(tmp_path)}", override)
    other.distill.rehearsal.rows = 0
    with pytest.raises(DataError, match=r"has 5 prompts that can be used, fewer than distill\.rehearsal\.count=1000"):
        preflight(other, others=[settings.for_method(other, "sft")])


def test_a_baseline_rehearses_only_where_it_is_said() -> None:
    own = config("distill.rehearsal.weight=3")
    assert settings.for_method(own, "raft").distill.rehearsal.rows == 2
    assert settings.for_method(own, "sft").distill.rehearsal.rows == 0
    said = config("distill.rehearsal.weight=3", "run.overrides={sft: {distill: {rehearsal: {rows: 1}}}}")
    rehearsal = settings.for_method(said, "sft").distill.rehearsal
    assert (rehearsal.rows, rehearsal.weight) == (1, 3)
    assert settings.for_method(said, "sft").plan.needs_teacher
    assert not settings.for_method(said, "sft").plan.uses_distillation
