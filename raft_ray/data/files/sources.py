"""Resolves a data source and reads its records: files, globs, folders, Hugging Face data sets, domains, or a list.

    source ──> files, data sets, domains ──> records, each with its place     (`readers` reads a file)

`datasets` is imported inside the functions.
"""

import glob
import logging
import os
import re
from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path
from typing import Any

from raft_ray.config import DataConfig
from raft_ray.data.domains import Split, domain_records
from raft_ray.data.files.data_sets import read_split, records_of
from raft_ray.data.files.limits import checked_cells
from raft_ray.data.files.readers import Records, SourceOffset, ending, has_known_ending, read_file
from raft_ray.data.files.workbooks import is_workbook, read_workbook
from raft_ray.data.tables.column_names import COMMON_NAMES
from raft_ray.data.tables.record import USUAL_FIELDS, named_fields
from raft_ray.errors import DataError, first_line
from raft_ray.storage.files import exists, home
from raft_ray.system.hub import split_revision

Source = str | list[str]

DOMAIN = "domain:"
"""The prefix of a source that names a built-in domain."""
KINDS = ".jsonl, .json, .csv, .tsv, .xlsx, .parquet or .arrow"
OTHER_DOCUMENTS = (".doc", ".odt", ".rtf", ".ppt", ".odp", ".epub", ".adoc", ".asciidoc", ".tex", ".org", ".pages")
"""The endings of documents that have to be converted."""
SUMMARY = "_summary.json"
"""The file written to a refined folder once it is complete. The underscore hides it from Parquet readers."""
_SPLIT = re.compile(r"(train|test|val(id(ation)?)?)(?![a-z])|(training|testing|eval|dev)\.")
_HUB_NAME = re.compile(r"(?P<name>[\w.-]+(/[\w.-]+)?)(:(?P<configuration>[\w.-]+))?")
_SHEET = re.compile(r"(?P<file>.+?\.xls[xm])#(?P<sheet>.+)", re.IGNORECASE)
_UNREAD = re.compile(r"\.(xls[xmb]?|ods|zip|7z|tar(\.\w+)?|tgz|bz2|xz|lz4)\Z", re.IGNORECASE)
"""Matches extensions of files that may hold rows in an unsupported format."""
_PART = re.compile(r"part[-.]([mr]-)?[\da-f]+\b(?!.*(train|test|val|dev))", re.IGNORECASE)
"""Matches the names of the part files into which Spark, Arrow and Dask split a table."""
_NOT_ITS_FILES = {
    "_delta_log": "a Delta table, whose files hold deleted rows too",
    ".hoodie": "a Hudi table, whose files hold deleted rows too",
    "_temporary": "a table that Spark has not finished writing",
}
_NO_HUB_NAMES = {".txt", ".gz", ".zst", ".xlsx", ".yaml", ".md", ".mdx", ".rst", ".html", ".pdf", ".docx", ".pptx"}
_log = logging.getLogger(__name__)


def records(source: Source, config: DataConfig, split: Split) -> Records:
    """Yields the records of one or more sources in order, with an `Unusable` for each unreadable record.

    Raises:
        DataError: if a source is missing, of an unknown kind or broken. It names the key, the source and the fix.
    """
    sources = [source] if isinstance(source, str) else source
    try:
        parts = [part for each in sources for part in source_parts(each, config, split)]
    except OSError as error:  # For example, the path leads through another user's folder.
        raise DataError(f"data.{split}={error.filename}: {error.strerror}; make it readable") from error
    for name, found in parts:
        for place, record in found:
            yield place if len(parts) == 1 else replace(place, file=name), checked_cells(record)


def source_parts(source: str, config: DataConfig, split: Split) -> list[tuple[str, Records]]:
    """Expands a data source, such as a path or a Hub name, into a list of `(name, raw rows)` pairs.

    There is one pair for each file, Hugging Face data set or built-in data set that `source` refers to.
    """
    where = f"data.{split}={source}"
    if source.startswith(DOMAIN):
        return [(source, _numbered(domain_records(source.removeprefix(DOMAIN), split)))]
    path = home(source)
    if not path.exists() and (named_sheet := _SHEET.fullmatch(source)):
        if not (path := home(named_sheet["file"])).is_file():
            raise DataError(f"{where}: no such file; name a workbook before the sheet")
        return _files([path], config, where, named_sheet["sheet"])
    if path.is_dir():
        return _folder(path, config, split, where)
    if exists(path):
        if _is_read(path):
            return _files([path], config, where)
        kind = f"unknown file type {ending(path)}" if path.suffix else "a file without an ending"
        documents = ", or a document to .docx, .pdf or .md" * (path.suffix.lower() in OTHER_DOCUMENTS)
        raise DataError(f"{where}: {kind}; convert it to {KINDS} (text also as .gz or .zst){documents}")
    if glob.has_magic(source):
        found = sorted(Path(name) for name in glob.glob(str(path), recursive=True) if not Path(name).is_dir())
        _check_links(found, where)
        if not found:
            raise DataError(f"{where}: no file matches")
        if unknown := next((file for file in found if not _is_read(file)), None):
            raise DataError(f"{where}: matches {unknown}, which is of an unknown file type; {KINDS} are read")
        return _files(found, config, where)
    named, revision = split_revision(source)
    hub = _HUB_NAME.fullmatch(named)
    if (
        has_known_ending(path)
        or path.suffix.lower() in _NO_HUB_NAMES
        or hub is None
        or source.startswith(("./", "../"))
    ):
        raise DataError(
            f"{where}: no such file; name a file ({KINDS}), a folder, a Hugging Face data set, or domain:NAME"
        )
    return [(source, _data_set(hub["name"], hub["configuration"], config, split, where, revision))]


