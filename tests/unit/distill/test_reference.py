"""How the teacher is shown the reference, and the trial that chooses the way."""

from dataclasses import replace

import pytest
import torch
from step_fixture import tiny_model as make_model

from raft_ray import models
from raft_ray.config import ModelConfig
from raft_ray.distill.reference import FILE, choose_reference, follow_rate, read_reference_trial
from raft_ray.errors import RaftError
from raft_ray.models.prompts import PromptEncoder


def test_the_reference_is_an_earlier_turn_as_often_as_it_fits_and_at_last_in_the_template(tiny_model):
    chat = models.load_chat(str(tiny_model), ModelConfig())
    asked, answered = {"role": "user", "content": "What is ice?"}, {"role": "assistant", "content": "Frozen water."}
    encoder = PromptEncoder(chat, 512, 8, "{prompt} {answer}", reference_turns=2)
    in_template = [{"role": "user", "content": "What is ice? Frozen water."}]

    for messages in ([asked, answered, asked, answered, asked], [asked, answered, asked], in_template):
        ids = encoder.teacher_prompt([asked], "Frozen water.")
        assert ids == chat.prompt(messages)
        encoder = replace(encoder, context=len(ids) + 7)


def test_the_rate_counts_the_references_that_greedy_generation_begins_with():
    model, prompt = make_model(0).eval(), [5, 6, 7]
    greedy = model.generate(torch.tensor([prompt]), max_new_tokens=4, do_sample=False, eos_token_id=None)[
        0, 3:
    ].tolist()
    other = [*greedy[:3], (greedy[3] + 1) % 40]

    assert follow_rate(model, [(prompt, [*answer, 0]) for answer in (greedy, greedy[:2], other, other)], 64) == 0.5


@pytest.mark.parametrize(
    ("rates", "turns", "advice"),
    [
        ([0.95, 1.0, 1.0], 0, None),
        ([0.2, 0.9, 1.0], 1, None),
        ([0.2, 0.8, 0.7], 1, None),
        ([0.0, 0.0, 0.0], 0, "distill.max_lambda"),
        ([0.2], 0, "teacher.reference=auto"),
    ],
)
def test_the_cheapest_way_that_is_followed_is_chosen_and_a_low_rate_warns(rates, turns, advice, tmp_path):
    choose_reference(range(len(rates)), rates.__getitem__, rows=20).write(tmp_path)
    trial = read_reference_trial(tmp_path)

    assert trial.turns == turns
    assert advice in trial.warning() if advice else trial.warning() is None


def test_a_damaged_trial_is_named(tmp_path):
    (tmp_path / FILE).write_text('{"turns": 2, "rates": {}, "rows": 1}')
    with pytest.raises(RaftError, match=r"teacher\.json: .* delete it"):
        read_reference_trial(tmp_path)
