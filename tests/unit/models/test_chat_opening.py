"""A plain text begins with the BOS token that the model's chats begin with."""

import shutil

import pytest
from transformers import AutoTokenizer

from raft_ray.config import ModelConfig
from raft_ray.models import load_chat


@pytest.mark.parametrize(
    ("bos", "in_template", "opens"),
    [("<|endoftext|>", True, True), ("<|endoftext|>", False, False), ("<|im_start|>", False, False)],
)
def test_a_bos_that_only_the_template_adds_opens_a_plain_text(tiny_model, tmp_path, bos, in_template, opens):
    tokenizer = AutoTokenizer.from_pretrained(shutil.copytree(tiny_model, tmp_path / "model"), bos_token=bos)
    tokenizer.chat_template = "{{ bos_token }}" * in_template + tokenizer.chat_template
    tokenizer.save_pretrained(tmp_path / "model")

    assert load_chat(str(tmp_path / "model"), ModelConfig()).opening == [tokenizer.bos_token_id] * opens
