"""A stream and a loss of one's own. Run this command in the folder of this file:

raft-ray run sft data.train=library.csv distill.loss=own_method:focal \\
    "distill.streams.plain={examples: 'own_method:plain_words', kl: 1}"
"""

from collections.abc import Iterator
from typing import Any

from torch import Tensor
from torch.nn.functional import cross_entropy

from raft_ray.synthesis.interface import Synthesis


def plain_words(synthesis: Synthesis) -> Iterator[dict[str, Any]]:
    """Asks each question of the table. Only the teacher is told to use plain words, so the student learns to."""
    for row in synthesis.rows:
        yield {
            "messages": [{"role": "user", "content": row.prompt}],
            "teacher": [{"role": "user", "content": f"{row.prompt} Use plain words."}],
        }


def focal(logits: Tensor, labels: Tensor) -> Tensor:
    """Computes the focal loss of each token, which counts less the better the token is predicted already."""
    nats = cross_entropy(logits, labels, reduction="none")
    return (1 - (-nats).exp()) ** 2 * nats
