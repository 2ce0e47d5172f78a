"""A table with long answers gets the room and the epochs to be memorised, and ends once it is."""

import json

import pytest

from raft_ray.auto import choose_settings
from raft_ray.config import settings


def chosen(workspace, sentences, rows=30):
    answers = (" ".join(f"Our plan {row} has rule {n}." for n in range(sentences)) for row in range(rows))
    lines = ({"question": f"What does your plan {row} include?", "answer": text} for row, text in enumerate(answers))
    (workspace / "faq.jsonl").write_text("".join(json.dumps(line) + "\n" for line in lines))
    keys = ["model.path=HuggingFaceTB/SmolLM2-135M-Instruct", "data.teaches=knowledge", "distill.refusal=No."]
    config = settings.load("auto", [*keys, "data.train=faq.jsonl"])
    choose_settings(config)
    return config


@pytest.mark.parametrize(("sentences", "wanted"), [(2, (512, 14, 0.8, 1.0, 56)), (30, (768, 20, 0.5, 0.15, 16))])
def test_long_answers_get_a_higher_rank_more_epochs_and_a_lighter_pool(sentences, wanted, workspace):
    config = chosen(workspace, sentences)
    distill, learner = config.distill, config.learner

    assert (distill.damping.rank, learner.epochs, learner.learned_at, distill.pool.weight, distill.pool.rows) == wanted


def test_a_large_table_of_long_answers_gets_fewer_epochs(workspace):
    assert chosen(workspace, 30, rows=800).learner.epochs == 15
