"""The kinds of values that keys take: each with its range, which pydantic holds, and that range in words."""

from typing import Annotated

from annotated_types import Ge, Gt, Le, Lt, Predicate

from raft_ray.config.import_paths import is_import_path

PositiveInt = Annotated[int, Ge(1), "at least 1"]
NonNegativeInt = Annotated[int, Ge(0), "at least 0"]
ZeroStage = Annotated[int, Ge(0), Le(3), "0, 1, 2 or 3"]
PositiveFloat = Annotated[float, Gt(0), "greater than 0"]
NonNegativeFloat = Annotated[float, Ge(0), "at least 0"]
Fraction = Annotated[float, Ge(0), Le(1), "between 0 and 1"]
PositiveFraction = Annotated[float, Gt(0), Le(1), "greater than 0 and at most 1"]
OpenFraction = Annotated[float, Gt(0), Lt(1), "greater than 0 and less than 1"]
DecayRate = Annotated[float, Ge(0), Lt(1), "at least 0 and less than 1"]
# A fraction of a GPU shares one; more than one must be whole, and Ray counts in ten-thousandths: it grants no other.
ResourceUnits = Annotated[
    float,
    Ge(0),
    Predicate(lambda value: 1e-4 <= value < 1 or value == int(value)),
    "at least 0, and whole unless between 0.0001 and 1",
]
# vLLM refuses a higher one.
SamplingTemperature = Annotated[float, Ge(0), Le(2), "between 0 and 2"]
# PyTorch takes no larger one.
Seed = Annotated[int, Ge(0), Lt(2**64), "at least 0 and less than 2⁶⁴"]
EntryName = Annotated[str, Predicate(lambda name: name.isascii() and name.replace("-", "_").isidentifier())]
"""A user-chosen name for an entry such as `refine.models.NAME`, which must be valid inside a dotted key."""
ImportPath = Annotated[str, Predicate(is_import_path), "an import path, such as my_module:name"]
"""Names a function of the user's own (`raft_ray.config.import_paths`)."""
