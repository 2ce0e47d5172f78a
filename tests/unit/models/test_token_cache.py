"""A row is tokenized once, and never gets the ids of another text or of other settings."""

import shutil
from collections.abc import Container
from dataclasses import fields, replace
from pathlib import Path
from unittest.mock import Mock, create_autospec

import pytest
from own_config import on_rows

from raft_ray import models
from raft_ray.checks.preflight import preflight
from raft_ray.config import ModelConfig, OnLongReference
from raft_ray.distill.encoding import encode
from raft_ray.models.chat import Chat
from raft_ray.models.prompts import PromptEncoder
from raft_ray.models.token_cache import TokenCache

QUESTION = [{"role": "user", "content": "What is ice?"}]


@pytest.fixture
def tokenized(monkeypatch: pytest.MonkeyPatch) -> Mock:
    spy = create_autospec(PromptEncoder.row, side_effect=PromptEncoder.row)
    monkeypatch.setattr(PromptEncoder, "row", spy)
    return spy


@pytest.fixture
def encoder(tiny_model: Path) -> PromptEncoder:
    return PromptEncoder(models.load_chat(str(tiny_model), ModelConfig()), 512, 8, "{answer} {prompt}")


def test_trainings_tokenize_only_the_answers_that_stage_1_has_changed(
    workspace: Path, tiny_model: Path, tokenized: Mock
) -> None:
    shutil.copytree(tiny_model, workspace / "model")
    given = [{"prompt": f"Riddle {n}?", "answer": f"Number {n}."} for n in range(12)]
    keys = ("model.path=model", "refine.enabled=true", "distill.target=auto", "eval.every=1", "eval.validation_rows=3")
    methods = [on_rows(workspace, given, *keys, f"distill.method={name}") for name in ("raft", "sft", "opd")]
    prepared = preflight(methods[0], others=methods[1:])
    rows = [replace(row, fused="Changed." if row.index == 4 else row.answer) for row in prepared.train]
    assert len(rows) == 9
    tokenized.reset_mock()
    found = [encode(each, prepared.folder, rows, prepared.tokens) for each in 2 * methods]
    assert [call.args[3] for call in tokenized.call_args_list] == ["Changed."] * 2  # RAFT and OPD, once each.
    assert found == [encode(each, prepared.folder, rows) for each in 2 * methods]


def test_every_setting_and_text_has_ids_of_its_own(encoder: PromptEncoder, tmp_path: Path, tokenized: Mock) -> None:
    shutil.copytree(encoder.chat.tokenizer.name_or_path, tmp_path / "other")
    others = {
        "chat": Chat(encoder.chat.tokenizer, size=512, date="2001-02-03"),
        "context": 400,
        "max_new_tokens": 0,
        "teacher_template": "{prompt} {answer}",
        "on_long_reference": OnLongReference.shorten,
        "teacher": models.load_chat(str(tmp_path / "other"), ModelConfig()),
        "reference_turns": 1,
    }
    assert list(others) == [each.name for each in fields(encoder)]
    changes = [*others.items(), ("chat", others["teacher"])]
    encoders = [encoder, *(replace(encoder, **{name: value}) for name, value in changes)]
    texts = [
        (QUESTION, "Water."),
        (QUESTION, "Cold."),
        ([{"role": "system", "content": "Be brief."}, *QUESTION], "Cold."),
    ]
    cache = TokenCache()
    for each in 2 * encoders:
        for text in texts:
            cache.around(each)(0, *text)
    assert tokenized.call_count == len(encoders) * len(texts)


@pytest.mark.parametrize(("free", "times"), [(0, [120]), (130_000, range(61, 120)), (10**7, [60])])
def test_it_leaves_most_of_a_small_disk_free_and_gives_the_same_ids(
    encoder: PromptEncoder, tokenized: Mock, monkeypatch: pytest.MonkeyPatch, free: int, times: Container[int]
) -> None:
    monkeypatch.setattr(shutil, "disk_usage", lambda _: Mock(free=free))
    cache = TokenCache()
    rows = 2 * [(n, QUESTION, f"Number {n}.") for n in range(60)]
    found = [cache.around(encoder)(*row) for row in rows]
    assert tokenized.call_count in times
    assert found == [encoder.row(*row) for row in rows]
