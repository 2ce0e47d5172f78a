"""Labels a message with the row that answers it, or with none, by ridge regression on sentence embeddings.

It is fitted to the messages that were written for each row. Unlike the cosine, it learns which directions tell the rows
apart, so a word that all rows share, such as the product's name, brings a message near to none of them.

Shapes: N rows, M messages, D dimensions.
"""

from collections.abc import Sequence

import numpy as np

from raft_ray.synthesis.message_check import MessageCheck

RIDGE = 4.0
OWN_WEIGHT = 4
"""A row's question, and its question with its answer, each count as this many messages."""
DECLINED_SHARE = 0.05
"""The threshold is the score that this share of the rows' messages would miss if each were held back from the fit."""
MIN_HELD_BACK = 20
"""With fewer messages, the threshold cannot be told, and no message counts as unanswerable."""


class RowClassifier:
    """Scores messages for each row. A score near 1 is a sure match, and one near 0 is none.

    Args:
        messages: pairs of a row's place in `check.rows` and a message that the row answers.
    """

    def __init__(self, check: MessageCheck, messages: Sequence[tuple[int, str]]) -> None:
        self._search = check.search
        first_with: dict[str, int] = {}
        classes_N = np.array([first_with.setdefault(row.answer, place) for place, row in enumerate(check.rows)])
        written_MD = check.search.vectors([text for _, text in messages])
        labels_M = classes_N[[place for place, _ in messages]]
        inputs = np.concatenate([written_MD, *[check.questions_ND, check.search.entries_ND] * OWN_WEIGHT])
        labels = np.concatenate([labels_M, *[classes_N] * (2 * OWN_WEIGHT)])
        sums_ND = np.zeros_like(check.questions_ND)
        np.add.at(sums_ND, labels, inputs)
        inverse_DD = np.linalg.inv(inputs.T @ inputs + RIDGE * np.eye(inputs.shape[1]))
        self._weights_ND = sums_ND @ inverse_DD

        # Ridge regression has its leave-one-out predictions in closed form.
        leverage_M = np.einsum("md,md->m", written_MD @ inverse_DD, written_MD)
        fitted_M = np.einsum("md,md->m", written_MD, self._weights_ND[labels_M])
        held_back_M = (fitted_M - leverage_M) / (1 - leverage_M)
        self.threshold = float(np.quantile(held_back_M, DECLINED_SHARE)) if len(messages) >= MIN_HELD_BACK else -np.inf
        """The score below which no row answers a message."""

    def best(self, texts: list[str]) -> list[tuple[int, float]]:
        """Returns the place of each text's best row, and its score."""
        scores = (self._weights_ND @ vector_D for vector_D in self._search.vectors(texts))
        return [(int(scores_N.argmax()), float(scores_N.max())) for scores_N in scores]
