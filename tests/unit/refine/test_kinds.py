"""Stage 1 by the answers' kind, its entailment guard, and reworded questions, with a scripted model."""

import pytest
from fake_models import FakeModel

from raft_ray.config import RefineConfig
from raft_ray.data import Row
from raft_ray.errors import RaftError
from raft_ray.generation.embed import make_embedder
from raft_ray.models.prompts import EncodedRow, EncodedRows, row_in_epoch
from raft_ray.refine.refiner import Refiner, unrefined
from raft_ray.refine.rewrite_prompts import rewrite_chat
from raft_ray.refine.roles import load_templates
from raft_ray.synthesis import rewording, subjects

OVEN = "Open the vent before you light the oven."


def row(question, answer, index=0):
    return Row(index, index + 1, [{"role": "user", "content": question}], answer, [answer])


def refined(given, *replies, **keys):
    config, texts, rows = RefineConfig(rounds=1, candidates=1, **keys), iter(replies), [unrefined(given)]
    model = FakeModel(lambda _: next(texts, ""))
    refiner = Refiner(config, 0, make_embedder("wordllama"), load_templates(config), lambda *_: model)
    refiner.rewrite(rows)
    refiner.fuse(rows)
    return rows[0]


@pytest.mark.parametrize(("by_kind", "refused"), [(False, "similarity"), (True, None)])
def test_a_sentence_around_a_terse_fact_passes_the_filter_by_kind(by_kind, refused):
    fact = row("What is the capital of Montana?", "Helena")
    assert refined(fact, "Helena is the capital of Montana.", by_kind=by_kind)["refused"] == refused


def test_each_kind_has_its_examples_behind_the_system_prompt_unless_the_user_names_a_prompt():
    messages = [{"role": "system", "content": "Be kind."}, {"role": "user", "content": "{answer}?"}]
    prompts = load_templates(RefineConfig(by_kind=True))
    facts, prose = (rewrite_chat(prompts, messages, answer)[0] for answer in ("Helena", OVEN))

    assert [turn["role"] for turn in facts[:3]] == ["system", "user", "assistant"]
    assert facts[-1]["content"] == 'Join into one statement: "{answer}?" + "Helena"'
    assert facts[1] != prose[1]
    own = load_templates(RefineConfig(by_kind=True, rewrite_prompt="rewrite_short"))
    assert len(rewrite_chat(own, messages, "Helena")[0]) == 2


def test_a_reversed_statement_is_neither_a_rewrite_nor_a_fused_answer():
    given, reversed_, harmless = row("How?", OVEN), OVEN.replace("before", "after"), OVEN.replace("Open", "Open up")

    assert refined(given, reversed_)["refused"] == "contradiction"
    assert refined(given, harmless, reversed_, candidate_rewrite=False)["fused"] == harmless
    assert refined(given, harmless, reversed_, candidate_rewrite=False, entailment_model=None)["fused"] == reversed_


def test_a_question_with_a_passage_is_not_reworded():
    assert subjects.can_reword(row("Who signs?", "Ada"))
    assert not subjects.can_reword(row("Ada signs.\n\nWho signs?", "Ada"))
    assert not subjects.can_reword(row("word " * 40, "Ada"))


def test_stored_rewordings_are_read_back_or_refused(tmp_path):
    with pytest.raises(RaftError, match="is missing"):
        rewording.read_rewordings(tmp_path, 4)
    (tmp_path / rewording.FILE).write_text('{"row": 3, "questions": ["Why?"]}\n')
    assert rewording.read_rewordings(tmp_path, 4) == {3: ["Why?"]}
    with pytest.raises(RaftError, match="one of the 3 training rows"):
        rewording.read_rewordings(tmp_path, 3)
    (tmp_path / rewording.FILE).write_text('{"row": 3, "questions": ["Why?"]}\n{"row": 2, "quest')
    with pytest.raises(RaftError, match=r"rewordings\.jsonl line 2: "):
        rewording.read_rewordings(tmp_path, 4)


def test_a_row_has_its_own_wording_first_and_then_each_in_turn():
    table = EncodedRows([EncodedRow(0, [1], [9], []), EncodedRow(1, [2], [9], [])])
    for prompt in ([3], [4]):
        table.add_wording(EncodedRow(1, prompt, [9], []))

    assert [row_in_epoch(table, 1, epoch).prompt for epoch in range(5)] == [[2], [4], [2], [3], [4]]
    assert [row_in_epoch(table, 0, epoch).prompt for epoch in range(2)] == [[1], [1]]


PARAGRAPH = (
    "Gout is a form of arthritis that is caused by crystals of uric acid. It most often affects the big toe. "
    "An attack of gout lasts about 7 days."
)
SHORTER = "Gout is a kind of arthritis caused by uric acid crystals. It most often affects the big toe."


@pytest.mark.parametrize(
    ("rewrite", "may_omit", "is_accepted"),
    [
        (SHORTER, False, False),
        (SHORTER, True, True),
        (SHORTER.replace("most often", "never"), True, False),
        (f"{SHORTER} Cherries cure it.", True, False),
    ],
)
def test_a_domain_sets_rewrite_may_be_shorter_but_must_be_true(rewrite, may_omit, is_accepted):
    found = refined(row("What is gout?", PARAGRAPH), rewrite, by_kind=True, tau=0.7, may_omit=may_omit)

    assert found["accepted"] == is_accepted, found["refused"]
