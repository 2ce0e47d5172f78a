"""The shipped rehearsal prompts are distinct, and the evaluation asks none of them."""

import pytest
from scripted_writer import CAPITALS, scripted

from raft_ray.data.general import general_facts, general_prompts
from raft_ray.generation.embed import make_embedder, unit_vectors
from raft_ray.synthesis.rehearsal import builtin_prompts
from raft_ray.synthesis.rehearsal_writer import REHEARSAL


def test_no_prompt_resembles_another_or_a_question_of_the_evaluation():
    embed = make_embedder("wordllama")
    prompts = builtin_prompts()
    asked = [*general_prompts(None), *(fact.question for fact in general_facts())]
    cosines = unit_vectors(embed, prompts) @ unit_vectors(embed, asked).T

    assert len(set(prompts)) == 260
    assert [prompt for prompt, nearest in zip(prompts, cosines.max(axis=1), strict=True) if nearest > 0.7] == []


@pytest.mark.usefixtures("workspace")
def test_the_model_only_answers_them():
    asked = []
    keys = ["distill.rehearsal={rows: 1, kind: replay_kl, prompts: builtin, count: 6, forms: 0, max_new_tokens: 8}"]
    lines = REHEARSAL.write(scripted(CAPITALS, lambda text: asked.append(text) or "Fine.", *keys)).lines

    assert asked == [line["messages"][0]["content"] for line in lines] == builtin_prompts()[:6]
