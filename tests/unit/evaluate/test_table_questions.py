"""A run without a test file is tested on questions from its table that it has not trained."""

import json
from pathlib import Path
from statistics import fmean

import pytest

from actors.evaluate.results import check_inputs, described, input_hashes, measured_before
from raft_ray import models
from raft_ray.checks.preflight import preflight
from raft_ray.config import EvalConfig, settings
from raft_ray.config.scope import Scope
from raft_ray.distill.selection import best, stops
from raft_ray.errors import RaftError
from raft_ray.evaluate.answers import Answer, AnswerId
from raft_ray.evaluate.probes.domain_probe import DomainProbe
from raft_ray.evaluate.questions import RECALL, load_questions, with_table
from raft_ray.evaluate.table_questions import original_rows, question_source, read_test_wordings, with_wordings
from raft_ray.evaluate.validation import make_validation_set
from raft_ray.generation.requests import Completion
from raft_ray.models.head import Head, response_hidden
from raft_ray.models.likelihood import mean_log_likelihoods
from raft_ray.models.output_measures import mean_answer_loss
from raft_ray.storage.json_files import write_lines
from raft_ray.synthesis.interface import Synthesis
from raft_ray.synthesis.rewording_for_tests import write_test_wordings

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


def test_knowledge_without_wordings_is_asked_as_it_is_trained():
    config = configured("data.teaches=knowledge")
    prepared = preflight(config)
    asked = load_questions(config, with_wordings(prepared.test, []))

    assert (len(prepared.train), len(prompts(asked.domain) & prompts(prepared.train))) == (40, 6)
    assert (asked.are_trained, asked.recall) == (True, [])
    assert question_source(config, asked.domain)["source"] == "trained"


def test_each_wording_is_a_question_and_a_row_without_one_is_asked_only_as_written():
    config = configured("data.teaches=knowledge", "data.system=Be brief.")
    test = preflight(config).test
    lines = [(test[0].prompt, "a?"), (None, "b?"), (test[0].prompt, "c?"), (test[2].prompt, "d?")]
    write_lines(Path("test_wordings.jsonl"), [{"question": question, "wording": text} for question, text in lines])
    wordings = read_test_wordings(Path())
    worded = with_wordings(test, wordings)
    asked = load_questions(config, worded)

    assert [row.prompt for row in asked.domain] == ["a?", "c?", "d?"]
    assert [row.answer for row in asked.domain] == [test[place].answer for place in (0, 0, 2)]
    assert asked.recall == original_rows(test)
    assert [[each["content"] for each in row.messages] for row in asked.unanswerable] == [["Be brief.", "b?"]]
    assert question_source(config, asked.domain) == {"source": "reworded", "n": 3, "rows": 2}
    assert with_wordings(worded, wordings) == worded


def test_a_table_that_was_not_learned_is_found_beside_the_users_own_test():
    Path("test.csv").write_text("question,answer\nWhich shelf has crate 10?,Shelf 70\n")
    config = configured("data.teaches=knowledge", "data.test=test.csv", "distill.refusal=No idea.")
    prepared = preflight(config)
    asked = with_table(config, load_questions(config, prepared.test), prepared.train, [])
    probe = DomainProbe.of(config, asked, models.load_chat(prepared.folder, config.model))
    texts = dict.fromkeys(probe.questions({}), "No idea.") | {AnswerId(RECALL, 0): asked.recall[0].answer}
    scores = probe.scores({key: Answer(text, grade=probe.grade(key, Answer(text))) for key, text in texts.items()})

    assert (scores["questions"]["source"], scores["recall"]["n"], scores["recall"]["accuracy"]) == ("test", 30, 1 / 30)
    assert [miss["prompt"] for miss in scores["recall"]["missed"]] == [row.prompt for row in asked.recall[1:]]


def test_the_rows_of_a_skill_are_not_asked_as_written():
    config = configured(*SKILL)
    prepared = preflight(config)

    assert with_table(config, load_questions(config, prepared.test), prepared.train, []).recall == []


def test_a_damaged_line_of_the_wordings_is_named():
    write_lines(Path("test_wordings.jsonl"), [{"wording": "a?"}])

    with pytest.raises(RaftError, match=r"test_wordings\.jsonl"):
        read_test_wordings(Path())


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


def test_a_validation_by_loss_generates_little_and_agrees_with_the_final_evaluation():
    config = configured(*SKILL)
    prepared = preflight(config)
    asked = make_validation_set(config, models.load_chat(prepared.folder, config.model), 512, prepared.validation)
    model = models.load_frozen(prepared.folder, config.model, 0)
    loss = mean_answer_loss(Head.of(model).in_float32(), response_hidden(model, asked.gold), asked.gold)

    assert [(key.kind, one.limit) for key, (one, _) in asked.begin().take().questions.items()] == [("general", 16)] * 8
    assert loss == pytest.approx(-fmean(mean_log_likelihoods(model, asked.gold)), rel=1e-3)


def test_the_lowest_loss_is_best_and_patience_counts_from_it():
    lines = [{"step": step, "accuracy": None, "loss": loss, "drift": 0} for step, loss in enumerate([3, 2, 1, 1.5])]

    assert best(lines, None)["step"] == 2
    assert stops(lines, EvalConfig(patience=1))


@pytest.mark.parametrize(("by_model", "is_reused"), [(2, False), (6, True)])
def test_stored_scores_of_framed_questions_still_resume_but_are_not_extended(by_model, is_reused):
    config = configured("data.teaches=knowledge", "run.dir=.", "run.resume=true")
    prepared = preflight(config)
    base = described(prepared.folder) | {"questions": {"source": "reworded", "n": 6, "by_model": by_model}}
    stored = input_hashes(config, prepared.test if is_reused else [])
    Path("eval.json").write_text(json.dumps({"main": "base", "inputs": stored, "methods": {"base": base}}))

    check_inputs(config, prepared.test)
    assert "base" in measured_before(Path(), {"base": prepared.folder})
    assert ("base" in measured_before(Path(), {"base": prepared.folder, "sft": prepared.folder})) == is_reused
