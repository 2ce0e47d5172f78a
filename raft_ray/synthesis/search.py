"""Finds the row of a table that a message asks for, by the cosine of sentence embeddings.

Shapes: N rows, M messages, D dimensions.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field

import numpy as np

from raft_ray.config import Config
from raft_ray.data import Row
from raft_ray.data.table_language import table_language
from raft_ray.generation.embed import Embed, unit_vectors
from raft_ray.generation.sentence_encoder import message_embedder
from raft_ray.matching.languages import ENGLISH


@dataclass(frozen=True)
class RowSearch:
    """Search for the nearest row, which needs no trained model. A row is embedded with its question and answer."""

    embed: Embed
    entries_ND: np.ndarray
    _known: dict[str, np.ndarray] = field(default_factory=dict)

    @classmethod
    def of(cls, config: Config, rows: Sequence[Row]) -> RowSearch:
        """Embeds at least one row with the model that suits the rows' language."""
        embed = message_embedder(config.refine.embedder, english=table_language(rows, config.data.language) == ENGLISH)
        return cls(embed, unit_vectors(embed, [f"{row.prompt} {row.answer}" for row in rows]))

    def vectors(self, texts: list[str]) -> np.ndarray:
        """Returns the embeddings of `texts` at length 1, [M, D]. Each text is embedded only once."""
        if new := [text for text in dict.fromkeys(texts) if text not in self._known]:
            self._known.update(zip(new, unit_vectors(self.embed, new), strict=True))
        return np.stack([self._known[text] for text in texts]) if texts else self.entries_ND[:0]

    def nearest(self, texts: list[str]) -> list[int]:
        """Returns the place of the nearest row for each text."""
        return [int((self.entries_ND @ vector_D).argmax()) for vector_D in self.vectors(texts)]
