"""Tells the documents among the sources of `data.train` from its tables of questions."""

import glob
import re
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path
from typing import Any

from raft_ray.config import DataConfig
from raft_ray.data.files.readers import has_known_ending
from raft_ray.data.files.sources import OTHER_DOCUMENTS, is_described, is_test_file, records
from raft_ray.data.files.workbooks import is_workbook
from raft_ray.data.rows import BadRow, iterate
from raft_ray.data.tables.column_names import COMMON_NAMES, plain_name
from raft_ray.data.tables.record import USUAL_FIELDS, named_fields
from raft_ray.data.tables.shapes import DOCUMENT_FIELDS
from raft_ray.documents.reading import READERS
from raft_ray.errors import DataError
from raft_ray.matching.normalise import count_words
from raft_ray.matching.sentences import is_question
from raft_ray.storage.files import home

ARTICLE_WORDS = 80

_OF_DATA_SET = re.compile(r"(?i)dataset_dict\.json|state\.json|part[-.]\w.*|(train|test|val(idation)?)\W.*")
_SPLIT = re.compile(r"(?i)train|test|val(id(ation)?)?")
_ABOUT_FOLDER = re.compile(r"(?i)(readme|licen[cs]e)([-_.].*)?|notice|changelog|citation")
_OF_SITE = re.compile(
    r"_(sidebar|navbar|footer)\.md|404\.(md|html)|(robots|requirements.*|CMakeLists)\.txt", re.IGNORECASE
)
_GENERATED = ("node_modules", "_site", "_build", "_layouts", "_includes", "_templates", "_static")
"""The folders in which a site generator keeps its packages, templates and output."""


@dataclass
class Sources:
    """The sources of `data.train`, by what they hold."""

    files: list[Path] = field(default_factory=list)
    text_tables: list[str] = field(default_factory=list)
    """Tables that have a text in each row, and no questions."""
    tables: list[str] = field(default_factory=list)
    """The sources that are read as rows."""
    left_out: list[Path] = field(default_factory=list)
    """Files of other types that lie among the documents."""
    about: list[Path] = field(default_factory=list)
    """Files among the documents that are no content: test data, a site's settings, and the README beside tables."""

    @property
    def has_documents(self) -> bool:
        return bool(self.files or self.text_tables)


def sort_sources(config: DataConfig) -> Sources:
    """Sorts the sources of `data.train`. A source without documents is handed on as it is, even if it is missing.

    Raises:
        DataError: if a folder has only documents of a type that is not read.
    """
    found = Sources()
    for source in config.sources:
        files, is_data_set = _files(source, config)
        tables = [path for path in files if _is_table(path)]
        readable = [path for path in files if path.suffix.lower() in READERS]
        documents = [path for path in readable if len(files) == 1 or not _OF_SITE.fullmatch(path.name)]
        if documents and not is_data_set:
            tables = [path for path in tables if not _holds_settings(path, config)]
        if tables or is_data_set:
            documents = _pages(documents, tables, home(source))
        if is_data_set:
            documents = [path for path in documents if not _is_held_out(path.relative_to(home(source)))]
            found.files += documents
            found.tables += [source] if tables or not documents else []
            found.about += sorted(set(readable) - set(documents)) if documents else []
            continue
        of_texts = [path for path in tables if _holds_texts(str(path), config)] if documents or len(tables) == 1 else []
        if not (documents or of_texts):
            if not tables and (other := next((path for path in files if path.suffix.lower() in OTHER_DOCUMENTS), None)):
                raise DataError(f"data.train: {other} is of a type that is not read; convert it to .docx, .pptx or .md")
            found.tables.append(source)
            continue
        found.files += documents
        found.text_tables += map(str, of_texts)
        found.tables += [str(path) for path in tables if path not in of_texts]
        for path in sorted(set(files) - {*documents, *tables}):
            (found.about if path.suffix.lower() in READERS or _is_table(path) else found.left_out).append(path)
    found.files = list(dict.fromkeys(found.files))
    return found


def _is_table(path: Path) -> bool:
    return has_known_ending(path) or is_workbook(path)


def _pages(documents: list[Path], tables: list[Path], root: Path) -> list[Path]:
    """Returns the documents without the files that describe a folder of tables. A subfolder's README is a page."""
    described = {root, *(folder for table in tables for folder in table.parents)}
    described -= {path.parent for path in documents if path.parent != root and not _ABOUT_FOLDER.fullmatch(path.stem)}
    return [path for path in documents if not (path.parent in described and _ABOUT_FOLDER.fullmatch(path.stem))]


