"""Takes the words with which a teacher gives its hidden context away out of its targets (`teacher.mask_give_aways`).

A teacher that reads the answer likes to open with "Based on the reference knowledge", and the KL teaches that to a
student whose user sees no reference. A masked token has the log-probability `-inf`, like a padded slot, so the KL is
renormalised over the other tokens and neither raises nor lowers the masked one. The word is masked at every position,
and not only where the student has sampled it, because the KL pulls towards all of the teacher's top K tokens.

Shapes: L response tokens, K tokens kept by the teacher.
"""

from collections.abc import Mapping
from dataclasses import replace

import numpy as np

from raft_ray.config.streams import DOMAIN
from raft_ray.distill.trajectory import Sample
from raft_ray.models.chat import Chat
from raft_ray.models.prompts import EncodedRow, EncodedRows, row_in_epoch

WORDS = (
    *("based", "according", "provided", "given", "told", "mentioned", "stated", "above", "earlier", "previous"),
    *("reference", "references", "background", "knowledge", "information", "context", "passage", "text", "hint"),
)
"""The words that open a citation or name its source. An innocent use of them merely goes without the KL."""


def give_away_tokens(chat: Chat) -> list[list[int]]:
    """Returns, for each of `WORDS`, the ids of its spellings that are a single token."""
    spellings = ([space + form for form in (word, word.title()) for space in ("", " ")] for word in WORDS)
    return [sorted({ids[0] for ids in map(chat.content, texts) if len(ids) == 1}) for texts in spellings]


def without_give_aways(sample: Sample, table: Mapping[int, EncodedRow]) -> Sample:
    """Returns `sample` with the table's give-away tokens masked, except the words of the row's own answer.

    Rows of other streams, and prompts without an answer, are left as they are, since their teacher reads nothing that
    the student does not.
    """
    sample_id = sample.trajectory.info.sample_id
    row = row_in_epoch(table, sample_id.row, sample_id.epoch)
    if (
        not (isinstance(table, EncodedRows) and table.give_aways and row.stream == DOMAIN)
        or row.teacher_prompt == row.prompt
    ):
        return sample
    wanted = set(row.answer)
    masked = [token for spellings in table.give_aways if wanted.isdisjoint(spellings) for token in spellings]
    logprobs_LK = sample.teacher_logprobs.copy()  # The teacher may reuse its targets.
    logprobs_LK[np.isin(sample.teacher_ids, masked)] = -np.inf
    return replace(sample, teacher_logprobs=logprobs_LK)
