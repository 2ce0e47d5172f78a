"""The neighbours of a table in another language hold the student to answers in that language."""

from pathlib import Path

import pytest
from scripted_writer import scripted

from raft_ray.synthesis.catalogue import encode_stream
from raft_ray.synthesis.interface import store_texts
from raft_ray.synthesis.neighbours import NEIGHBOURS

TABLE = {"Wann öffnet der Laden in Bad Husum?": "Der Laden öffnet jeden Morgen um acht Uhr."}


@pytest.mark.usefixtures("workspace")
@pytest.mark.parametrize("obeys", [True, False])
def test_only_the_teacher_is_told_the_language_and_english_answers_are_dropped(obeys):
    def reply(text):
        is_german = obeys and "in German" in text
        return "Das kann ich über Adobe leider nicht sagen." if is_german else "I do not know that about Adobe."

    synthesis = scripted(TABLE, reply, "distill.neighbours={rows: 1, count: 3, general: 0}")
    summary = store_texts(NEIGHBOURS, synthesis, Path(), has_begun=False)
    texts = [
        list(map(synthesis.chat.text, (row.prompt, row.teacher_prompt)))
        for row in encode_stream(NEIGHBOURS.stream(synthesis.config), synthesis, Path(), 1)
    ]

    assert (bool(texts), "none is rehearsed" in summary) == (obeys, not obeys)
    assert all("German" not in student and "Answer in German." in teacher for student, teacher in texts)
