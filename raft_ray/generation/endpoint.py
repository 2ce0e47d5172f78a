"""A model behind an OpenAI-compatible chat endpoint: a `Generate` over HTTP.

    requests ──> `concurrency` at a time ──> openai's client, `retries` ──┬─ answer ────────────> Completion
                                                                          ├─ retries used up ───> Completion(failed=why)
                                                                          └─ any other refusal ─> ConfigError, at once

The client retries 408, 409, 429, 5xx, time-outs and lost connections, with growing pauses or after the pause that the
server asks for, half an hour at most; `_HttpClient` makes answers that drip or are garbled look like these to it. The
key is read from the environment at every call: it is in no attribute, log line or error.

A request's token limit is for the answer. A model that thinks first gets further tokens, and its thinking is removed.
"""

import asyncio
import logging
import re
import time
from collections.abc import Coroutine, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from dataclasses import replace
from email.utils import parsedate_to_datetime
from typing import Any, Unpack

import httpx2
import openai

from raft_ray.config import RefineModelConfig
from raft_ray.config.references import shown
from raft_ray.errors import ConfigError, RaftError
from raft_ray.generation.named_models import api_key
from raft_ray.generation.requests import Completion, Request, Sampling, request_seed
from raft_ray.models.thinking import begins_with_thinking, without_thinking

_log = logging.getLogger(__name__)

_DISPENSABLE = ("response_format", "seed", "temperature", "max_tokens")
_MOST_CHARACTERS = 300
_HELLO = Request([{"role": "user", "content": "Say hello."}])
_OUTAGE_RETRIES, _OUTAGE_SECONDS = 80, 600.0
"""The maximum retries (with pauses of up to 8 s) and seconds to wait for a server that has answered before."""
_OUTAGES = 3
"""The number of server outages that one call waits out. Limited, since one of its requests may be the cause."""
_CLIENT_PAUSE, _LONGEST_PAUSE = 120.0, 1800.0
"""The longest `Retry-After` in seconds that openai's client waits for, and the longest that `_HttpClient` does."""
_THINKING_TOKENS = (0, 1024, 8192)
"""Added to a request's token limit, one after the other, while the model's thinking leaves no room for its answer."""
_CHARACTERS_PER_TOKEN = 3
_REFUSALS = 32
"""The call fails after this many consecutive rejections by a healthy server, since they must share a cause."""
_BROKEN_OFF = ("abort", "error", "insufficient_system_resource")
"""Values of `finish_reason` that mean that the server aborted generation."""
_KEY_TO_MEND = {401: ".api_key_env", 403: ".api_key_env", 404: ".model"}
"""Maps an HTTP status to the config key that is most likely wrong."""
_OPENAI_HOST = "api.openai.com"
_OWN_HEADERS = ("host", "accept", "connection", "content-", "user-agent", "x-stainless-")
"""How the names of the headers begin that other hosts get. openai's client adds more from the environment."""


