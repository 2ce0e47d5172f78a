"""The prompts of rehearsal rows: read from a source or sieved from the model's own, and kept in `rehearsal.jsonl`.

```
 the model itself (`rehearsal_writer.py`, Sieve) ─────┐
 the shipped ones, or a source (`given_prompts`) ─────┴─> with_forms ──> RUN/rehearsal.jsonl
                    the model's own answers, for `replay` ───┘
```

After its first step a run only reads the file, so that its rows stay the same when it resumes. Some prompts end with a
format instruction (a "form"), to cover layouts that a domain's answers never show. Their wordings are in `forms.yaml`.
"""

from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace
from itertools import pairwise, product
from pathlib import Path
from typing import Any

import numpy as np
import numpy.typing as npt
import yaml

from raft_ray.config import ColumnsConfig, Config, OnBadRow
from raft_ray.config.method import BUILTIN
from raft_ray.data.chats.messages import Messages, checked
from raft_ray.data.files.readers import Records, SourceOffset
from raft_ray.data.files.sources import records
from raft_ray.data.rows import UNREAD_SAMPLE_ROWS, BadRow, with_source
from raft_ray.data.tables.record import prompt_of, unread_beside_prompt
from raft_ray.errors import DataError
from raft_ray.generation.embed import unit_vectors
from raft_ray.matching.normalise import token_keys
from raft_ray.models.chat import Chat
from raft_ray.storage.hashing import text_seed
from raft_ray.storage.json_files import Unusable
from raft_ray.system.whitespace import visible

FILE = "rehearsal.jsonl"
MIN_PROMPT_WORDS = 3
"""Generated prompts with fewer words are discarded."""
MIN_DISTINCT_SHARE = 0.5
"""The minimum share of distinct word pairs in a generated prompt that has at least `MIN_WORD_PAIRS` pairs."""
MIN_WORD_PAIRS = 8
_BLOCK = 1024
"""The number of prompts per matrix product in the search for near-duplicates."""
DUPLICATE_COSINE = 0.95
"""The cosine similarity at which two generated prompts count as duplicates."""


@dataclass
class GivenPrompts:
    """Prompts from a user's data source on which training preserves the original model's behaviour.

    `bad` lists the rejected rows, and `unread` counts the text fields that were left out of the prompts.
    """

    prompts: list[Messages] = field(default_factory=list)
    bad: list[BadRow] = field(default_factory=list)
    unread: Counter[str] = field(default_factory=Counter)

    def __len__(self) -> int:
        return len(self.prompts)


def room(config: Config, chat: Chat, context: int) -> Callable[[Messages], bool]:
    """Returns a test of whether a prompt leaves room in the context for an answer and any format instruction."""
    rehearsal = config.distill.rehearsal
    most = context - rehearsal.max_new_tokens
    if rehearsal.forms:
        # Joined to the prompt, a form may take a token more.
        most -= 1 + max(len(chat.content(f" {form}")) for forms in all_forms() for form in forms)
    return lambda messages: len(chat.prompt(messages)) <= most


def builtin_prompts() -> list[str]:
    """Returns the shipped general prompts, in an order that mixes their kinds. None is asked in the evaluation."""
    return sorted(Path(__file__).with_name("rehearsal_prompts.txt").read_text("utf-8").splitlines(), key=text_seed)


def _prompt_records(config: Config) -> Records:
    rehearsal = config.distill.rehearsal
    if rehearsal.prompts == BUILTIN:
        return ((SourceOffset(line), {"prompt": text}) for line, text in enumerate(builtin_prompts(), start=1))
    return records(rehearsal.prompts, replace(config.data, train_split=rehearsal.split), "train")


def given_prompts(config: Config, chat: Chat, context: int) -> GivenPrompts:
    """Reads the first `distill.rehearsal.count` usable prompts from the data source `distill.rehearsal.prompts`.

    Training preserves the original model's behaviour on these prompts. Raises `DataError` for a source that cannot be
    read, a row that cannot be used (`data.on_bad_row`), and too few.
    """
    rehearsal = config.distill.rehearsal
    where = f"distill.rehearsal.prompts={rehearsal.prompts}"
    fits = room(config, chat, context)
    found = GivenPrompts()
    try:
        for place, record in _prompt_records(config):
            try:
                if isinstance(record, Unusable):
                    raise record
                messages = prompt_of(record, ColumnsConfig())
                if not fits(messages):
                    raise Unusable(
                        f"leaves no room for distill.rehearsal.max_new_tokens={rehearsal.max_new_tokens} in a context "
                        f"of {context}"
                    )
            except (Unusable, DataError) as error:
                if config.data.on_bad_row is OnBadRow.error:
                    raise DataError(
                        f"{where}: {place}: {error}; repair it, or leave it out with data.on_bad_row=skip"
                    ) from error
                found.bad += with_source([BadRow.of(place, error)], rehearsal.prompts)
                continue
            found.prompts.append(messages)
            if len(found) <= UNREAD_SAMPLE_ROWS:
                found.unread.update(unread_beside_prompt(record, messages))
            if len(found) == rehearsal.count:
                return found
    except DataError as error:
        said = str(error).replace(f"data.train={rehearsal.prompts}", where, 1)
        raise DataError(said.replace("data.train_split", "distill.rehearsal.split")) from error
    bad = len(found.bad)
    raise DataError(
        f"{where}: has {len(found)} prompts that can be used{f' and {bad} that cannot' if bad else ''}, fewer than "
        f"distill.rehearsal.count={rehearsal.count}; lower that, or name a larger source"
    )


