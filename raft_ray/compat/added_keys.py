"""The behaviour that earlier releases had in place of keys that were added later.

A stored config, checkpoint or model that lacks one of these keys was made with the value given here, whatever today's
default is.
"""

from __future__ import annotations

from typing import Any

ADDED_KEYS: dict[str, Any] = {
    "distill.rewordings": 0,
    "refine.by_kind": False,
    "refine.entailment_model": None,
    "eval.entailment_model": None,
    "teacher.reference": "template",
}