def _is_held_out(path: Path) -> bool:
    """Returns whether a document belongs to a test or validation split. A page such as `testing.md` does not."""
    return is_test_file(path) and (path.suffix == ".txt" or any(map(_SPLIT.fullmatch, (*path.parent.parts, path.stem))))


def _files(source: str, config: DataConfig) -> tuple[list[Path], bool]:
    """Returns the files of a file, folder or pattern, and whether it is a data set with splits or part files.

    The test and validation tables of a data set are left out.
    """
    with suppress(OSError, ValueError):
        path = home(source)
        if path.is_file():
            return [path], False
        if path.is_dir():
            if not any(_shows_data_set(each, config) for each in path.iterdir()):
                return list(_walk(path)), False
            files = () if is_described(path) else _walk(path)
            return [file for file in files if not (_is_table(file) and is_test_file(file.relative_to(path)))], True
        if glob.has_magic(source):
            return sorted(filter(Path.is_file, map(Path, glob.glob(str(path), recursive=True)))), False
    return [], False


def _shows_data_set(path: Path, config: DataConfig) -> bool:
    """Returns whether a folder's entry is a split or a part of a data set. A folder `test` with pages is neither."""
    if not path.is_dir():
        return _is_table(path) and _OF_DATA_SET.fullmatch(path.name) is not None
    if path.name.lower() == "train" and any((path.parent / name).is_dir() for name in ("test", "val", "validation")):
        return True
    is_named = _SPLIT.fullmatch(path.name) is not None
    return is_named and any(_is_table(file) and not _holds_settings(file, config) for file in _walk(path))


def _walk(folder: Path) -> Iterator[Path]:
    """Yields the files below a folder in order, without hidden files, lock files, run folders and generated folders."""
    for path in sorted(folder.iterdir()):
        if path.name.startswith((".", "~$", "__", "raft-ray-rows")) or path.name in _GENERATED:
            continue
        if not path.is_dir():
            if path.is_file() or path.is_symlink():
                yield path
        elif not (path.is_symlink() or ((path / "config.yaml").exists() and (path / "logs").is_dir())):
            yield from _walk(path)


def _holds_settings(path: Path, config: DataConfig) -> bool:
    """Returns whether a file is JSON in which no field is named like a question, an answer or a text."""
    if path.suffix.lower() != ".json":
        return False
    known = USUAL_FIELDS | {*DOCUMENT_FIELDS, *map(plain_name, named_fields(config.columns))}
    with suppress(DataError):
        rows = [row for _, row in islice(records(str(path), config, "train"), 3) if isinstance(row, dict)]
        names = {plain_name(key) for row in rows for key in row}
        has_questions = any(is_question(value) for row in rows for value in row.values() if isinstance(value, str))
        return not (has_questions or len(names & known) > (len(rows) == 1) or (len(rows) > 1 and names & COMMON_NAMES))
    return True


def text_field(record: Any) -> str | None:
    """Returns the name of the field that holds a record's text, if it has a usual name or is the only field."""
    if not isinstance(record, dict):
        return None
    names = [name for name in record if name.lower() in DOCUMENT_FIELDS or len(record) == 1]
    return next((name for name in names if isinstance(record[name], str)), None)


def _holds_texts(table: str, config: DataConfig) -> bool:
    """Returns whether the first row of a table has a text, and no question, answer or label that belongs to it."""
    with suppress(DataError, StopIteration):
        first: Any = next(iter(records(table, config, "train")))[1]
        if (name := text_field(first)) is None or _is_chat(first) or named_fields(config.columns):
            return False
        others = {plain_name(key) for key in first if key != name} - {"title"}
        if others & (USUAL_FIELDS | COMMON_NAMES):
            return False
        # Other columns, such as `id` and `url`, may be taken for a question and its answer.
        is_article = "title" in map(plain_name, first) and count_words(first[name]) >= ARTICLE_WORDS
        return is_article or isinstance(next(iterate(table, config, split="train", unread=Counter())), BadRow)
    return False


def _is_chat(record: Any) -> bool:
    """Returns whether a record's only field is named like a part of a row, or holds a chat that is already rendered."""
    name = text_field(record) or ""
    is_part = name.lower() in ("question", "prompt", "instruction", "answer", "output", "messages", "conversations")
    return is_part or re.search(r"<\|\w+\|>|\[INST\]|### \w+:|<start_of_turn>", record[name]) is not None
