"""An exported chat template renders the prompts of its training."""

import shutil
from dataclasses import replace

import pytest
from chat_fixture import TEMPLATES, user, with_template
from transformers import AutoTokenizer

from actors.distill.model_export import write_chat
from raft_ray import models
from raft_ray.config import ModelConfig
from raft_ray.models.template_defaults import with_date, with_thinking

QWEN3 = (TEMPLATES / "qwen3.jinja").read_text()
RUN = ModelConfig(date="2026-03-02")


@pytest.fixture
def exported(tiny_model, tmp_path):
    original = with_template(tiny_model, tmp_path / "original", "llama3_2")
    write_chat(original, RUN, shutil.copytree(original, tmp_path / "model"))
    return original, str(tmp_path / "model")


def test_an_export_prints_the_date_of_its_run(exported):
    original, model = exported
    served = AutoTokenizer.from_pretrained(model).apply_chat_template(
        [user("Hi")], tokenize=False, add_generation_prompt=True
    )
    trained = models.load_chat(original, RUN)

    assert "02 Mar 2026" in served
    assert served == trained.tokenizer.decode(trained.prompt([user("Hi")]))


def test_a_later_run_on_an_export_has_its_own_date_and_the_template_of_the_base(exported):
    base, later = (models.load_chat(folder, replace(RUN, date="2027-05-06")) for folder in exported)

    assert "06 May 2027" in later.tokenizer.decode(later.prompt([user("Hi")]))
    assert later.writes_as(base)


@pytest.mark.parametrize("template", ["{{ messages }}", "{{ strftime_now(format) }}"])
def test_a_template_without_a_literal_date_format_is_unchanged(template):
    assert with_date(template, RUN.date) == template


def test_the_default_of_an_earlier_release_is_replaced():
    earlier = "{%- set enable_thinking = true if enable_thinking is not defined else enable_thinking +%}" + QWEN3

    assert with_thinking(earlier, False) == with_thinking(QWEN3, False)
