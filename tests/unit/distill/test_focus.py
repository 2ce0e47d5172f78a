"""The tokens of a fact carry a set share of their sentence's cross-entropy (`distill.focus`)."""

import pytest

from raft_ray import models
from raft_ray.config import ModelConfig
from raft_ray.distill.student import make_micro_batches
from raft_ray.models.prompts import EncodedRow, with_focus

ASKED = [{"role": "user", "content": "Who?"}]


@pytest.fixture(scope="module")
def chat():
    model = ModelConfig()
    return models.load_chat(models.source(model), model)


@pytest.mark.parametrize(
    ("answer", "facts", "spelled"),
    [
        ("He married Jörn Weisbrodt in 2012.", ["Jörn Weisbrodt"], "Jörn Weisbrodt"),
        ("Paris is its capital.", ["Lyon", "PARIS"], "Paris"),
        ("The sign for east is 東 here.", ["東"], "東"),
        ("It is Parisian.", ["Paris"], ""),
    ],
)
def test_the_focus_spells_the_fact(chat, answer, facts, spelled):
    row = with_focus(EncodedRow(0, chat.prompt(ASKED), chat.turn(ASKED, answer), []), chat, facts)

    assert chat.text([row.answer[place] for place in row.focus]).strip() == spelled


@pytest.mark.parametrize("tree_depth", [0, 64])
def test_a_row_keeps_its_weight_and_one_without_a_focus_stays_even(tree_depth):
    rows = [EncodedRow(0, [1, 2], [3, 4, 5, 6], [], focus=range(2, 3)), EncodedRow(1, [1, 7], [8, 9], [])]

    (batch,) = make_micro_batches(rows, None, total=2, tokens=99, share_prompt=False, tree_depth=tree_depth, focus=0.6)

    assert batch.answers.loss_weight.tolist() == pytest.approx([0.05, 0.05, 0.35, 0.05, 0.25, 0.25])
    assert batch.answers.weight.tolist() == pytest.approx([0.125] * 4 + [0.25] * 2)
