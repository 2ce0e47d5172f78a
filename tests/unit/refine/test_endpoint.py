"""The endpoint against a server that goes wrong by script."""

import asyncio
import logging
import pickle
from datetime import UTC, datetime, timedelta
from email.utils import format_datetime
from pathlib import Path
from typing import Any

import pytest
from fake_models import ask
from faulty_server import FaultyServer, Reply, fails, faulty_server, says

from raft_ray.config import Config, RefineConfig, RefineModelConfig
from raft_ray.config.references import Reference
from raft_ray.errors import ConfigError, RaftError
from raft_ray.generation.cache import CachedGenerate, CompletionStore
from raft_ray.generation.endpoint import Endpoint
from raft_ray.generation.named_models import generator_identity
from raft_ray.generation.requests import Completion, Generate

KEY = "sk-very-secret-0123456789"
SCHEMA = {"type": "object", "properties": {"score": {"type": "number"}}, "required": ["score"]}


@pytest.fixture(autouse=True)
def _environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("NO_PROXY", "127.0.0.1")
    monkeypatch.setenv("JUDGE_KEY", KEY)
    monkeypatch.setattr("openai._base_client.INITIAL_RETRY_DELAY", 0.01)


def config(server: FaultyServer | None = None, **changes: Any) -> RefineModelConfig:
    url = server.url if server else "http://localhost:1/v1"
    values = {"base_url": url, "model": "m", "retries": 2, "timeout": 20.0, "api_key_env": "JUDGE_KEY"}
    return RefineModelConfig(**(values | changes))


def endpoint(server: FaultyServer, **changes: Any) -> Endpoint:
    return Endpoint("judge", config(server, **changes))


def call(model: Generate, *texts: str, **options: Any) -> list[Completion]:
    requests = [ask(text) for text in texts or ("hi",)]
    return model(requests, **({"temperature": 0.5, "max_new_tokens": 9, "seed": 1} | options))


def echo(_: int, asked: dict[str, Any]) -> Reply:
    return says(asked["messages"][-1]["content"].upper())


def test_answers_come_in_the_order_of_the_asks_with_their_tokens() -> None:
    with faulty_server(echo) as server:
        model = endpoint(server, concurrency=3)
        assert model([], temperature=0.0, max_new_tokens=1, seed=0) == []
        texts = [f"text {i}" for i in range(20)]
        generations = call(model, *texts)
    assert [generation.text for generation in generations] == [text.upper() for text in texts]
    assert generations[0] == Completion("TEXT 0", input_tokens=7, output_tokens=3)
    assert 1 <= server.most <= 3
    assert set(server.keys) == {f"Bearer {KEY}"}
    assert len(server.requests) == 20


def test_the_request_says_what_was_asked_for() -> None:
    with faulty_server(echo) as server:
        model = endpoint(server)
        model([ask("hi"), ask("hi", 1)], temperature=0.5, max_new_tokens=9, seed=1, schema=SCHEMA)
        for options in ({"seed": 1}, {"seed": 2}, {"temperature": 0.0}):
            call(model, **options)
    first, second, again, other, greedy = server.requests
    assert again["seed"] in (first["seed"], second["seed"])  # whichever came first
    assert other["seed"] not in (first["seed"], second["seed"])
    assert (first["model"], first["temperature"], first["max_tokens"]) == ("m", 0.5, 9)
    assert first["messages"] == [{"role": "user", "content": "hi"}]
    assert first["response_format"]["type"] == "json_schema"
    assert first["response_format"]["json_schema"]["schema"] == SCHEMA
    assert first["seed"] != second["seed"]
    assert "response_format" not in greedy
    assert "seed" not in greedy


@pytest.mark.parametrize(
    "fault",
    [
        fails(429),
        fails(429, retry_after="0"),
        fails(500),
        fails(503, "overloaded"),
        Reply(502, b"<html>Bad gateway</html>", {"Content-Type": "text/html"}),
        Reply(body=b'{"choices": [{"mess'),
        Reply(body=b"\xff\xfe"),
        Reply(body=b"[]"),
        Reply(body=b'{"choices": []}'),
        Reply(body=b'{"choices": [{"message": {"content": 5}, "finish_reason": "stop"}]}'),
        Reply(body=b"all is well", headers={"Content-Type": "text/plain"}),
        Reply(body=says("half of this is lost").body, cut=True),
        Reply(cut=True, body=b"  "),
    ],
)
def test_what_passes_is_tried_again(fault: Reply) -> None:
    with faulty_server(fault, fault, echo) as server:
        assert call(endpoint(server)) == [Completion("HI", input_tokens=7, output_tokens=3)]
    assert len(server.requests) == 3


