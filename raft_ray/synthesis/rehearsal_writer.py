"""Writes `rehearsal.jsonl`: general prompts from a source or by the original model, and perhaps its answers to them.

To write a prompt, the model is given the opening of a user's turn and nothing else. The first token is drawn at a
higher temperature than the others, so that prompts begin in many ways. A text does not depend on the table,
so later runs of the same model take it from the user's cache.
"""

import math
from pathlib import Path

from raft_ray.config import Config
from raft_ray.config.references import shown
from raft_ray.config.resume import stored_settings
from raft_ray.errors import DataError, RaftError
from raft_ray.generation.embed import make_embedder
from raft_ray.generation.requests import Request
from raft_ray.storage.files import home
from raft_ray.storage.json_files import read_lines
from raft_ray.synthesis.example_lines import Line
from raft_ray.synthesis.interface import StreamSource, Synthesis, WrittenTexts
from raft_ray.synthesis.rehearsal import FILE, Sieve, given_prompts, room, with_forms
from raft_ray.system.whitespace import visible

TURN_TOKENS = 256
"""The token limit of a prompt, unless that is more than half of the context."""
USUAL_TURN_TOKENS = 64
"""The limit that is tried first. A few long prompts would keep a nearly empty engine busy, and slow every step."""
SAMPLES_PER_PROMPT = 1.5
"""About how many texts it takes to get one usable prompt."""
PATIENCE = 8
"""The model may write this many texts for each prompt that is wanted."""


def _write(synthesis: Synthesis) -> WrittenTexts:
    config = synthesis.config
    rehearsal = config.distill.rehearsal
    if lines := _lines_of_earlier_run(config):
        return WrittenTexts(lines, f"{len(lines)} prompts of the earlier run")
    if config.invents_prompts:
        texts, refused = _self_written(synthesis)
        prompts = [[{"role": "user", "content": text}] for text in texts]
        summary = f"{len(prompts)} prompts that the model wrote, {refused}"
    else:
        prompts = given_prompts(config, synthesis.chat, synthesis.context).prompts
        source = f"of {shown(rehearsal.prompts)}" if config.reads_prompts else "that come with raft-ray"
        summary = f"{len(prompts)} prompts {source}"
    lines = with_forms(prompts, rehearsal.forms, config.run.seed)
    summary += f"; {sum(line['form'] is not None for line in lines)} end with a form"
    if config.keeps_answers:
        lines = _answered(synthesis, lines)
        summary += f"; the model answered them, {sum(line['truncated'] for line in lines)} up to the token limit"
    return WrittenTexts(lines, summary)


def _lines_of_earlier_run(config: Config) -> list[Line]:
    """Returns the texts that `run.earlier` rehearsed if they suit this run, and otherwise an empty list.

    The user's cache may lack them, and it has no texts of a fine-tuned model.
    """
    if config.run.earlier is None or config.reads_prompts:
        return []
    folder = home(config.run.earlier)
    now = config.distill.rehearsal
    then = stored_settings(folder).distill.rehearsal
    is_alike = (now.prompts, now.forms, now.kind) == (then.prompts, then.forms, then.kind)
    if not is_alike or now.max_new_tokens > then.max_new_tokens:
        return []
    lines = [line for _, line in read_lines(folder / FILE)]
    return lines[: now.count] if len(lines) >= now.count else []


def _self_written(synthesis: Synthesis) -> tuple[list[str], str]:
    """Has the original model invent `distill.rehearsal.count` user prompts, which training uses against forgetting.

    Returns the prompts, and a phrase that counts those rejected as unusable or duplicate.
    """
    config = synthesis.config
    count = config.distill.rehearsal.count
    has_room = room(config, synthesis.chat, synthesis.context)

    def fits(text: str) -> bool:
        try:
            return has_room([{"role": "user", "content": text}])
        except DataError:  # It names a marker that the tokenizer cannot write as text.
            return False

    sieve = Sieve(fits, make_embedder(config.refine.embedder))
    limit = min(USUAL_TURN_TOKENS, synthesis.context // 2)
    progress = synthesis.track("prompts")
    asked = 0
    progress(0, count)
    while len(sieve.kept) < count and asked < PATIENCE * count:
        if 2 * sieve.refused["cut off"] > asked:  # This model writes long prompts.
            limit = min(TURN_TOKENS, synthesis.context // 2)
        size = min(config.refine.batch, math.ceil(SAMPLES_PER_PROMPT * count))
        requests = [Request([], index) for index in range(asked, asked + size)]
        texts = synthesis.ask(requests, None, temperature=1.0, limit=limit, shared=True)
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


def _answered(synthesis: Synthesis, lines: list[Line]) -> list[Line]:
    """Has the original model answer each line's `messages`, and returns the lines with that `answer` added.

    Each also gets `truncated`, which says whether the token limit ended the answer.

    Raises:
        RaftError: if the limit ended most answers before their first word, so that they would teach to say nothing.
    """
    config = synthesis.config
    texts = synthesis.ask(
        [Request(line["messages"], index) for index, line in enumerate(lines)],
        "answers",
        temperature=config.rollout.temperature,
        limit=config.distill.rehearsal.max_new_tokens,
        shared=not config.reads_prompts,
    )
    answered = [
        {**line, "answer": text.text, "truncated": text.truncated} for line, text in zip(lines, texts, strict=True)
    ]
    silent = sum(line["truncated"] and not visible(line["answer"]) for line in answered)
    if 2 * silent > len(answered):
        raise RaftError(
            f"distill.rehearsal.kind={config.distill.rehearsal.kind.value}: {silent} of {len(answered)} answers of "
            f"{config.model.path} end at distill.rehearsal.max_new_tokens={config.distill.rehearsal.max_new_tokens} "
            "before their first word, while it thinks; "
            + ("raise that" if config.distill.off_policy else "set distill.rehearsal.kind=rollout")
        )
    return answered


def changed_source(synthesis: Synthesis, folder: Path) -> str:
    """Returns a warning if `distill.rehearsal.prompts` now gives other prompts than those saved in `folder`.

    A resumed training keeps the saved ones. Returns "" if they match, or if the prompts are not the user's.
    """
    config = synthesis.config
    rehearsal = config.distill.rehearsal
    if not config.reads_prompts:
        return ""
    kept = [line.get("messages") for _, line in read_lines(folder / FILE)]
    try:
        given = given_prompts(config, synthesis.chat, synthesis.context).prompts
    except DataError:  # The source may be gone.
        return ""
    if kept == [line["messages"] for line in with_forms(given, rehearsal.forms, config.run.seed)]:
        return ""
    return f"{folder / FILE} keeps what the training began with; {shown(rehearsal.prompts)} has other prompts"


def _select(config: Config, lines: list[Line]) -> list[Line]:
    """Cuts the answers at their token limit, which encoding them again may exceed."""
    return [line | {"answer_tokens": config.distill.rehearsal.max_new_tokens} for line in lines]


REHEARSAL = StreamSource(
    "rehearsal", "General prompts, on which the model is held to its original behaviour.", _write, _select
)
