"""The prompts of a training's rehearsal, in its run folder: from a source, or written by the original model itself.

    Sieve <── texts ── CachedGenerate ── EnginePool ── RefineEngine self       batch after batch, until there are enough

For prompts the model is given the opening of a user's turn and nothing else, at temperature 1; the first token is
drawn at a higher one, so that prompts begin in many ways. With `distill.rehearsal.kind=replay` or `replay_kl` it then
answers them. One engine of stage 1's kind writes both, and stage 1's cache keeps them, for a run that goes on and for
all of a comparison's rows; what a text says depends on the run's seed and its number alone. The prompts also go
into the user's cache, for later runs of the same model.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from functools import cache, partial
from pathlib import Path
from typing import Any

from actors.refine.engines import identity, single_model
from actors.refine.shared_cache import cache_actor
from actors.refine.stage1 import Progress
from actors.runtime.cluster import here
from raft_ray.config import Config
from raft_ray.config.references import shown
from raft_ray.data.messages import Messages
from raft_ray.distill.rehearsal import (
    FILE,
    Sieve,
    given_prompts,
    read_prompts,
    room,
    with_forms,
    write_prompts,
)
from raft_ray.errors import DataError, RaftError, ResumeError
from raft_ray.evaluate.versions import VLLM
from raft_ray.files import writing
from raft_ray.matching.normalise import visible
from raft_ray.models.chat import Chat
from raft_ray.refine.cache import CachedGenerate
from raft_ray.refine.embed import make_embedder
from raft_ray.refine.generation import Completion, Generate, Request, Sampling
from raft_ray.refine.roles import SELF
from raft_ray.runs.folders import is_comparison
from raft_ray.runs.records import has_begun, write_event
from raft_ray.user_cache import reused

TURN_TOKENS = 256
"""Of a user's turn, at most half of the context."""
PATIENCE = 8
"""Texts asked for, by prompts wanted: of a model that writes less of use, no more is expected."""


def rehearsal_prompts(
    config: Config,
    chat: Chat,
    context: int,
    root: Path,
    run_dir: Path,
    track: Callable[[str], Progress],
    original: Callable[[], Generate] | None = None,
) -> tuple[list[Messages], str]:
    """The prompts in `rehearsal.jsonl` of `run_dir`, which is written until training has begun, and where they come
    from, in words (blank where they were there, unless their source has others now). `chat`, `context`: of the original
    model. `root`: the run folder whose cache keeps what the model writes, of which `run_dir` may be a part. `track`:
    takes the name of a phase, and returns what is called with (done, wanted). Raises `RaftError` where too few can be
    had, and where the file has gone from a training that has begun. `original`: an `original_model` that the caller
    shares with other work; by default one is started here.
    """
    rehearsal, seed = config.distill.rehearsal, config.run.seed
    told = ""
    begun = has_begun(run_dir)
    if not (begun and (run_dir / FILE).exists()):
        if begun:
            raise RaftError(
                f"{run_dir / FILE}: gone, and the training that is there goes on with no other prompts; put it back, "
                "or start anew with another --run-dir"
            )
        with nullcontext(original) if original else original_model(config, root) as model:
            if rehearsal.prompts == SELF:
                texts, refused = _self_written(config, chat, context, model(), track("Stage 2: prompts"))
                prompts = [[{"role": "user", "content": text}] for text in texts]
                told = f"{len(prompts)} prompts that the model wrote, {refused}"
            else:
                prompts = given_prompts(config, chat, context).prompts
                told = f"{len(prompts)} prompts of {shown(rehearsal.prompts)}"
            lines = with_forms(prompts, rehearsal.forms, seed)
            told += f"; {sum(line['form'] is not None for line in lines)} end with a form"
            if config.keeps_answers:
                lines = _answered(config, lines, model(), track("Stage 2: answers"))
                told += f"; the model answered them, {sum(line['truncated'] for line in lines)} up to the token limit"
        with writing(run_dir):
            run_dir.mkdir(parents=True, exist_ok=True)
        write_prompts(run_dir, lines)
        write_event(run_dir, "rehearsal", "driver", here(), told)
    kept = read_prompts(run_dir, rehearsal.count)
    if not told and rehearsal.prompts != SELF:
        now = with_forms(given_prompts(config, chat, context).prompts, rehearsal.forms, seed)
        if kept != [line["messages"] for line in now]:
            told = f"{run_dir / FILE} keeps what the training began with; {shown(rehearsal.prompts)} has other prompts"
            if is_comparison(root):  # Its other trainings would take the new ones.
                raise ResumeError(f"distill.rehearsal.prompts: {told}; put them back, or start anew with --run-dir")
    return kept, told