class Endpoint:
    """A client for an OpenAI-compatible chat endpoint. It supports one call at a time.

    Args:
        name: the model's key under `refine.models`, for error messages.
        config: the model's settings, already validated by `check_models`.

    Raises:
        ConfigError: if the API key is not in the environment.
    """

    def __init__(self, name: str, config: RefineModelConfig) -> None:
        self._key = f"refine.models.{name}"
        api_key(self._key, config)
        self._config = config
        self._address = shown(config.base_url)  # for logs and errors, which go into files
        self._refused: set[str] = set()
        self._spent: set[str] = set()
        self._has_answered = False
        self._thinks = False
        self._omits_opening_tag: bool | None = None  # None until a whole reply has shown it
        self._in_a_row = 0  # chats refused since the last answer
        self.received: list[tuple[Request, Completion]] = []
        """The completions received in the last call. They are kept even if it raised, since they were paid for."""

    def __call__(self, requests: Sequence[Request], **sampling: Unpack[Sampling]) -> list[Completion]:
        """Generates a completion for each request. See `Generate`.

        Each request carries a seed, but reproducibility depends on the server. A request that exhausts its retries, or
        is rejected for its content, is returned as `failed`.

        Raises:
            ConfigError: for a rejection that retrying cannot fix (401, 404, 400).
            RaftError: if the server is unreachable: after the first requests' retries if it has never answered,
                otherwise after ten minutes.
        """
        self.received = []
        return _run(self._all(requests, sampling)) if requests else []

    async def _all(self, requests: Sequence[Request], sampling: Sampling) -> list[Completion]:
        logging.getLogger("httpx2").setLevel(logging.WARNING)  # a line for each request otherwise
        key = api_key(self._key, self._config)
        client = openai.AsyncOpenAI(
            base_url=str(self._config.base_url).rstrip("/"),
            api_key=key,
            timeout=self._config.timeout,
            max_retries=self._config.retries,
            http_client=_HttpClient(self._config.timeout, key),
        )
        async with client:
            found = await self._each(client, requests, sampling)
            for outage in range(_OUTAGES):
                if not (lost := [number for number, one in enumerate(found) if one.failed in self._spent]):
                    break
                if outage and (await self._each(client, [_HELLO], sampling))[0].failed not in self._spent:
                    break  # The server is there, so the fault is with these requests.
                why = (
                    f"{self._key}: {self._address} answered none of {len(lost)} requests "
                    f"in {self._config.retries + 1} tries each; the first failed with: {found[lost[0]].failed}"
                )
                patient = client.with_options(max_retries=_OUTAGE_RETRIES if self._has_answered else 0)
                _log.warning(why)
                try:
                    async with asyncio.timeout(_OUTAGE_SECONDS + self._config.timeout):
                        (hello,) = await self._each(patient, [_HELLO], sampling)
                except TimeoutError:
                    raise RaftError(why) from None
                if hello.failed in self._spent:
                    raise RaftError(why)
                again = await self._each(client, [requests[number] for number in lost], sampling)
                for number, one in zip(lost, again, strict=True):
                    found[number] = one
        return found

    async def _each(self, client: openai.AsyncOpenAI, asked: Sequence[Request], sampling: Sampling) -> list[Completion]:
        slots = asyncio.Semaphore(self._config.concurrency)
        try:
            async with asyncio.TaskGroup() as group:
                tasks = [group.create_task(self._answer(client, slots, request, sampling)) for request in asked]
        except ExceptionGroup as errors:
            raise errors.exceptions[0] from None
        return [task.result() for task in tasks]

    async def _answer(
        self, client: openai.AsyncOpenAI, slots: asyncio.Semaphore, request: Request, sampling: Sampling
    ) -> Completion:
        """Sends a request, and again with a higher token limit if the model's thinking has used the limit up.

        It holds its concurrency slot during backoff, so that a busy server gets fewer requests.
        """
        limit = sampling["max_new_tokens"]
        tries: list[Completion] = []
        async with slots:
            for extra in _THINKING_TOKENS[self._thinks :]:
                found = await self._one(client, request, {**sampling, "max_new_tokens": limit + extra})
                if found.too_long and extra:  # The server's context has no room for that much thinking.
                    found = tries.pop() if tries else await self._one(client, request, sampling)
                    break
                is_short = len(found.text) < (_CHARACTERS_PER_TOKEN * limit if self._thinks else 1)
                if not (found.truncated and is_short) or extra == _THINKING_TOKENS[-1] or request is _HELLO:
                    break
                self._thinks = True
                tries.append(found)
        if not (found.text.strip() or found.trouble):
            found = replace(found, failed="the reply is empty")
        found = replace(
            found,
            input_tokens=sum(each.input_tokens for each in (*tries, found)),
            output_tokens=sum(each.output_tokens for each in (*tries, found)),
        )
        if request is not _HELLO and (found.input_tokens or not (found.failed or found.too_long)):
            self.received.append((request, found))
        return found

    async def _one(self, client: openai.AsyncOpenAI, request: Request, sampling: Sampling) -> Completion:
        """Sends one request, without the parameters that the server rejects."""
        if self._spent and not self._has_answered and request is not _HELLO:
            return Completion("", failed=min(self._spent))  # Retried once the test request succeeds.
        while True:
            sent = self._parameters(request, sampling)
            try:
                response = await client.chat.completions.with_raw_response.create(**sent)
                self._has_answered = True
                completion, has_thought = _completion(response.http_response)
                if has_thought:
                    self._thinks, self._omits_opening_tag = True, False
                if request is not _HELLO:
                    self._in_a_row = 0
                return await self._without_thinking(client, completion, request, sampling)
            except openai.APIError as error:
                if self._drop_rejected_parameter(error, sent):
                    continue
                if request is _HELLO or not _may_be_content_rejection(error):
                    return self._unanswered(error)
                # Raises if the server rejects the harmless test request too.
                await self._one(client, _HELLO, sampling)
                self._in_a_row += 1
                if self._in_a_row >= _REFUSALS:
                    return self._unanswered(error)
                _log.warning("%s: %s refuses a chat: %s", self._key, self._address, self._why(error))
                return Completion("", failed=self._why(error))

    async def _without_thinking(
        self, client: openai.AsyncOpenAI, reply: Completion, request: Request, sampling: Sampling
    ) -> Completion:
        """Removes the thinking from a reply's text.

        A chat template may open the block itself. A thought that is cut off then has no tag at all, and only a whole
        reply of the same model tells it from an answer. If none has come yet, the model is asked for one.
        """
        is_opened = begins_with_thinking(reply.text)
        # Tags in a JSON object are quoted.
        is_only_closed = "</think>" in reply.text and "<think>" not in reply.text and not reply.text.startswith("{")
        if is_opened or is_only_closed:
            self._thinks, self._omits_opening_tag = True, is_only_closed
            return replace(reply, text=without_thinking(reply.text))
        if not (reply.truncated and reply.text) or reply.text.startswith("{") or request is _HELLO:
            if reply.text and not reply.truncated:
                self._omits_opening_tag = bool(self._omits_opening_tag)
            return reply
        if self._omits_opening_tag is None:
            with_room = Sampling(temperature=0.0, max_new_tokens=_THINKING_TOKENS[1], seed=sampling["seed"])
            await self._one(client, _HELLO, with_room)
            self._omits_opening_tag = bool(self._omits_opening_tag)
        return replace(reply, text="") if self._omits_opening_tag else reply

    def _parameters(self, request: Request, sampling: Sampling) -> dict[str, Any]:
        """Builds the API parameters of a request, omitting those that the server has rejected before."""
        limit = sampling["max_new_tokens"]
        sent: dict[str, Any] = {"temperature": sampling["temperature"], "max_tokens": limit}
        if sampling["temperature"] > 0:
            sent["seed"] = request_seed(sampling["seed"], request)
        if schema := sampling.get("schema"):
            json_schema = {"name": "answer", "schema": schema, "strict": True}
            sent["response_format"] = {"type": "json_schema", "json_schema": json_schema}
        kept = {name: value for name, value in sent.items() if name not in self._refused}
        if "max_tokens" in self._refused:
            kept["max_completion_tokens"] = limit  # its newer name
        return {"model": self._config.model, "messages": request.chat, **kept}

    def _drop_rejected_parameter(self, error: openai.APIError, sent: dict[str, Any]) -> bool:
        """Returns whether `error` rejects an optional parameter. If so, later requests omit that parameter."""
        if not isinstance(error, openai.BadRequestError | openai.UnprocessableEntityError) or _is_too_long(error):
            return False
        words, named = _words(error), (error.param or "").partition(".")[0]
        told = {named, *re.findall(r"""['"`](\w+)['"`]""", words)}
        refused = [name for name in _DISPENSABLE if name in sent and name in told]
        # Servers differ most in how they refuse this one.
        if "response_format" in sent and any(word in words for word in ("response_format", "json_schema", "guided")):
            refused.append("response_format")
        if refused and refused[0] not in self._refused:
            self._refused.add(refused[0])
            instead = "max_completion_tokens instead" if refused[0] == "max_tokens" else "requests go without it"
            said = (self._key, self._address, refused[0], instead, self._why(error))
            _log.warning("%s: %s does not take %s, %s (%s)", *said)
        return bool(refused)

    def _unanswered(self, error: openai.APIError) -> Completion:
        """Converts an API error to a failed `Completion`, or raises `ConfigError` if it is fatal for the whole call."""
        why = self._why(error)
        status = getattr(error, "status_code", None)
        busy = status is None or status in (408, 409, 429) or status >= 500
        if busy and error.code != "insufficient_quota":
            self._spent.add(why)
            return Completion("", failed=why)
        if _is_too_long(error):
            return Completion("", too_long=True)
        if error.code == "content_filter":
            return Completion("", failed=why)
        mend = _KEY_TO_MEND.get(status or 0, "")
        if status == 404 and str(self._config.model) not in why:
            mend = ".base_url (mostly ends with /v1)"
        raise ConfigError(f"{self._key}{mend}: {self._address} refuses model {self._config.model!r}: {why}") from None

    def _why(self, error: openai.APIError) -> str:
        """Describes `error` in one line, quoting the server's message if there is one, with the API key masked."""
        if isinstance(error, openai.APIStatusError):
            why = f"HTTP {error.status_code}: {_words(error)}"
            if (pause := _asked_pause(error.response)) > _LONGEST_PAUSE:
                why += f" (it asks for a pause of {pause / 60:,.0f} minutes; resume after that)"
        elif isinstance(error, openai.APITimeoutError):
            why = f"no answer within {self._config.timeout:g} s"
        elif isinstance(error.__cause__, httpx2.DecodingError):
            why = f"not a chat completion: {error.__cause__}"
        else:
            why = f"no connection: {error.__cause__ or error}"
        if self._config.api_key_env is not None:
            why = why.replace(api_key(self._key, self._config), "***")
        line = " ".join(why.split())
        return line if len(line) <= _MOST_CHARACTERS else f"{line[:_MOST_CHARACTERS]} ..."


