"""A teacher behind a URL: an OpenAI-compatible server that returns `prompt_logprobs`, as `vllm serve` does.

Token ids travel in both directions, so the server must have the student's tokenizer. That is checked before the first
request, and again after each outage, since another model may have taken the address.
"""

import re
import time
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import httpx2
import numpy as np

from raft_ray import models
from raft_ray.config import Config, RefineModelConfig
from raft_ray.config.references import shown
from raft_ray.config.training_plan import Teacher
from raft_ray.errors import ModelError, TeacherAway, first_line
from raft_ray.generation.named_models import api_key
from raft_ray.models.chat import Chat

PROBE_TOKENS = 48
"""The tokenizers are compared on a chat, and on this many tokens from all over the vocabulary."""
REQUEST_TARGETS = 2**19
"""About the most log-probabilities in one response. Each takes some 70 bytes of JSON."""
FIRST_CONTACT_SECONDS = 60.0
"""The time in which a server must answer the requests that are made before a run starts."""
_LIMIT = re.compile(r"max allowed: (\d+)")
_BUSY = (408, 409, 429)
_MAX_QUOTE = 200


@dataclass(frozen=True)
class ServedModel:
    """What a server has said about its model."""

    name: str
    top_k: int
    """The K that was asked for, or the server's limit if that is lower."""


class _Refused(ModelError):
    """The server has answered a request with a client error."""


