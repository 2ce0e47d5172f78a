"""The behaviour that earlier releases had in place of keys that were added later.

A stored config, checkpoint or model that lacks one of these keys was made with the value given here, whatever today's
default is.
"""

from typing import Any

ADDED_KEYS: dict[str, Any] = {
    "data.turns": "last",
    "data.train_every_label": False,
    "distill.rewordings": 0,
    "refine.by_kind": False,
    "refine.guarded": True,
    "refine.refuse_added_claims": False,
    "refine.entailment_model": None,
    "refine.fallback_model": None,
    "refine.fuser_may_add": False,
    "refine.solve": False,
    "refine.grader": None,
    "refine.may_omit": False,
    "eval.entailment_model": None,
    "teacher.reference": "template",
    "teacher.mask_give_aways": False,
}

ADDED_AFTER_FORMAT_1: dict[str, Any] = {"learner.dropout": True, "learner.checkpoint_minutes": None}
"""`model.thinking` belongs here too, but follows from the chat template (`raft_ray.compat.old_models`)."""

CHANGED_AFTER_FORMAT_1 = (
    *ADDED_AFTER_FORMAT_1,
    *("model.dtype", "model.thinking", "learner.zero_stage", "learner.share_prompt", "eval.batch", "run.overrides"),
)
"""Keys whose default, or value in a preset, has changed. A run that began in format 1 keeps its own values when it is
resumed by the preset's name, unless an override names the key."""

CHANGED_IN_GPU_PRESETS: dict[str, tuple[Any, Any]] = {
    "refine.batch": (64, 256),
    "sync.adapter": ("merged", "auto"),
    "sync.backend": ("object_store", "auto"),
}
"""The earlier and the present value of each key. A run that began with the earlier one keeps it in the same way."""

_NLI_MODELS = ("cross-encoder/nli-deberta-v3-xsmall", "MoritzLaurer/DeBERTa-v3-base-mnli-fever-anli")
CHANGED_IN_PRESETS = CHANGED_IN_GPU_PRESETS | {
    "eval.facts_rows": (None, 4),
    "teacher.tokens": (4096, None),
    "learner.max_tokens_per_microbatch": (4096, None),
    "learner.gradient_checkpointing": (False, None),
    "learner.liger": (False, None),
    "data.documents.questions": (50, 20),
    "teacher.template": ("teacher", "teacher_own"),
    "refine.entailment_model": _NLI_MODELS,
    "eval.entailment_model": _NLI_MODELS,
}
"""The earlier and the present value of each key that has changed in any preset."""

RELEASED_EXAMPLES_HASH = "2ce72338a0a496c830e5044d39ac36d08a096d1b97f29cae415b37157ad803aa"
"""Stands for the shipped `rewrite_examples.yaml` among the inputs of refined rows. It is the hash of the file's first
version, so that stored rows stay valid when the examples are improved."""