class _HttpClient(openai.DefaultAsyncHttpxClient):
    """An HTTP client that raises retryable errors for slow or malformed responses, so that openai retries them.

    Args:
        limit: the timeout for a whole response, in seconds. openai's own timeout is per read, so a response that
            trickles in would never reach it.
        key: the endpoint's API key, which is the only credential that a host other than OpenAI's gets.
    """

    def __init__(self, limit: float, key: str) -> None:
        super().__init__()
        self._limit, self._key = limit, key

    async def send(self, request: httpx2.Request, **options: Any) -> httpx2.Response:
        if request.url.host != _OPENAI_HOST:
            own = {name: value for name, value in request.headers.items() if name.startswith(_OWN_HEADERS)}
            request.headers = httpx2.Headers(own | {"authorization": f"Bearer {self._key}"})
        try:
            async with asyncio.timeout(self._limit):
                response = await super().send(request, **options)
                await response.aread()
        except TimeoutError as error:
            raise httpx2.ReadTimeout("the answer is late", request=request) from error
        if response.is_success:
            _completion(response)
        elif "insufficient_quota" in response.text:
            response.headers["x-should-retry"] = "false"  # Retrying cannot fix an exhausted quota.
        elif _CLIENT_PAUSE < (pause := _asked_pause(response)) <= _LONGEST_PAUSE:
            _log.warning("HTTP %d: waits for %.0f s, as the server asks", response.status_code, pause)
            await asyncio.sleep(pause)
            response.headers["retry-after-ms"] = "1"  # It takes precedence.
        return response


