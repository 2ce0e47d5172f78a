"""Model loading, tokenization and scoring, shared so that student, teacher, vLLM and evaluation agree.

`locations` parses model names; `loading` resolves, checks and loads models; `prompts` and `chat` tokenize rows; `head`
and `likelihood` compute logits and log-probabilities.
"""

from raft_ray.models.builtin import TINY
from raft_ray.models.loading import (
    adapted_model,
    check_adapter,
    check_model,
    check_trainable,
    check_weights,
    checkpoint_tensors,
    empty_model,
    load_chat,
    load_config,
    load_frozen,
    load_model,
    load_tokenizer,
    model_context,
    resolve,
    swapped_layers,
    vocabulary_difference,
    vocabulary_size,
    weights_folder,
    write_merged,
)
from raft_ray.models.locations import base_folder, given, model_identity, other_base, settled, source, split