@pytest.mark.parametrize("fault", [Reply(slow=True), Reply(drips=True, body=says("x" * 4000).body)])
def test_an_answer_beyond_the_timeout_is_asked_for_again(fault: Reply) -> None:
    with faulty_server(fault, echo) as server:
        assert call(endpoint(server, timeout=0.5, retries=20))[0].text == "HI"
    assert len(server.requests) >= 2  # and waited for to its end, it would have been the answer


def test_a_server_that_asks_for_a_pause_gets_it() -> None:
    def in_two_seconds(*_: Any) -> Reply:
        return fails(429, retry_after=format_datetime(datetime.now(UTC) + timedelta(seconds=2), usegmt=True))

    # A date has whole seconds.
    for busy, least in ((fails(503, retry_after="0.3"), 0.3), (in_two_seconds, 0.9)):
        with faulty_server(busy, echo) as server:
            call(endpoint(server))
        assert server.times[1] - server.times[0] >= least


def test_pauses_grow(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("openai._base_client.INITIAL_RETRY_DELAY", 0.2)
    with faulty_server(fails(500), fails(500), fails(500), echo) as server:
        call(endpoint(server, retries=3))
    pauses = [later - earlier for earlier, later in zip(server.times[:-1], server.times[1:], strict=True)]
    assert [pause >= least for pause, least in zip(pauses, (0.15, 0.3, 0.6), strict=True)] == [True] * 3


def test_a_server_that_asks_for_an_hour_is_not_waited_for() -> None:
    hour = fails(429, "come back later", retry_after="3600")
    with faulty_server(lambda n, asked: hour if asked["messages"][0]["content"] == "a" else says("b")) as server:
        first, second = call(endpoint(server), "a", "b")
    assert first.failed == "HTTP 429: come back later (it asks for a pause of 60 minutes; resume after that)"
    assert second.text == "b"
    assert len(server.requests) == 5  # Once more, between two greetings.


def test_an_ask_whose_retries_are_used_up_has_failed_and_neither_the_others_nor_a_run_that_asks_it_alone() -> None:
    def script(_: int, asked: dict[str, Any]) -> Reply:
        return fails(500, "no luck") if asked["messages"][0]["content"] == "bad" else echo(0, asked)

    with faulty_server(script) as server:
        good, bad, fine = call(endpoint(server), "good", "bad", "fine")
    assert (good.text, fine.text) == ("GOOD", "FINE")
    assert bad == Completion("", failed="HTTP 500: no luck")
    assert len(server.requests) == 10
    with faulty_server(script) as server:
        assert call(endpoint(server), "bad") == [bad]


@pytest.mark.parametrize(
    ("fault", "why"),
    [
        (fails(503, "overloaded"), "HTTP 503: overloaded"),
        (Reply(slow=True), r"no answer within 1 s"),
        (Reply(cut=True, body=says("x").body), "no connection: "),
        (Reply(body=b"{"), "not a chat completion: its body is not JSON"),
    ],
)
def test_where_every_ask_fails_the_call_fails(fault: Reply, why: str) -> None:
    with faulty_server(fault) as server:
        model = endpoint(server, retries=1, timeout=1.0 if fault.slow else 60.0)
        message = rf"refine\.models\.judge: {server.url} answered none of 2 requests in 2 tries each.*{why}"
        with pytest.raises(RaftError, match=message) as caught:
            call(model, "a", "b")
    assert not isinstance(caught.value, ConfigError)
    assert len(server.requests) == 5  # The last asks whether it is the requests' fault.


def test_a_server_that_has_answered_before_may_be_away(monkeypatch: pytest.MonkeyPatch) -> None:
    for away in (3, 4, 7):
        with faulty_server(echo, *[fails(503)] * away, echo) as server:
            assert [one.text for one in call(endpoint(server, retries=0, concurrency=1), *"abc")] == [*"ABC"]
        assert len(server.requests) == away + 4  # One of them asks whether it is back.
    monkeypatch.setattr("raft_ray.generation.endpoint._OUTAGE_RETRIES", 1)
    with faulty_server(echo, fails(503)) as server, pytest.raises(RaftError, match="none of 2 requests in 3 tries"):
        call(endpoint(server, concurrency=1), *"abc")


def test_a_server_that_has_fallen_silent_is_waited_for_no_longer_than_one_that_is_away(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("raft_ray.generation.endpoint._OUTAGE_SECONDS", 0)
    with faulty_server(echo, fails(503), Reply(slow=True)) as server, pytest.raises(RaftError, match="none of 1 req"):
        call(endpoint(server, retries=0, concurrency=1, timeout=2), *"ab")
    assert len(server.requests) <= 4


def test_a_server_that_goes_away_again_is_waited_for_again() -> None:
    with faulty_server(echo, *[fails(503)] * 2, echo, *[fails(503)] * 5, echo) as server:
        assert [one.text for one in call(endpoint(server, retries=0, concurrency=1), *"abc")] == [*"ABC"]


def test_a_server_that_has_never_answered_is_greeted_before_it_gets_more_requests() -> None:
    with faulty_server(fails(503)) as server, pytest.raises(RaftError, match="answered none of 8"):
        call(endpoint(server, retries=1, concurrency=1), *"abcdefgh")
    assert len(server.requests) == 3
    with faulty_server(fails(503), echo) as server:
        assert [one.text for one in call(endpoint(server, retries=0, concurrency=1), *"abc")] == [*"ABC"]


def test_where_nobody_listens_the_call_fails() -> None:
    with faulty_server(echo) as server:
        pass
    with pytest.raises(RaftError, match="no connection: "):
        call(endpoint(server))


@pytest.mark.parametrize(
    ("fault", "message"),
    [
        (fails(401, f"Incorrect API key: {KEY}"), r"refine\.models\.judge\.api_key_env: .*HTTP 401: Incorrect API key"),
        (fails(403, "not yours"), r"refine\.models\.judge\.api_key_env: .*not yours"),
        (fails(404, "The model `m` does not exist."), r"refine\.models\.judge\.model: .*HTTP 404: The model `m`"),
        # Its words are no parameters of the request.
        (fails(400, "bad temperature and seed"), r"refine\.models\.judge: .*HTTP 400: bad temperature and seed"),
        (Reply(404, b'{"detail": "Not Found"}'), r"\.base_url \(mostly ends with /v1\): .*HTTP 404: Not Found"),
        (fails(429, "pay first", code="insufficient_quota"), "HTTP 429: pay first"),
    ],
)
def test_what_trying_again_cannot_mend_fails_at_once_without_the_key(
    fault: Reply, message: str, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG)
    with faulty_server(fault) as server, pytest.raises(ConfigError, match=message) as caught:
        call(endpoint(server, concurrency=1), *"abcdefgh")
    assert len(server.requests) == (2 if fault.status in (400, 403) else 1)  # then a greeting is tried
    assert "\n" not in str(caught.value)
    assert KEY not in str(caught.value) + caplog.text


@pytest.mark.parametrize(
    "fault", [fails(429, "pay first", code="insufficient_quota"), fails(401, "expired"), fails(503, "gone")]
)
def test_answers_before_a_call_fails_are_paid_for_once_and_counted(
    fault: Reply, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raft_ray.generation.endpoint._OUTAGE_RETRIES", 0)
    store, paid, credit = CompletionStore(tmp_path / "cache.sqlite"), list[str](), 3

    def charges(number: int, asked: dict[str, Any]) -> Reply:
        if len(paid) == credit:
            return fault
        paid.append(asked["messages"][-1]["content"])
        return echo(number, asked)

    with faulty_server(charges) as server:
        model = CachedGenerate(endpoint(server, concurrency=1, retries=0), server.url, store, "judge m", "0")
        for _ in range(2):  # The second call has no answer, and must not count the first one's.
            with pytest.raises(RaftError):
                call(model, *"abcde")
        credit = 100
        assert [one.text for one in call(model, *"abcde")] == [*"ABCDE"]
    assert paid == [*"abcde"]
    assert (store.counts()["judge m", "misses"], store.counts()["judge m", "input_tokens"]) == (5, 5 * 7)


def test_an_address_from_the_environment_is_in_no_error() -> None:
    with faulty_server(fails(404, "none")) as server, pytest.raises(ConfigError, match=r"PLACE. refuses") as caught:
        call(endpoint(server, base_url=Reference(server.url, "${oc.env:PLACE}")))
    assert server.url not in str(caught.value)


def test_a_chat_that_outgrows_the_context_is_too_long() -> None:
    words = "'max_tokens' is too large: 90. This model's maximum context length is 512 tokens."
    with faulty_server(fails(400, words)) as server:
        assert call(endpoint(server), "a", "b") == [Completion("", too_long=True)] * 2
    assert len(server.requests) == 2


def test_what_a_content_filter_refuses_is_a_failure_of_that_ask_alone() -> None:
    replies = (fails(400, "filtered", code="content_filter"), says("half", finish_reason="content_filter"))
    with faulty_server(*replies) as server:
        first, second = call(endpoint(server, concurrency=1), "a", "b")
    assert (first.failed, second.failed) == ("HTTP 400: filtered", "the model declined: content filter")
    assert (first.text, second.text) == ("", "")


@pytest.mark.parametrize("status", [400, 403, 413, 422])
def test_a_chat_that_a_server_refuses_fails_alone_unless_all_do(status: int) -> None:
    def moderates(number: int, asked: dict[str, Any]) -> Reply:
        return fails(status, "inspected") if asked["messages"][-1]["content"] == "x" else echo(number, asked)

    with faulty_server(moderates) as server:
        model = endpoint(server, concurrency=1)
        found = call(model, *("x" * 16 + "a") * 2)
        assert [one.failed or one.text for one in found] == ([f"HTTP {status}: inspected"] * 16 + ["A"]) * 2
        with pytest.raises(ConfigError, match="inspected"):
            call(model, *"x" * 32)


@pytest.mark.parametrize("reason", ["abort", "error", "insufficient_system_resource"])
def test_a_text_that_the_server_broke_off_is_asked_for_again(reason: str) -> None:
    with faulty_server(says("It is safe unless", finish_reason=reason), echo) as server:
        assert call(endpoint(server))[0].text == "HI"


def test_an_answer_that_the_token_limit_ends_is_truncated() -> None:
    with faulty_server(says("half", finish_reason="length"), says("Hi."), says(None, finish_reason="length")) as server:
        model = endpoint(server)
        assert call(model)[0] == Completion("half", truncated=True, input_tokens=7, output_tokens=3)
        assert call(model)[0] == Completion("", truncated=True, input_tokens=21, output_tokens=9)


@pytest.mark.parametrize(
    ("parameter", "fault"),
    [
        ("response_format", fails(400, "response_format of type json_schema is not supported")),
        ("response_format", fails(400, "unknown", param="response_format.type")),
        ("seed", fails(422, "Extra inputs are not permitted: 'seed'")),
        ("temperature", fails(400, "Only the default (1) value is supported.", param="temperature")),
        ("max_tokens", fails(400, "Use 'max_completion_tokens' instead.", param="max_tokens")),
    ],
)
def test_a_parameter_that_a_server_does_not_take_is_left_out_and_told_once(
    parameter: str, fault: Reply, caplog: pytest.LogCaptureFixture
) -> None:
    with faulty_server(lambda _, asked: fault if parameter in asked else says("{}")) as server:
        model = endpoint(server)
        for _ in range(2):
            assert call(model, *"abc", schema=SCHEMA)[0].text == "{}"
    assert sum(parameter in request for request in server.requests) == 3
    assert sum(parameter not in request for request in server.requests) == 6
    assert ("max_completion_tokens" in server.requests[-1]) == (parameter == "max_tokens")
    (told,) = [record.message for record in caplog.records if record.name == "raft_ray.generation.endpoint"]
    assert told.startswith(f"refine.models.judge: {server.url} does not take {parameter}")


def test_the_key_is_in_neither_identity_nor_pickle_and_without_a_named_one_a_placeholder_goes_along() -> None:
    with faulty_server(echo) as server:
        model = endpoint(server)
        call(model)
    assert (
        generator_identity(Config(refine=RefineConfig(models={"judge": config(server)})), "judge") == f"{server.url} m"
    )
    assert KEY.encode() not in pickle.dumps(model)
    with faulty_server(echo) as server:
        call(endpoint(server, api_key_env=None))
    assert server.keys == ["Bearer none"]


def test_a_key_that_cannot_be_one_is_not_shown(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("JUDGE_KEY", f"{KEY}\nx")
    with pytest.raises(ConfigError, match=r"api_key_env: JUDGE_KEY holds characters") as caught:
        Endpoint("judge", config())
    assert KEY not in str(caught.value)


@pytest.mark.parametrize("thinking", [500, 5000])
@pytest.mark.parametrize(
    ("cut_off", "whole"),
    [
        ({"content": None}, {"content": "Oslo"}),
        ({"content": "O", "reasoning_content": "Hm."}, {"content": "Oslo", "reasoning_content": "Hm."}),
        ({"content": "<think>Let me see"}, {"content": "<think>Hm.</think>\n\nOslo"}),
        ({"content": "Hm.</think>"}, {"content": "Hm.</think>Oslo"}),
        (
            {"content": [{"type": "thinking", "thinking": []}, {"type": "text", "text": "O"}]},
            {"content": [{"type": "thinking"}, {"type": "text", "text": "Os"}, {"type": "text", "text": "lo"}]},
        ),
    ],
)
def test_a_model_that_thinks_gets_room_for_it_and_only_its_answer_counts(
    cut_off: dict[str, str], whole: dict[str, str], thinking: int
) -> None:
    def thinks(_: int, asked: dict[str, Any]) -> Reply:
        if asked["max_tokens"] < thinking:
            return says(None, message=cut_off, finish_reason="length")
        return says(None, message=whole)

    with faulty_server(thinks) as server:
        model = endpoint(server, concurrency=1)
        found = call(model, "a", "b")
    assert [(one.text, one.trouble) for one in found] == [("Oslo", None)] * 2
    assert [asked["max_tokens"] for asked in server.requests].count(9) == 1
    assert sum(one.output_tokens for _, one in model.received) == 3 * len(server.requests)


def test_a_model_that_thinks_answers_on_a_server_with_a_short_context() -> None:
    def serves(_: int, asked: dict[str, Any]) -> Reply:
        return fails(400, "maximum context length is 512") if asked["max_tokens"] > 512 else says("<think></think>Oslo")

    with faulty_server(serves) as server:
        assert [one.text for one in call(endpoint(server, concurrency=1), "a", "b")] == ["Oslo", "Oslo"]


def test_a_pause_of_ten_minutes_is_waited_for(monkeypatch: pytest.MonkeyPatch) -> None:
    pauses, sleep = [], asyncio.sleep

    async def short_sleep(seconds: float) -> None:
        pauses.append(seconds)
        await sleep(0)

    monkeypatch.setattr(asyncio, "sleep", short_sleep)
    with faulty_server(fails(429, retry_after="600"), echo) as server:
        assert call(endpoint(server))[0].text == "HI"
    assert (pauses.count(600), len(server.requests)) == (1, 2)


def test_a_thought_that_is_cut_off_before_any_tag_is_no_reply():
    def thinks(_, asked):
        if asked["max_tokens"] < 500:
            return says("The user asks about a capital, so let me think about it", finish_reason="length")
        return says("Hm.</think>Oslo")

    with faulty_server(thinks) as server:
        found = call(endpoint(server, concurrency=1), "a", "b")

    assert [(one.text, one.trouble) for one in found] == [("Oslo", None)] * 2


@pytest.mark.parametrize("empty", [None, "", " \n", "<think>Hm.</think>", []])
def test_an_empty_reply_is_asked_for_again_by_the_next_call(empty, tmp_path):
    with faulty_server(says(empty), echo) as server:
        model = CachedGenerate(
            endpoint(server), server.url, CompletionStore(tmp_path / "cache.sqlite"), "judge", scope=""
        )

        assert [call(model)[0].trouble, call(model)[0].text] == ["failed", "HI"]


def test_an_endpoint_answers_inside_a_running_event_loop():
    async def cell(model):
        return call(model)

    with faulty_server(echo) as server:
        assert asyncio.run(cell(endpoint(server)))[0].text == "HI"


def test_another_host_gets_none_of_the_environments_values_for_openai(monkeypatch):
    monkeypatch.setenv("OPENAI_CUSTOM_HEADERS", "X-Gateway-Key: private-1\nAuthorization: Bearer private-2")
    for name in ("OPENAI_ORG_ID", "OPENAI_PROJECT_ID", "OPENAI_API_KEY", "OPENAI_ADMIN_KEY"):
        monkeypatch.setenv(name, "private-3")
    with faulty_server(fails(500, "no"), echo) as server:
        call(endpoint(server))

    assert server.keys == [f"Bearer {KEY}"] * 2
    assert "private" not in "".join(server.headers)
