"""Parses the lists and objects in a table's cells, which pandas writes as Python prints them."""

import ast
import json
import re
import warnings
from contextlib import suppress
from typing import Any

from raft_ray.storage.json_files import fields_once

_STRING = r"""'(?:[^'\\]|\\.)*+'|"(?:[^"\\]|\\.)*+\""""
_NUMPY = re.compile(rf"""(?P<item>{_STRING}|\}})(?P<gap>\s+(?=['"{{]))?|array(?=\()|,\s*dtype=\w+""")
"""NumPy prints an array without commas, or as `array([...], dtype=object)` inside another value."""


def parsed_cell(value: Any) -> Any:
    """Returns the list or object that a text spells in JSON or Python. Any other value is returned unchanged.

    Example:
        >>> parsed_cell("['saw' 'axe']"), parsed_cell("[sic]")
        (['saw', 'axe'], '[sic]')
    """
    if not (isinstance(value, str) and value.lstrip().startswith(("[", "{"))):
        return value
    with suppress(ValueError, RecursionError):
        return json.loads(value, object_pairs_hook=fields_once)
    source = _NUMPY.sub(lambda found: (found["item"] or "") + ("," if found["gap"] else ""), value.strip())
    with suppress(ValueError, SyntaxError, TypeError, RecursionError, MemoryError), warnings.catch_warnings():
        warnings.simplefilter("ignore")  # Python warns of unknown escapes.
        return json.loads(json.dumps(ast.literal_eval(source)))
    return value
