"""What `record.py` has recorded of each release."""

import re
import tarfile
from pathlib import Path

FOLDER = Path(__file__).parent
FIRST = "a090f6c"
RELEASES = sorted(path.parent.name for path in FOLDER.glob("*/runs.tar.xz"))
WITH_CASES = sorted(path.parent.name for path in FOLDER.glob("*/cases.tar.xz"))


def unpack(release, name, folder):
    """Returns a copy, in `folder`, of the release's run `finished`, `interrupted` or `compared`."""
    with tarfile.open(FOLDER / release / "runs.tar.xz") as archive:
        archive.extractall(folder, [member for member in archive if member.name.startswith(f"./{name}")])
    return folder / name


def unpack_case(release, name, folder):
    """Returns a copy, in `folder`, of one of `record.CASES`. The paths in its config lead to that copy."""
    with tarfile.open(FOLDER / release / "cases.tar.xz") as archive:
        archive.extractall(folder, [member for member in archive if member.name.startswith(f"./{name}")])
    config = folder / name / "run" / "config.yaml"
    config.write_text(re.sub(r"\S*/raft-ray-release-\w+(?=/added/)", str(folder), config.read_text()))
    return folder / name


def recorded_cases():
    """Returns the release and the name of each recorded case. An earlier release may have fewer cases."""
    found = set()
    for release in WITH_CASES:
        with tarfile.open(FOLDER / release / "cases.tar.xz") as archive:
            found |= {(release, name.split("/")[1]) for name in archive.getnames() if "/" in name}
    return sorted(found)


def contents(folder, pattern="**/*"):
    """Returns the bytes of a folder's files by their relative paths."""
    return {str(path.relative_to(folder)): path.read_bytes() for path in folder.glob(pattern) if path.is_file()}
