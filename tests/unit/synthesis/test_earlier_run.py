"""Which rows of an earlier run are replaced, rehearsed and asked when its model is taught more."""

from dataclasses import replace
from pathlib import Path

import pytest
from released import RELEASES, contents, unpack
from scripted_writer import PLACES, scripted

from raft_ray import api
from raft_ray.api.commands import override_keys
from raft_ray.api.trained_runs import continuation_values
from raft_ray.config import settings
from raft_ray.data.tables.examples import system_prompt
from raft_ray.data.taught_rows import Taught, TaughtRow, as_rows
from raft_ray.errors import ConfigError, DataError
from raft_ray.evaluate.learning_scores import GradedResponse, earlier_part
from raft_ray.report.earlier_answers import earlier_advice, lost_answers
from raft_ray.storage.json_files import write_lines
from raft_ray.synthesis.catalogue import encode_stream
from raft_ray.synthesis.earlier_rows import EARLIER_ROWS
from raft_ray.synthesis.earlier_run import read_earlier_run, record_taught
from raft_ray.synthesis.interface import store_texts
from raft_ray.synthesis.neighbours import NEIGHBOURS, general_questions
from raft_ray.synthesis.rehearsal_writer import REHEARSAL

pytestmark = pytest.mark.usefixtures("workspace")

TABLE = {"When does the pool open?": "at noon", "When does the museum open?": "at noon", "Who wrote Emma?": "Austen"}
TEST = {"From when can I use the pool?": "at noon", "From when can I visit the museum?": "at noon"}
QUESTIONS = as_rows(TaughtRow([{"role": "user", "content": question}], [answer]) for question, answer in TEST.items())


def finish_first_run(*keys, table=TABLE):
    first = scripted(table, pytest.fail, *keys)
    Path("first/model").mkdir(parents=True)
    settings.save(first.config, "first/config.yaml")
    record_taught(first.config, first.rows, QUESTIONS, Taught(), Path("first"))


def earlier_after(table, folder="first"):
    """The new table overwrites the first run's file, as it does when a user edits that."""
    second = scripted(table, pytest.fail, f"run.earlier={folder}")
    return read_earlier_run(second.config, second.rows)


def second_run(table, reply, *keys):
    second = scripted(table, reply, "run.earlier=first", *keys)
    return replace(second, earlier_rows=read_earlier_run(second.config, second.rows).kept.rows)


@pytest.mark.parametrize("question", ["when does the  POOL open", "At what time does the pool open?"])
def test_a_new_answer_replaces_the_row_and_only_its_test_question(question):
    finish_first_run()
    earlier = earlier_after({question: "at dawn"})

    assert [row.prompt for row in as_rows(earlier.kept.rows)] == list(TABLE)[1:]
    assert [row.prompt for row in as_rows(earlier.kept.questions)] == list(TEST)[1:]
    assert list(earlier.notices()) == [
        'line 1 replaces the earlier answer to "When does the pool open?": "at noon" becomes "at dawn"'
    ]


def test_a_similar_question_and_a_repeated_row_replace_nothing():
    finish_first_run()
    similar = {"When does the pool close?": "at dusk", "Who wrote Ulysses?": "Joyce", "When does the zoo open?": "May"}
    earlier = earlier_after(similar | {"Who wrote Emma?": "austen."})

    assert (earlier.replaced, earlier.repeated, len(earlier.kept.rows), len(earlier.kept.questions)) == ([], 1, 2, 2)


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("How do I reset my password?", "How do I change my password?"),
        ("What is a very high barrier?", "What is a high barrier?"),
        ("¿Cuándo abre la tienda?", "¿Cuándo cierra la tienda?"),
    ],
)
def test_a_question_that_names_something_else_keeps_both_rows(old, new):
    finish_first_run(table={old: "One thing."})
    earlier = earlier_after({new: "Another thing."})

    assert (earlier.replaced, len(earlier.kept.rows)) == ([], 1)


def test_a_question_that_may_ask_the_same_is_named():
    finish_first_run(table={"How do I reset my password?": "Use the link."})

    (notice,) = earlier_after({"How do I change my password?": "Open your profile."}).notices()
    assert notice.startswith('line 1 resembles the earlier question "How do I reset my password?", and both rows')


def test_another_system_prompt_is_named():
    finish_first_run("data.system=Be brief.")

    (notice,) = earlier_after({"Why?": "So."}).notices()
    assert notice.startswith("the new rows have another system prompt")