class Sieve:
    """Filters generated prompts. It keeps the usable, distinct ones in order, and counts the rest by reason.

    Args:
        fits: returns whether a text can be asked as it is, with room for an answer.
        embed: turns texts into vectors [N, d], like the embedder of stage 1.
    """

    def __init__(self, fits: Callable[[str], bool], embed: Callable[[list[str]], npt.NDArray[np.float32]]) -> None:
        self.kept: list[str] = []
        self.refused: Counter[str] = Counter()
        self._fits, self._embed = fits, embed
        self._seen: set[tuple[str, ...]] = set()
        self._directions: list[npt.NDArray[np.float32]] = []

    def add(self, written: Iterable[tuple[str, bool]]) -> None:
        """Adds the usable, non-duplicate generated prompts to `kept`, and counts the others by reason in `refused`.

        `written` holds pairs of a prompt and whether the token limit cut it off.
        """
        fresh = []
        for text, truncated in written:
            text = text.strip()
            if reason := self._unfit(text, truncated):
                self.refused[reason] += 1
            else:
                self._seen.add(tuple(token_keys(text)))
                fresh.append(text)
        for first in range(0, len(fresh), _BLOCK):
            self._add_unlike(fresh[first : first + _BLOCK])

    def _add_unlike(self, texts: list[str]) -> None:
        vectors_ND = unit_vectors(self._embed, texts)
        near_N = np.zeros(len(texts), dtype=bool)
        for kept_MD in self._directions:
            near_N |= (vectors_ND @ kept_MD.T >= DUPLICATE_COSINE).any(axis=1)
        for place, text in enumerate(texts):
            if near_N[place]:
                self.refused["like another"] += 1
            else:
                self.kept.append(text)
                near_N[place + 1 :] |= vectors_ND[place + 1 :] @ vectors_ND[place] >= DUPLICATE_COSINE
        self._directions.append(vectors_ND[~near_N])

    def summary(self) -> str:
        """Returns a phrase that counts the rejected prompts, in total and by reason, most frequent first."""
        reasons = ", ".join(f"{count} {reason}" for reason, count in self.refused.most_common())
        return f"{self.refused.total()} refused" + (f" ({reasons})" if reasons else "")

    def _unfit(self, text: str, truncated: bool) -> str | None:
        if not visible(text):
            return "empty"
        if truncated:
            return "cut off"
        try:
            checked(text, "")
        except Unusable:
            return "unreadable"
        words = token_keys(text)
        if len(words) < MIN_PROMPT_WORDS:
            return "too short"
        pairs = list(pairwise(words))
        if len(pairs) >= MIN_WORD_PAIRS and len(set(pairs)) < MIN_DISTINCT_SHARE * len(pairs):
            return "repetitive"
        if tuple(words) in self._seen:
            return "written before"
        if not self._fits(text):
            return "without room"
        return None


def all_forms() -> list[list[str]]:
    """Returns the instructions on an answer's format that can be appended to prompts, read from `forms.yaml`.

    There is one list per sentence template, with a sentence for each combination of its placeholders' values.
    """
    listed = yaml.safe_load(Path(__file__).with_name("forms.yaml").read_text(encoding="utf-8"))
    values, found = listed["values"], []
    for form in listed["forms"]:
        fields = [name for name in values if f"{{{name}}}" in form]
        choices = product(*(values[name] for name in fields))
        found.append([form.format(**dict(zip(fields, chosen, strict=True))) for chosen in choices])
    return found


def with_forms(prompts: Iterable[Messages], share: float, seed: int) -> list[dict[str, Any]]:
    """Appends a random format instruction to `round(share · count)` of the prompts, chosen with `seed`.

    Returns:
        The lines of `rehearsal.jsonl`. Each has `messages` and the appended `form`, or None.
    """
    lines: list[dict[str, Any]] = [{"messages": messages, "form": None} for messages in prompts]
    random, forms = np.random.default_rng([seed, len(lines)]), all_forms()
    for place in sorted(random.permutation(len(lines))[: round(share * len(lines))].tolist()):
        sentences = forms[random.integers(len(forms))]
        form = sentences[random.integers(len(sentences))]
        *before, last = lines[place]["messages"]
        asked = last["content"].rstrip()
        content = f"{asked}{' ' if asked.endswith(('.', '?', '!')) else chr(10)}{form}"
        lines[place] = {"messages": [*before, {**last, "content": content}], "form": form}
    return lines