def _check_links(paths: Iterable[Path], where: str) -> None:
    """Raises `DataError` for a broken symlink (unmounted disk, unfetched file), which `datasets` would
    silently skip.
    """
    if lost := next((path for path in paths if has_known_ending(path) and not path.exists()), None):
        raise DataError(f"{where}: {lost} is a broken symlink; restore its target, or remove it")


def _is_read(path: Path) -> bool:
    return has_known_ending(path) or is_workbook(path)


def _files(paths: list[Path], config: DataConfig, where: str, sheet: str | None = None) -> list[tuple[str, Records]]:
    known = USUAL_FIELDS.union(map(str.lower, named_fields(config.columns)))
    common = known | COMMON_NAMES
    encoding = config.encoding
    try:
        "".encode(encoding or "utf-8")
    except LookupError, ValueError:
        raise DataError(f"data.encoding={encoding}: there is no such encoding; name one like cp1251 or gbk") from None
    found = []
    for path in paths:
        if not is_workbook(path):
            found.append((str(path), read_file(path, where, encoding, common)))
        elif not path.name.startswith("~$"):  # Excel's lock file lies beside an open workbook.
            found.append((f"{path}#{sheet}" if sheet else str(path), read_workbook(path, sheet, known, where, common)))
    return found


def _folder(path: Path, config: DataConfig, split: Split, where: str) -> list[tuple[str, Records]]:
    """Returns the name and the records of each part of a data folder.

    The folder may hold refined rows (numbered consecutively across files), the part files of one table, a data set
    saved to disk, or files named after their split.
    """
    for name, what in _NOT_ITS_FILES.items():
        if (path / name).is_dir():
            raise DataError(f"{where}: {name} shows {what}; write its rows to a new folder, or name the files")
    refined = sorted(path.glob("part-*.parquet"))
    if refined and all(re.fullmatch(r"part-\d{8}", file.stem) for file in refined):
        check_refined(path, where)
        return [(str(path), _numbered(record for _, found in _files(refined, config, where) for _, record in found))]
    if any((path / "refined").glob("part-*.parquet")):
        raise DataError(f"{where}: this is a run folder; its rows are in {path / 'refined'}")
    has_card = _has_card(path)
    visible = sorted(each for each in path.glob("[!._]*") if has_card or each.name != "README.md")
    if visible and all(_PART.match(each.name) and has_known_ending(each) for each in visible):
        _check_links(visible, where)
        return _files(visible, config, where)
    inside = (file.relative_to(path) for file in path.rglob("*") if file.is_symlink())
    links = (each for each in inside if not any(part.startswith((".", "__")) for part in each.parts))
    trains = getattr(config, f"{split}_split") == "train"
    _check_links((path / each for each in links if not (trains and is_test_file(each))), where)
    pattern = glob.escape(str(path.absolute()))
    if not has_card and not _is_saved(path):
        from datasets.data_files import DataFilesDict, get_data_patterns

        try:
            by_split = DataFilesDict.from_patterns(get_data_patterns(pattern), base_path=pattern)
        except FileNotFoundError:
            by_split = {}
        files = [Path(name) for name in by_split.get(getattr(config, f"{split}_split"), [])]
        exported = set(map(_stem, filter(has_known_ending, files)))  # A workbook may lie beside its export.
        if known := [
            file for file in files if has_known_ending(file) or (is_workbook(file) and _stem(file) not in exported)
        ]:
            read = set(map(_stem, known))
            others = [file.name for file in files if _stem(file) not in read]
            if lost := next(filter(_UNREAD.search, others), None):
                raise DataError(f"{where}: {lost} would be left out; convert it to {KINDS}, or name the files")
            _check_split(path, known, split, [Path(name) for names in by_split.values() for name in names], where)
            if others:
                more = f" and {len(others) - 1} more" * (len(others) > 1)
                _log.warning("%s: left out for the file type: %s%s; %s are read", where, others[0], more, KINDS)
            return _files(known, config, where)
    return [(str(path), _data_set(str(path), None, config, split, where))]