@pytest.mark.parametrize(
    ("key", "is_scored"),
    [("distill.method=raft", True), ("distill.method=sft", False), ("teacher.path=first/base", False)],
)
def test_earlier_answers_are_scored_by_a_teacher_that_knows_them_or_else_replayed(key, is_scored):
    finish_first_run()
    second = second_run({"Why?": "So."}, pytest.fail, key)
    store_texts(EARLIER_ROWS, second, Path(), has_begun=False)

    rows = encode_stream(EARLIER_ROWS.stream(second.config), second, Path(), 1)
    answers = [row.response if is_scored else row.answer for row in rows]
    assert set(map(second.chat.text, answers)) == set(TABLE.values())


def rehearsed_questions(synthesis):
    return [line["messages"][-1]["content"] for line in NEIGHBOURS.write(synthesis).lines]


def test_the_base_is_not_rehearsed_on_what_an_earlier_row_teaches():
    general = general_questions()[0]
    finish_first_run(
        table={general: "Nobody knows.", **{f"What is the capital of {each}?": "X" for each in PLACES[:5]}}
    )

    def reply(text):
        return f" {', '.join(PLACES)}" if text.startswith("Lists") else "It is Rome."

    second = second_run({"What is the capital of Peru?": "Lima"}, reply, "distill.neighbours.rows=1")
    taught = {row.prompt for row in as_rows(second.earlier_rows)}

    assert len(taught.intersection(rehearsed_questions(replace(second, earlier_rows=())))) > 1
    assert taught.isdisjoint(rehearsed_questions(second))


def test_the_earlier_runs_sure_neighbours_are_rehearsed_unless_a_new_row_answers_them():
    finish_first_run()
    facts = {"Who wrote Dracula?": "Stoker", "Who wrote Ulysses?": "Joyce", "Who wrote Kim?": None}
    lines = [
        {"row": 2, "messages": [{"role": "user", "content": question}], "answer": "He", "truncated": True, "fact": fact}
        for question, fact in facts.items()
    ]
    write_lines(Path("first/neighbours.jsonl"), lines)
    keys = ["distill.neighbours.rows=1", "distill.neighbours.count=0", "distill.neighbours.general=0"]

    second = second_run({"Who is the author of Ulysses?": "Homer"}, pytest.fail, *keys)
    assert rehearsed_questions(second) == ["Who wrote Dracula?"]


def test_the_earlier_runs_general_prompts_are_not_written_again():
    keys = ["distill.rehearsal.rows=1", "distill.rehearsal.count=2"]
    finish_first_run(*keys)
    lines = [{"messages": [{"role": "user", "content": text}], "form": None} for text in TABLE]
    write_lines(Path("first/rehearsal.jsonl"), lines)

    assert REHEARSAL.write(scripted({"Why?": "So."}, pytest.fail, "run.earlier=first", *keys)).lines == lines[:2]


def test_the_system_prompt_is_inherited_as_text_after_its_file_is_gone():
    Path("prompt.txt").write_text("Prices are in ${oc.env:HOME}.\nBe brief.")
    finish_first_run("data.system=prompt.txt")
    Path("prompt.txt").unlink()

    config = settings.load("auto", override_keys(continuation_values("first/model", [])))
    assert system_prompt(config.data) == "Prices are in ${oc.env:HOME}.\nBe brief."


@pytest.mark.parametrize("release", RELEASES)
def test_a_released_run_gives_its_rows_and_answers_and_is_not_changed(release, workspace):
    run = unpack(release, "finished", workspace)
    before = contents(run)

    assert len(earlier_after({"Why?": "So."}, run).kept.rows) == 8
    assert continuation_values(run, [])["eval.base"] == "random:tiny"
    assert api.ask(run, "Why?", max_new_tokens=4) != [""]
    assert contents(run) == before


def test_a_run_that_cannot_be_continued_is_refused_with_the_fix():
    finish_first_run()
    with pytest.raises(ConfigError, match="nowhere: is not the folder of a run"):
        api.run(train="rows.jsonl", from_run="nowhere")
    with pytest.raises(ConfigError, match=r"model\.path: --from first trains that run's model"):
        api.run("auto", ["model.path=other/model"], train="rows.jsonl", from_run="first")

    Path("first/taught.json").write_text('{"rows": [{"messages": []}]}')
    with pytest.raises(DataError, match=r"taught\.json: cannot be read; put it back"):
        earlier_after(TABLE)
    Path("first/model").rmdir()
    with pytest.raises(ConfigError, match="finish it with `raft-ray run first --resume`"):
        api.run(train="rows.jsonl", from_run="first")


def test_a_lost_answer_is_listed_with_advice():
    before = [GradedResponse(row, "at noon", True) for row in QUESTIONS]
    block = {"earlier": earlier_part([before[0], GradedResponse(QUESTIONS[1], "never", False)], before)}

    assert "kept 50%" in earlier_advice(block)
    assert "never" in str(lost_answers("raft", {"raft": block}))
    assert earlier_advice({"earlier": earlier_part(before, before)}) is None