class TeacherServer:
    """A client of one teacher's server.

    Args:
        teacher: its `path` is the URL, which may end with `#MODEL` to choose among the server's models.
        chat: the student's tokenizer and chat template.
        context: the tokens that the server must be able to read.
        timeout: the most seconds that one call takes.
    """

    def __init__(self, teacher: Teacher, chat: Chat, context: int, top_k: int, timeout: float) -> None:
        self._teacher, self._chat, self._context, self._top_k, self._timeout = teacher, chat, context, top_k, timeout
        url, _, self._wanted = str(teacher.path).partition("#")
        self.url = url.rstrip("/")
        self._where = f"{teacher.key}={shown(teacher.path)}"
        self._served: ServedModel | None = None
        self._deadline = 0.0

    def connect(self) -> ServedModel:
        """Checks the server unless it has answered since its last outage, and returns its model.

        Raises:
            TeacherAway: if it does not answer.
            ModelError: if it has another tokenizer or too short a context, or gives no log-probabilities.
        """
        self._deadline = time.monotonic() + self._timeout
        if self._served is None:
            name = self._model_name()
            self._check_tokenizer(name)
            self._served = ServedModel(name, self._allowed_top_k(name))
        return self._served

    def read(self, sequences: Sequence[list[int]], count: int) -> list[tuple[np.ndarray, np.ndarray]]:
        """Is a `raft_ray.distill.prompt_targets.PromptReader`, which raises as `connect` does."""
        served = self.connect()
        count = min(count, served.top_k)
        size = max(1, REQUEST_TARGETS // (max(map(len, sequences)) * (count + 1)))
        found = []
        for start in range(0, len(sequences), size):
            for positions in self._prompt_logprobs(served.name, sequences[start : start + size], count):
                # A position has the sequence's own token as well, if that is not among the likeliest.
                tops = [sorted(each.items(), key=lambda item: -item[1]["logprob"])[: count or 1] for each in positions]
                ids = np.array([[int(token) for token, _ in top] for top in tops], dtype=np.int32)
                found.append((ids, np.array([[each["logprob"] for _, each in top] for top in tops], dtype=np.float32)))
        return found

    def _model_name(self) -> str:
        try:
            listed = {str(model["id"]): model.get("max_model_len") for model in self._request("models")["data"]}
        except (LookupError, TypeError) as error:
            raise ModelError(f"{self._where}: lists no models; name the URL of an OpenAI-compatible server") from error
        name = self._wanted or next(iter(listed), "")
        if name not in listed or (len(listed) > 1 and not self._wanted):
            raise ModelError(f"{self._where}: serves {', '.join(listed) or 'nothing'}; end the URL with #MODEL")
        if (context := listed[name]) and context < self._context:
            raise ModelError(
                f"{self._where}: reads at most {context} tokens, and the student {self._context}; raise the server's "
                f"--max-model-len, or set model.context={context}"
            )
        return name

    def _check_tokenizer(self, name: str) -> None:
        tokenizer = self._chat.tokenizer
        spread = np.linspace(0, tokenizer.vocab_size - 1, PROBE_TOKENS, dtype=int).tolist()
        text = str(tokenizer.decode([*self._chat.prompt([{"role": "user", "content": "Is 1,024 ≥ 2⁹?"}]), *spread]))
        ours = tokenizer.encode(text, add_special_tokens=False)
        (positions,) = self._prompt_logprobs(name, [text], 0)
        if [int(token) for position in positions for token in position] != ours[1:]:
            raise ModelError(
                f"{self._where}: its model {name} has another tokenizer than model.path; serve a model of the "
                "student's family"
            )

    def _allowed_top_k(self, name: str) -> int:
        count = min(self._top_k, self._chat.tokenizer.vocab_size)
        try:
            self._prompt_logprobs(name, [[self._chat.end_id] * 2], count)
        except _Refused as error:
            if not (limit := _LIMIT.search(str(error))) or not int(limit[1]):
                raise
            return int(limit[1])
        return count

    def _prompt_logprobs(self, name: str, prompts: Sequence[str | list[int]], count: int) -> list[list[dict[str, Any]]]:
        """Returns for each prompt, from its second token on, the server's entries by token id."""
        body = {"model": name, "prompt": prompts, "max_tokens": 1, "temperature": 0}
        answer = self._request("completions", body | {"prompt_logprobs": count, "add_special_tokens": False})
        try:
            choices = {choice["index"]: choice["prompt_logprobs"][1:] for choice in answer["choices"]}
            return [choices[index] for index in range(len(prompts))]
        except (LookupError, TypeError) as error:
            raise ModelError(
                f"{self._where}: returns no log-probabilities of a prompt; serve the teacher with `vllm serve`"
            ) from error

    def _request(self, route: str, body: dict[str, Any] | None = None) -> Any:
        section = self._teacher.key.rpartition(".")[0]
        key = api_key(section, RefineModelConfig(api_key_env=self._teacher.api_key_env))
        try:
            response = httpx2.request(
                "POST" if body else "GET",
                f"{self.url}/{route}",
                json=body,
                headers={"authorization": f"Bearer {key}"},
                timeout=max(0.1, self._deadline - time.monotonic()),
            )
        except httpx2.InvalidURL as error:
            raise ModelError(f"{self._where}: {first_line(error)}; write it as http://HOST:PORT/v1") from None
        except httpx2.TimeoutException:
            raise self._away(f"no answer within {self._timeout:g} s; teacher.timeout sets that") from None
        except httpx2.HTTPError as error:
            raise self._away(first_line(error)) from None
        status = f"HTTP {response.status_code}"
        if response.is_server_error or response.status_code in _BUSY:
            raise self._away(status)
        if not response.is_success:
            said = " ".join(response.text.split())
            said = said.replace(key, "***") if self._teacher.api_key_env else said
            wrong_key = f"export its key, and name the variable in {section}.api_key_env"
            fixes = {401: wrong_key, 403: wrong_key, 404: "the URL mostly ends with /v1"}
            fix = fixes.get(response.status_code, "see the server's log")
            raise _Refused(f"{self._where}: {status}: {said[:_MAX_QUOTE]}; {fix}")
        try:
            return response.json()
        except ValueError:
            raise self._away("its answer is not JSON") from None

    def _away(self, why: str) -> TeacherAway:
        self._served = None
        return TeacherAway(f"{self._where}: the server does not answer ({why})")


def connected(teacher: Teacher, config: Config, folder: str) -> tuple[TeacherServer, ServedModel]:
    """Returns the checked server of `teacher` and its model, for the student in `folder`. Raises `ModelError`."""
    chat = models.load_chat(folder, config.model)
    context = 0 if "model.context" in config.run.auto else models.model_context(folder, config.model)
    server = TeacherServer(teacher, chat, context, config.distill.top_k, FIRST_CONTACT_SECONDS)
    try:
        return server, server.connect()
    except TeacherAway as error:
        raise ModelError(f"{error}; start it, or correct the URL") from None