def is_described(folder: Path) -> bool:
    """Returns whether a folder's own files say which of them make up its data set."""
    return _has_card(folder) or _is_saved(folder)


def _has_card(folder: Path) -> bool:
    """Returns whether the folder has a data set card, whose head may say which files belong to which split."""
    card = folder / "README.md"
    return card.is_file() and card.read_bytes().lstrip().startswith(b"---")


def _is_saved(folder: Path) -> bool:
    """Returns whether the folder was written by `save_to_disk` of `datasets`."""
    return any((folder / name).exists() for name in ("dataset_dict.json", "state.json"))


def _stem(file: Path) -> Path:
    """Returns the path with a lower-case file name, without extensions or Excel's lock-file prefix `~$`."""
    return file.parent / file.name.removeprefix("~$").lower().removesuffix(ending(file))


def is_test_file(path: Path) -> bool:
    """Returns whether a path, relative to its data folder, is named after a split other than `train`."""
    parts = [part.lower() for part in path.parts]
    return parts[0] != "train" and any(_SPLIT.match(part) and not part.startswith("train") for part in parts)


def _check_split(folder: Path, files: list[Path], split: Split, of_splits: list[Path], where: str) -> None:
    """Raises `DataError` if `datasets` has probably assigned a folder's files to the wrong splits.

    It assigns `staff_training.csv` to `train`, `sales.csv` next to it to no split, and `Test.csv` to `train`. If a file
    or folder is explicitly named after its split, leaving out the other files is taken to be intended.
    """
    from datasets.data_files import DEFAULT_PATTERNS_ALL, resolve_pattern

    names, paths = {each.name.lower() for each in files}, [Path(os.path.relpath(each, folder)) for each in files]
    own = paths[0].parts
    mixed = split == "train" and any(map(is_test_file, paths)) and not all(map(is_test_file, paths))
    if mixed or any("train" in name and name.replace("train", "test") in names for name in names):
        raise DataError(f"{where}: its test or validation file would be read with its training file; name the file")
    all_files = map(Path, resolve_pattern(DEFAULT_PATTERNS_ALL["train"][0], glob.escape(str(folder.absolute()))))
    other = min((each for each in set(all_files) - set(of_splits) if has_known_ending(each)), default=None)
    if other and not any(map(_SPLIT.match, own)):
        raise DataError(
            f"{where}: by its name {own[-1]} is a split, and {other.name} would be left out; name the files, such as "
            f"{folder}/**/*{files[0].suffix}"
        )


def check_refined(folder: Path, where: str) -> None:
    """Raises `DataError` if `folder` holds the output of an answer refinement (stage 1) that has not finished.

    Rows would be missing from it. The message begins with `where`.
    """
    runs = (folder / "..", folder.parent)  # They differ for a link.
    if any((run / "refine_cache.sqlite").is_file() for run in runs) and not (folder / SUMMARY).is_file():
        raise DataError(
            f"{where}: stage 1 has not finished, so that rows are missing there; finish that run with --resume"
        )


def _numbered(found: Iterable[Any]) -> Records:
    return ((SourceOffset(number), record) for number, record in enumerate(found, start=1))


def _data_set(
    name: str, configuration: str | None, config: DataConfig, split: Split, where: str, revision: str | None = None
) -> Records:
    """Yields the records of a Hub data set or a folder through `datasets`, cached or streamed (`data.streaming`)."""
    from datasets import load_from_disk

    wanted, saved = getattr(config, f"{split}_split"), _is_saved(Path(name))
    if not saved and Path(name).is_dir() and glob.has_magic(str(Path(name).resolve())):
        raise DataError(f"{where}: `datasets` takes a path with [, * or ? for a pattern; rename it, or name the files")
    try:
        if saved:
            loaded = load_from_disk(name)
            found = records_of(loaded[wanted] if isinstance(loaded, dict) else loaded)
        else:
            found = read_split(name, configuration, wanted, streaming=config.streaming, revision=revision)
        yield from _numbered(found)
    # What the hub's client raises depends on its version and on httpx; all of it means that there is no data.
    except Exception as error:
        fix = f"check the folder, and data.{split}_split ({wanted})"
        if not Path(name).is_dir():
            fix = (
                f"there is no such file, and as a Hugging Face data set it could not be loaded; check the name, "
                f"data.{split}_split ({wanted}) and the connection to the hub, or name a file ({KINDS})"
            )
        raise DataError(f"{where}: {fix} ({type(error).__name__}: {first_line(error)})") from error
