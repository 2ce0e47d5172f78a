"""Asks a run's trained model, or its base, in the calling process."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from raft_ray.api.commands import OverridesLike, StrPath, override_keys
from raft_ray.api.run_result import RunResult
from raft_ray.api.trained_runs import open_run
from raft_ray.api.user_errors import raising_user_errors
from raft_ray.errors import ConfigError, DataError

if TYPE_CHECKING:
    from raft_ray.models.replies import Responder

REPLY_TOKENS = 512
"""The default token limit of a reply, unless the run's evaluation allowed more."""


@raising_user_errors()
def ask(
    run: StrPath | RunResult,
    questions: str | Iterable[str],
    overrides: OverridesLike = None,
    *,
    base: bool = False,
    max_new_tokens: int | None = None,
) -> list[str]:
    """Returns the trained model's answer to each question. Neither Ray nor vLLM is started.

    Each question is a chat of its own. Answers are greedy, with the run's system prompt, chat template and precision.

    Args:
        run: a run folder, or the result of `run`.
        questions: one question or several. The result is a list in either case.
        overrides: keys to set, such as `data.system`, `model.dtype` or `model.context`.
        base: ask the model as it was before fine-tuning.
        max_new_tokens: the longest answer; by default 512 tokens, or the evaluation's limit if that is higher.

    Raises:
        ConfigError, DataError, ModelError: if the run, a question or the model cannot be used.
    """
    from rich.console import Console
    from rich.progress import track

    questions = [questions] if isinstance(questions, str) else list(questions)
    chats = [[user_message(question, f"questions[{index}]")] for index, question in enumerate(questions)]
    responder = load_responder(run, override_keys(overrides), base=base, max_new_tokens=max_new_tokens)
    console = Console(stderr=True, force_jupyter=False)
    replies, is_quiet = responder.replies(list(map(responder.prompt, chats))), not console.is_terminal
    found = dict(track(replies, "Answers", len(chats), console=console, transient=True, disable=is_quiet))
    return [found[place].text for place in range(len(chats))]


def user_message(question: object, name: str = "the question") -> dict[str, str]:
    """Returns `question` as a chat message. Raises `DataError` if it is not a readable text."""
    from raft_ray.data.chats.messages import checked
    from raft_ray.storage.json_files import Unusable

    if not isinstance(question, str):
        raise DataError(f"{name}: is a {type(question).__name__}; pass a text")
    try:
        return {"role": "user", "content": checked(question, name)}
    except Unusable as error:
        raise DataError(f"{error}; ask a question in plain text") from error


def load_responder(
    run: StrPath | RunResult, overrides: list[str], *, base: bool, max_new_tokens: int | None
) -> Responder:
    """Loads the trained model of a run, or its base. The arguments and errors are those of `ask`."""
    if max_new_tokens is not None and max_new_tokens < 1:
        raise ConfigError(f"max_new_tokens={max_new_tokens}: must be at least 1")
    trained = open_run(run.run_dir if isinstance(run, RunResult) else run, overrides)
    from raft_ray import models
    from raft_ray.models.replies import Responder

    config = trained.config
    return Responder(
        models.settled(trained.base) if base else str(trained.model),
        config.model,
        trained.system_prompt(overrides),
        max_new_tokens or max(REPLY_TOKENS, config.eval.domain_max_new_tokens),
    )
