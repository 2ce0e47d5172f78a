"""A run without a test file is tested on questions from its table that it has not trained."""

from pathlib import Path
from statistics import fmean

import pytest

from raft_ray import models
from raft_ray.checks.preflight import preflight
from raft_ray.config import EvalConfig, settings
from raft_ray.config.scope import Scope
from raft_ray.evaluate.answer_loss import mean_answer_loss
from raft_ray.evaluate.table_questions import original_rows, question_source, with_wordings
from raft_ray.evaluate.validation import best, make_validation_set, stops
from raft_ray.generation.requests import Completion
from raft_ray.json_files import write_lines
from raft_ray.models.head import Head, response_hidden
from raft_ray.models.likelihood import mean_log_likelihoods
from raft_ray.synthesis.interface import Synthesis
from raft_ray.synthesis.rewording_for_tests import read_test_wordings, write_test_wordings

pytestmark = pytest.mark.usefixtures("workspace")

SKILL = ["data.teaches=skill", "eval.every=2", "eval.best_by=loss", "eval.validation_rows=4"]


def configured(*keys):
    """Returns the config of a run on 20 rows, each of which the table has twice."""
    rows = "".join(f"Where is crate {number} stored?,Shelf {number * 7}\n" for number in range(10, 30))
    Path("train.csv").write_text("question,answer\n" + 2 * rows)
    table = ["model.path=random:tiny", "data.train=train.csv", "distill.method=sft", "refine.enabled=false"]
    evaluation = ["eval.ifeval_rows=0", "eval.general_max_new_tokens=32", "eval.entailment_model=null"]
    return settings.load("raft", [*table, *evaluation, "data.test=null", "eval.table_rows=6", *keys])


def prompts(rows):
    return {row.prompt for row in rows}


def test_a_skill_is_trained_validated_and_tested_on_different_rows():
    prepared = preflight(configured(*SKILL))
    parts = [prompts(rows) for rows in (prepared.train, prepared.validation, prepared.test)]

    assert list(map(len, parts)) == [15, 2, 3]
    assert len(set.union(*parts)) == 20


def test_neither_a_later_evaluation_nor_a_later_test_file_changes_the_split():
    prepared = preflight(configured(*SKILL))

    assert preflight(configured(*SKILL, "run.seed=5"), Scope.EVALUATE).test == prepared.test
    assert list(preflight(configured(*SKILL, "data.test=domain:chemistry:2")).train) == list(prepared.train)


def test_knowledge_trains_every_row_and_is_asked_in_other_wordings():
    prepared = preflight(configured("data.teaches=knowledge"))

    assert (len(prepared.train), len(prompts(prepared.test))) == (40, 6)
    assert not prompts(prepared.test) & prompts(prepared.train)
    assert len(prompts(original_rows(prepared.test)) & prompts(prepared.train)) == 6


def test_a_sampled_wording_is_asked_only_if_no_training_used_it():
    config = configured("data.teaches=knowledge")
    prepared = preflight(config)
    row = original_rows(prepared.test)[0]
    trained = row.prompt.replace("stored", "kept")
    new = row.prompt.replace("stored", "being stored")
    write_lines(Path("rewordings.jsonl"), [{"row": row.index, "questions": [trained]}])

    def generate(requests, **sampling):
        return [Completion(text) for text in (row.prompt.lower(), trained, trained.lower(), new)]

    chat = models.load_chat(prepared.folder, config.model)
    write_test_wordings(Synthesis(config, chat, 512, prepared.train, lambda _: generate), [row], [Path()], Path())
    asked = with_wordings(prepared.test, read_test_wordings(Path()))

    assert asked[0].prompt == new
    assert question_source(config, asked) == {"source": "reworded", "n": 6, "by_model": 1}


def test_a_validation_by_loss_generates_little_and_agrees_with_the_final_evaluation():
    config = configured(*SKILL)
    prepared = preflight(config)
    asked = make_validation_set(config, models.load_chat(prepared.folder, config.model), 512, prepared.validation)
    model = models.load_frozen(prepared.folder, config.model, 0)
    loss = mean_answer_loss(Head.of(model).in_float32(), response_hidden(model, asked.gold), asked.gold)

    assert [(question.kind, question.limit) for question in asked.questions] == [("general", 16)] * 8
    assert loss == pytest.approx(-fmean(mean_log_likelihoods(model, asked.gold)), rel=1e-3)


def test_the_lowest_loss_is_best_and_patience_counts_from_it():
    lines = [{"step": step, "accuracy": None, "loss": loss, "drift": 0} for step, loss in enumerate([3, 2, 1, 1.5])]

    assert best(lines, None)["step"] == 2
    assert stops(lines, EvalConfig(patience=1))