@contextmanager
def original_model(config: Config, root: Path) -> Iterator[Callable[[], Generate]]:
    """Yields a function that returns the original model. Its actors start at the first call and end with the block."""
    with ExitStack() as stack:
        yield cache(lambda: stack.enter_context(_models(config, root))[SELF])


@contextmanager
def _models(config: Config, root: Path) -> Iterator[dict[str, Generate]]:
    """The original model under its name; it writes nothing twice for a run folder."""
    with cache_actor(root, "refine") as store, single_model(config, SELF, str(root)) as model:
        yield {SELF: CachedGenerate(model, identity(config, SELF), store, "rehearsal", scope="rehearsal")}


def _answered(
    config: Config, lines: list[dict[str, Any]], generate: Generate, progress: Progress
) -> list[dict[str, Any]]:
    """The lines with the original model's `answer`, and whether the token limit ended it (`truncated`). Raises
    `RaftError` where it ended most of them before their first word, so that they would teach to say nothing."""
    size, answered = config.refine.batch, []
    for start in range(0, len(lines), size):
        progress(start, len(lines))
        part = lines[start : start + size]
        texts = generate(
            [Request(line["messages"], index) for index, line in enumerate(part, start)],
            temperature=config.rollout.temperature,
            max_new_tokens=config.distill.rehearsal.max_new_tokens,
            seed=config.run.seed,
        )
        answered += [
            {**line, "answer": text.text, "truncated": text.truncated} for line, text in zip(part, texts, strict=True)
        ]
    progress(len(lines), len(lines))
    silent = sum(line["truncated"] and not visible(line["answer"]) for line in answered)
    if 2 * silent > len(answered):
        raise RaftError(
            f"distill.rehearsal.kind={config.distill.rehearsal.kind.value}: {silent} of {len(answered)} answers of "
            f"{config.model.path} end at distill.rehearsal.max_new_tokens={config.distill.rehearsal.max_new_tokens} "
            "before their first word, while it thinks; "
            + ("raise that" if config.distill.off_policy else "set distill.rehearsal.kind=rollout")
        )
    return answered


def _self_written(
    config: Config, chat: Chat, context: int, generate: Generate, progress: Progress
) -> tuple[list[str], str]:
    """`distill.rehearsal.count` prompts, and what was refused beside them, in words."""
    count = config.distill.rehearsal.count
    has_room = room(config, chat, context)

    def fits(text: str) -> bool:
        try:
            return has_room([{"role": "user", "content": text}])
        except DataError:  # It names a marker that the tokenizer cannot write as text.
            return False

    sieve = Sieve(fits, make_embedder(config.refine.embedder))
    sampling = Sampling(temperature=1.0, max_new_tokens=min(TURN_TOKENS, context // 2), seed=config.run.seed)
    writer = [identity(config, SELF), chat.user_turn, chat.stop_ids, VLLM, config.rollout.num_gpus > 0]
    asked = 0
    progress(0, count)
    while len(sieve.kept) < count and asked < PATIENCE * count:
        requests = [Request([], index) for index in range(asked, asked + config.refine.batch)]
        key = ["user turns", writer, sampling, asked, len(requests)]
        texts = reused(key, list[Completion], partial(generate, requests, **sampling))
        sieve.add((text.text, text.truncated) for text in texts)
        asked += len(texts)
        progress(min(count, len(sieve.kept)), count)
    if len(sieve.kept) < count:
        raise RaftError(
            f"distill.rehearsal.count={count}: of {asked} user's turns that {config.model.path} wrote, "
            f"{len(sieve.kept)} can be used, {sieve.summary()}; lower it, or name a file or data set with prompts in "
            "distill.rehearsal.prompts"
        )
    return sieve.kept[:count], sieve.summary()
