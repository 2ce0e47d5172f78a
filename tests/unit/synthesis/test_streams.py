"""The examples of a stream, and streams that a program adds."""

from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import own_stream
import pytest
from rich.console import Console
from scripted_writer import CAPITALS, scripted

from actors.distill.damping_task import rows_by_role
from actors.runtime.progress import Bars
from actors.training_rows import encode_rows_and_texts
from raft_ray.distill.streams import Response, Stream
from raft_ray.errors import ConfigError, DataError, RaftError
from raft_ray.storage.json_files import write_lines
from raft_ray.synthesis.catalogue import STREAM_SOURCES, encode_stream, planned_streams, training_streams
from raft_ray.synthesis.example_lines import encode_example
from raft_ray.synthesis.interface import store_texts

pytestmark = pytest.mark.usefixtures("workspace")

CHAT = [{"role": "user", "content": "What is rain?"}]
LINE = {"messages": CHAT, "answer": "Water that falls."}
HELD = Stream(name="held", response=Response.stored).holding(1.0)
SAMPLED = Stream(name="sampled", response=Response.sampled, max_new_tokens=8).holding(1.0)


@pytest.fixture
def synthesis():
    return scripted(CAPITALS, pytest.fail, "distill.method=sft")


@pytest.fixture
def own_sources():
    STREAM_SOURCES.extend(own_stream.SOURCES)
    yield own_stream.SOURCES
    del STREAM_SOURCES[-len(own_stream.SOURCES) :]


def test_the_stream_decides_what_becomes_of_an_answer(synthesis):
    chat = synthesis.chat
    prompt, turn = chat.prompt(CHAT), chat.turn(CHAT, LINE["answer"])
    rows = [encode_example(LINE, stream, chat, 512) for stream in (Stream(), HELD, SAMPLED)]

    assert [(row.answer, list(row.response), row.teacher_prompt) for row in rows] == [
        (turn, [], []),
        ([], turn, prompt),
        ([], [], prompt),
    ]
    other = [{"role": "user", "content": "What is rain? Be brief."}]
    assert encode_example(LINE | {"teacher": other}, HELD, chat, 512).teacher_prompt == chat.prompt(other)


def test_an_answer_may_lack_its_end(synthesis):
    def answer(**keys):
        return encode_example(LINE | keys, Stream(), synthesis.chat, 512).answer

    assert answer(truncated=True) == answer()[:-1]
    assert answer(answer_tokens=2) == answer()[:2]
    assert answer(answer="", truncated=True)


@pytest.mark.parametrize("line", [{"messages": CHAT}, LINE | {"messages": "Hi"}, LINE | {"answer_tokens": 0}])
def test_a_damaged_line_is_named(synthesis, line):
    write_lines(Path("held.jsonl"), [LINE, line])
    with pytest.raises(RaftError, match=r"held\.jsonl line 2"):
        list(encode_stream(HELD, synthesis, Path(), 0))


def test_an_example_must_fit_the_context(synthesis):
    long = LINE | {"answer": "Water that falls. " * 200}
    write_lines(Path("held.jsonl"), [LINE, long])

    assert (synthesis.fits(LINE), synthesis.fits(long)) == (True, False)
    with pytest.raises(DataError, match=r"held\.jsonl: example 2: .*model\.context"):
        list(encode_stream(HELD, synthesis, Path(), 0))


def test_streams_from_outside_share_a_pool_and_one_without_lines_is_off(synthesis, own_sources, tiny_model):
    synthesis.written["rewordings"] = [{"question": question} for question in CAPITALS]
    for source in own_sources:
        store_texts(source, synthesis, Path(), has_begun=False)
        synthesis.written.pop("rewordings", None)  # The pool is not written again.
    prepared = SimpleNamespace(folder=str(tiny_model), tokens=None)
    made = encode_rows_and_texts(prepared, synthesis, Bars(Console()), Path(), Path(), "")

    assert [stream.name for stream in made.streams] == ["domain", "greetings"]
    assert {each.row for each in made.order.batch_of(0)} == {0, 1, 2, 3}
    assert rows_by_role(made.encoded, made.streams) == ([0, 1, 2, 3], [], [])
    assert rows_by_role(made.encoded, [made.streams[1].holding(1.0)]) == ([], [2, 3], [])

    made.write_records(Path())
    assert training_streams(synthesis.config, Path(), has_begun=True) == made.streams


def test_a_stream_that_needs_a_teacher_is_refused_without_one(synthesis, own_sources):
    STREAM_SOURCES[-1] = replace(own_sources[-1], settings=lambda config: replace(HELD, rows=1))
    with pytest.raises(ConfigError, match="farewells"):
        planned_streams(synthesis.config)
