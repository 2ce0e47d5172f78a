"""Refuses a lock whose wheels would overwrite each other's files, which makes an installation depend on its order.

    python requirements/overlaps.py requirements/gpu.lock

Only each wheel's table of contents is downloaded. Packages without a wheel are not checked.
"""

import subprocess
import sys
import tomllib
import zipfile
from collections import defaultdict
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor

import fsspec
from rich.progress import track

UNUSED = {"build_backend.py"}
"""Several packages install their own build script by mistake. Nothing imports it."""


def wheel_urls(lock: str) -> dict[str, str]:
    """Returns the address of each package's wheel for Linux x86-64."""
    command = ["uv", "pip", "compile", lock, "--quiet", "--no-deps", "--format", "pylock.toml"]
    command += ["--python-platform", "x86_64-manylinux_2_34"]
    listing = tomllib.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout)
    return {package["name"]: package["wheels"][0]["url"] for package in listing["packages"] if package.get("wheels")}


def checksums(url: str) -> dict[str, int]:
    """Returns the CRC of each file of a wheel."""
    with fsspec.open(url, block_size=2**16, client_kwargs={"trust_env": True}) as file, zipfile.ZipFile(file) as wheel:
        return {entry.filename: entry.CRC for entry in wheel.infolist() if not entry.is_dir()}


def overlaps(wheels: Mapping[str, Mapping[str, int]]) -> dict[tuple[str, ...], list[str]]:
    """Returns the files that several packages have with different contents, by the names of those packages."""
    owners: defaultdict[str, dict[str, int]] = defaultdict(dict)
    for package, files in wheels.items():
        for name, checksum in files.items():
            owners[name][package] = checksum
    found = defaultdict(list)
    for name, versions in owners.items():
        if len(set(versions.values())) > 1 and name not in UNUSED:
            found[tuple(versions)].append(name)
    return dict(found)


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit("usage: python requirements/overlaps.py LOCK")
    urls = wheel_urls(sys.argv[1])
    with ThreadPoolExecutor(8) as pool:
        contents = list(track(pool.map(checksums, urls.values()), "wheels", len(urls), transient=True))
    errors = [
        f"error: {' and '.join(packages)} overwrite {len(files)} of each other's files, such as {files[0]}; "
        "constrain one of them in pyproject.toml"
        for packages, files in overlaps(dict(zip(urls, contents, strict=True))).items()
    ]
    if errors:
        sys.exit("\n".join(errors))


if __name__ == "__main__":
    main()
