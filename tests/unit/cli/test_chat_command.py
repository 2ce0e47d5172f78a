"""`raft-ray chat` and `api.ask`, on the tiny model."""

import shutil
from io import StringIO

import pytest
from rich.console import Console
from typer.testing import CliRunner

from raft_ray import api
from raft_ray.api.asking import load_responder, user_message
from raft_ray.api.trained_runs import open_run
from raft_ray.cli import app
from raft_ray.cli.chat import answer_lines, converse
from raft_ray.config import settings
from raft_ray.errors import DataError
from raft_ray.models.replies import Reply


@pytest.fixture
def run(tiny_model, tmp_path):
    shutil.copytree(tiny_model, tmp_path / "model")
    settings.save(settings.load("smoke", ["model.dtype=float32", "model.allow_pickle=true"]), tmp_path / "config.yaml")
    return tmp_path


class Repeating:
    """Gives the same reply to every chat, and keeps the chats."""

    def __init__(self, text):
        self.text = text
        self.chats = []

    def reply(self, turns, on_text=str):
        self.chats.append([turn["content"] for turn in turns])
        on_text(self.text)
        return Reply(self.text, False)

    def prompt(self, turns):
        return turns

    def replies(self, prompts):
        return enumerate(map(self.reply, prompts))


def test_piped_answers_stay_aligned_with_blank_and_unusable_lines(run):
    piped = b"\xef\xbb\xbfWhy?\r\n\r\n" + b"very long " * 600 + b"\n\xff\nWhy?"
    result = CliRunner().invoke(app, ["chat", str(run), "--compare", "--max-new-tokens", "4"], input=piped)

    first, *empty, last = result.stdout.splitlines()
    assert (first, empty, result.exit_code) == (last, [""] * 3, 2)
    assert first.count("\t") == 1
    assert "error: line 3: the question has" in result.stderr
    assert "error: line 4: " in result.stderr
    assert "line 5: an answer was cut off" in result.stderr


def test_a_file_is_answered_in_batches_as_a_pipe_is_line_by_line(run, capsys):
    responder = load_responder(run, [], base=False, max_new_tokens=4)
    lines = ["Why?", "What is the symbol of iron?", "", "How?", "Name a metal, please.", "Who?"]
    answer_lines([responder], lines)
    alone = capsys.readouterr().out

    answer_lines([responder], lines, together=4)

    assert capsys.readouterr().out == alone
    assert len(set(alone.splitlines())) > 2


def test_a_pipe_gets_each_answer_before_its_next_question_is_read(capsys):
    def lines():
        yield "One?"
        assert capsys.readouterr().out == "So.\n"
        yield "Two?"

    assert answer_lines([Repeating("So.")], lines())


def test_a_piped_answer_is_one_line_without_control_characters(capsys):
    assert answer_lines([Repeating("a\nb\tC:\\new\x1b[2J")], ["Why?"])
    assert capsys.readouterr().out == r"a\nb\tC:\\new\x1b[2J" + "\n"


def test_each_model_keeps_its_own_conversation_until_a_new_one_begins(monkeypatch):
    monkeypatch.setattr("sys.stdin", StringIO("One?\nTwo?\n/new\nThree?\n"))
    trained, base = Repeating("[/bold]"), Repeating("No.")
    console = Console(file=StringIO())

    converse({"Trained": trained, "Base": base}, console)

    assert base.chats == [["One?"], ["One?", "No.", "Two?"], ["Three?"]]
    assert any("[/bold]" in line and "No." in line for line in console.file.getvalue().splitlines())


def test_a_reply_is_streamed_and_drops_the_turns_that_do_not_fit(run):
    responder = load_responder(run, [], base=False, max_new_tokens=6)
    turns = [user_message("very long " * 600), {"role": "assistant", "content": "So."}, user_message("Why?")]
    streamed = []

    reply = responder.reply(turns, streamed.append)

    assert len(streamed) == 6
    assert [streamed[-1]] == [reply.text] == api.ask(run, "Why?", max_new_tokens=6)


def test_questions_that_are_answered_together_get_the_answers_that_each_gets_alone(run):
    questions, keys = ["Why?", "What is the time now?", "Who?", "Why?"], ["model.dtype=float32"]
    responder = load_responder(run, keys, base=False, max_new_tokens=8)
    alone = [responder.reply([user_message(question)]).text for question in questions]

    assert api.ask(run, questions, keys, max_new_tokens=8) == alone


def test_a_publishers_sampling_settings_change_no_answer(run):
    greedy = api.ask(run, "Why?", max_new_tokens=12)
    (run / "model/generation_config.json").write_text('{"do_sample": true, "repetition_penalty": 0.01}')

    assert api.ask(run, "Why?", max_new_tokens=12) == greedy


def test_only_an_override_allows_what_can_run_code(run):
    assert not open_run(run).config.model.allow_pickle
    assert open_run(run, ["model.allow_pickle=true"]).config.model.allow_pickle


def test_a_question_must_be_a_text(run):
    with pytest.raises(DataError, match=r"questions\[1\]: is a dict"):
        api.ask(run, ["Why?", {"question": "Why?"}])
