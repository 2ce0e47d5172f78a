"""What a test's Ray keeps reserved."""

from ray.util.placement_group import placement_group_table


def held() -> set[str]:
    """The ids of the placement groups that have not been removed."""
    return {key for key, group in placement_group_table().items() if group["state"] != "REMOVED"}