def _run[T](work: Coroutine[Any, Any, T]) -> T:
    """Runs `work` as `asyncio.run` does, also in a thread that has a running loop already, such as a notebook's.

    It waits as long as `work` takes, whose requests have their own time limits. An interrupt cancels it.
    """
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        pass
    else:
        with closing(asyncio.new_event_loop()) as loop, ThreadPoolExecutor(1) as thread:
            task = loop.create_task(work)
            thread.submit(loop.run_until_complete, task)
            try:
                thread.shutdown()
            finally:
                loop.call_soon_threadsafe(task.cancel)
        return task.result()
    return asyncio.run(work)


def _asked_pause(response: httpx2.Response) -> float:
    """Returns the seconds of a response's `Retry-After`, which may be a date. Returns 0 without a valid one."""
    asked = response.headers.get("retry-after", "")
    with suppress(ValueError):
        return float(asked)
    with suppress(ValueError):
        return parsedate_to_datetime(asked).timestamp() - time.time()
    return 0.0


def _completion(response: httpx2.Response) -> tuple[Completion, bool]:
    """Returns the chat completion in a response, and whether the server has taken thinking out of its text.

    Raises:
        httpx2.DecodingError: for any other response. The client retries it.
    """
    fault = "its body is not JSON"
    try:
        body = response.json()
        fault = "it has no message"
        choice = body["choices"][0]
        text, declined = choice["message"].get("content"), choice["message"].get("refusal")
        reason, usage = choice.get("finish_reason"), body.get("usage") or {}
        input_tokens, output_tokens = usage.get("prompt_tokens") or 0, usage.get("completion_tokens") or 0
        thinking = choice["message"].get("reasoning_content") or choice["message"].get("reasoning")
        thinking = thinking or (usage.get("completion_tokens_details") or {}).get("reasoning_tokens")
        if isinstance(text, list):
            fault = "its text is a list of unknown parts"
            thinking = thinking or any(part["type"] == "thinking" for part in text)
            text = "".join(part["text"] for part in text if part["type"] == "text")
        if not isinstance(text, str | None):
            fault = "its text is no string"
            raise TypeError(type(text))
        if reason in _BROKEN_OFF:
            fault = f"it was broken off ({reason})"
            raise ValueError(reason)
    except (AttributeError, LookupError, TypeError, ValueError) as error:
        raise httpx2.DecodingError(fault, request=response.request) from error
    declined = declined or ("content filter" if reason == "content_filter" else None)
    completion = Completion(
        "" if declined else text or "",
        truncated=reason == "length",
        failed=f"the model declined: {declined}" if declined else None,
        input_tokens=input_tokens,
        output_tokens=output_tokens,
    )
    return completion, bool(thinking)


def _may_be_content_rejection(error: openai.APIError) -> bool:
    """Returns whether an unrecognised rejection may be due to this chat's content. Moderation codes vary by
    provider.
    """
    known = _is_too_long(error) or error.code == "content_filter"
    return getattr(error, "status_code", None) in (400, 403, 413, 422) and not known


def _is_too_long(error: openai.APIError) -> bool:
    """Returns whether an API error says that the prompt and the requested answer exceed the model's context.

    vLLM names `max_tokens` in such an error, although it supports that parameter.
    """
    by_words = re.search(r"context (length|window|size)", _words(error), re.IGNORECASE)
    return isinstance(error, openai.BadRequestError) and bool(error.code == "context_length_exceeded" or by_words)


def _words(error: openai.APIError) -> str:
    """Returns the error message in the server's response."""
    body = error.body
    if isinstance(body, dict):
        body = body.get("message") or body.get("detail") or body.get("error") or body
    return str(body or error.message)
