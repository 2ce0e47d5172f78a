"""In `data.test`, a question without an answer is one that the model should decline."""

import pytest

from raft_ray.config import DataConfig
from raft_ray.data import read_table
from raft_ray.errors import DataError

TABLES = {
    "empty.csv": "question,answer\nPrice?,0\n,\nSpotify? ,\n",
    "blank.csv": 'Frage;Antwort\nPrice?;0\nSpotify?;" "\n',
    "missing.jsonl": '{"question": "Price?", "answer": 0}\n{"question": "Spotify?"}\n',
    "list.jsonl": '{"question": "Price?", "answers": ["0"]}\n{"question": "Spotify?", "answers": []}\n',
    "chat.jsonl": '{"question": "Price?", "answer": 0}\n{"messages": [{"role": "user", "content": "Spotify?"}]}\n',
}


@pytest.mark.parametrize("name", TABLES)
def test_a_question_without_an_answer_is_tested_but_not_trained(name, tmp_path):
    (path := tmp_path / name).write_text(TABLES[name])
    answered, unanswered = read_table(str(path), DataConfig(system="Be brief."), split="test")

    assert (answered.is_unanswerable, unanswered.is_unanswerable) == (False, True)
    assert [message["content"] for message in unanswered.messages] == ["Be brief.", "Spotify?"]
    assert (unanswered.answer, unanswered.answers) == ("", [])
    with pytest.raises(DataError, match=r"data\.train"):
        read_table(str(path), DataConfig(), split="train")


def test_a_test_file_needs_an_answer_column(tmp_path):
    (path := tmp_path / "test.csv").write_text("question\nSpotify?\n")
    with pytest.raises(DataError, match=r"data\.columns\.answer"):
        read_table(str(path), DataConfig(), split="test")
    path.write_text("question,answer\nSpotify?,\n")
    assert read_table(str(path), DataConfig(), split="test")[0].is_unanswerable
