"""The examples of a stream, and streams that a program adds."""

from pathlib import Path
from types import SimpleNamespace

import own_stream
import pytest
from rich.console import Console
from scripted_writer import CAPITALS, scripted

from actors.distill.damping_task import rows_by_role
from actors.runtime.progress import Bars
from actors.training_rows import encode_rows_and_texts
from raft_ray.checks import check
from raft_ray.config import Response, settings
from raft_ray.config.streams import Stream
from raft_ray.errors import ConfigError, DataError, RaftError
from raft_ray.report.written_samples import written_samples
from raft_ray.storage.json_files import write_lines
from raft_ray.synthesis.catalogue import encode_stream, training_streams
from raft_ray.synthesis.example_lines import encode_example
from raft_ray.synthesis.interface import store_texts
from raft_ray.synthesis.own_streams import own_sources

pytestmark = pytest.mark.usefixtures("workspace")

CHAT = [{"role": "user", "content": "What is rain?"}]
LINE = {"messages": CHAT, "answer": "Water that falls."}
HELD = Stream(name="held", response=Response.stored).holding(1.0)
SAMPLED = Stream(name="sampled", response=Response.sampled, max_new_tokens=8).holding(1.0)


@pytest.fixture
def synthesis():
    return scripted(CAPITALS, pytest.fail, "distill.method=sft")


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


def test_streams_from_outside_share_a_pool_and_one_without_lines_is_off(tiny_model):
    synthesis = scripted(CAPITALS, pytest.fail, "distill.method=sft", *own_stream.KEYS)
    for source in own_sources(synthesis.config):
        store_texts(source, synthesis, Path(), has_begun=False)
    prepared = SimpleNamespace(folder=str(tiny_model), tokens=None)
    made = encode_rows_and_texts(prepared, synthesis, Bars(Console()), Path(), Path(), "")

    assert [stream.name for stream in made.streams] == ["domain", "own_greetings"]
    assert {each.row for each in made.order.batch_of(0)} == {0, 1, 2, 3}
    assert rows_by_role(made.encoded, made.streams) == ([0, 1, 2, 3], [], [])
    assert rows_by_role(made.encoded, [made.streams[1].holding(1.0)]) == ([], [2, 3], [])

    made.write_records(Path())
    assert training_streams(synthesis.config, Path(), has_begun=True) == made.streams

    assert "Hello. " in str(written_samples(Path()))


@pytest.mark.parametrize(
    ("loss", "response", "roles"),
    [
        ("cross_entropy: 1", Response.none, (False, False)),
        ("kl: 1, sampled: false", Response.stored, (True, False)),
        ("kl: 1, max_new_tokens: 300", Response.sampled, (True, True)),
    ],
)
def test_the_teacher_and_the_rollouts_start_if_an_own_stream_needs_them(loss, response, roles):
    config = settings.load("sft", [f"distill.streams.metrics={{examples: 'own_stream:greetings', {loss}}}"])
    _, own = config.plan.streams

    assert (own.name, own.response, own.teaches) == ("own_metrics", response, response is Response.none)
    assert (config.plan.needs_teacher, config.plan.needs_rollouts) == roles
    assert (config.plan.longest_rollout == 300) == config.plan.needs_rollouts
    assert not settings.for_method(config, "raft").distill.streams


@pytest.mark.parametrize(
    "line",
    [
        "What is rain?",
        {"messages": CHAT},
        LINE | {"messages": [{"text": "Hi"}]},
        LINE | {"source": Path()},
        LINE | {"answer": "Water that falls. " * 200},
    ],
)
def test_a_bad_example_of_an_own_stream_is_refused_by_its_number(line, monkeypatch):
    monkeypatch.setattr(own_stream, "greetings", lambda synthesis: [LINE, line])
    synthesis = scripted(CAPITALS, pytest.fail, *own_stream.KEYS)

    with pytest.raises(DataError, match=r"^distill\.streams\.greetings\.examples=\S+ example 2"):
        store_texts(own_sources(synthesis.config)[0], synthesis, Path(), has_begun=False)
    assert not Path("own_greetings.jsonl").exists()


@pytest.mark.parametrize(
    ("override", "key"),
    [
        ("distill.streams.a.kl=1", "distill.streams.a.examples"),
        ("distill.streams.a={examples: greetings, kl: 1}", "distill.streams.a.examples=greetings"),
        ("distill.streams.a={examples: 'own_stream:absent', kl: 1}", "distill.streams.a.examples=own_stream:absent"),
        ("distill.streams.a.examples=own_stream:greetings", "distill.streams.a: "),
        ("distill.loss=own_stream:absent", "distill.loss=own_stream:absent"),
        ("distill.loss=dtf", "distill.loss=dtf"),
    ],
)
def test_an_unusable_stream_or_loss_is_refused_before_the_run(override, key):
    with pytest.raises(ConfigError, match=f"^{key}"):
        check(settings.load("smoke", [override]))
