"""Streams the records of a file, each with its line or row number for error messages.

| ending | read as |
|---|---|
| `.jsonl`, `.ndjson`, `.json` | an object on each line, an array of objects, or one object that holds the rows |
| `.csv`, `.tsv` | a header and records of as many fields; an empty field is none |
| `.parquet`, `.arrow` | Parquet; Arrow's file or stream format |
| `.gz` and `.zst` after one of the text ones | the same, compressed |

Texts are in UTF-8, or in UTF-16 with its mark, or as `raft_ray.data.files.text_encodings` finds.
Endings may be in capitals.

A table whose first line lacks its ending's separator has another, such as the semicolons of many spreadsheets. These
may name it in a line of its own (`sep=;`). A space after every separator of the header is one after all of them.
Holds no more than a batch of a file at a time, unless the file is one JSON object. `limits` has the sizes.
"""

import codecs
import csv
import io
import itertools
import json
import re
from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from itertools import chain, islice, tee
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq

from raft_ray.compat.notices import warn_once
from raft_ray.data.files.headers import HEADER_SEARCH_LINES, header_line
from raft_ray.data.files.json_tables import wrapped_rows
from raft_ray.data.files.limits import MAX_CELL, MAX_OBJECT, MAX_ROW, bounded_lines, first_lines, row_too_large
from raft_ray.data.files.squad import squad_questions
from raft_ray.data.files.text_encodings import UNDECODED, UTF8, UTF16_MARKS, file_encoding
from raft_ray.data.tables.arrow_records import ArrowRecord, declared_classes
from raft_ray.errors import DataError, first_line
from raft_ray.storage.json_files import NOT_UTF8, Unusable, fault, parse_object, read_objects

BATCH = 1024
"""Rows of a columnar file in memory at a time."""
_CHUNK = 1 << 13
_COMPRESSION = {".gz": "gzip", ".zst": "zstd"}
_OTHER_ENCODING = f"{NOT_UTF8} (in Excel: CSV UTF-8)"


@dataclass(frozen=True)
class SourceOffset:
    """The file and the line or row number that a data row was read from, for use in error messages."""

    line: int
    """1-based line, or row where the file has no lines."""
    unit: str = "row"
    """What `line` counts: `line` or `row`."""
    file: str = ""
    """The file's name if the source has several files, otherwise empty."""

    def __str__(self) -> str:
        return f"{self.unit} {self.line}" + (f" of {self.file}" if self.file else "")


Records = Iterator[tuple[SourceOffset, "dict[str, Any] | Unusable"]]


def ending(path: Path) -> str:
    """Returns the file extension in lower case, including a compression suffix, such as `.jsonl.gz`."""
    suffixes = [suffix.lower() for suffix in path.suffixes]
    return "".join(suffixes[-2:] if suffixes[-1:] and suffixes[-1] in _COMPRESSION else suffixes[-1:])


def has_known_ending(path: Path) -> bool:
    """Returns whether the file extension is one that `read_file` has a reader for."""
    return ending(path) in (*_COLUMNAR, *_TEXTS)


def read_file(path: Path, where: str, encoding: str | None = None, known: Collection[str] = ()) -> Records:
    """Yields each row of a data file as its position and a dict, or an `Unusable` error if it is unreadable.

    The extension selects the format. The default is JSON.

    Args:
        where: the prefix of error messages.
        encoding: the encoding of a text file that is not UTF-8.
        known: column names in lower case. If any are given, a table's header may follow a title, and the rows of a
            JSON file may be wrapped in an object.

    Raises:
        DataError: if the file cannot be read in that format.
    """
    kind, compression = ending(path), _COMPRESSION.get(path.suffix.lower())
    try:
        if batches := _COLUMNAR.get(kind):
            for number, record in enumerate(chain.from_iterable(map(_rows, batches(path))), start=1):
                yield SourceOffset(number), record
        else:
            encoding = _encoding_of(path, compression, encoding)
            with path.open("rb") as file:
                yield from read_text(file, kind, compression, encoding, known)
    except Unusable as error:
        raise DataError(f"{where}: {path.name}: {error}") from error
    except UnicodeDecodeError as error:
        expected = f"{encoding}; name another data.encoding, or" if encoding else "UTF-16, as its first bytes say;"
        raise DataError(f"{where}: {path.name}: not {expected} save it in UTF-8") from error
    except (pa.ArrowException, OSError) as error:
        if kind in _COLUMNAR:
            wrong = f"{path.name} cannot be read as {kind[1:].capitalize()} ({first_line(error)}); write it anew"
        else:
            wrong = f"{getattr(error, 'strerror', None) or first_line(error)}; make the file readable"
        raise DataError(f"{where}: {wrong}") from error


def _encoding_of(path: Path, compression: str | None, given: str | None) -> str | None:
    """Returns the file's encoding, or None for UTF-8 and UTF-16. JSON is UTF-8 unless an encoding is `given`."""
    if given and codecs.lookup(given).name == "utf-8":
        return None
    if not path.is_file() or not (given or ending(path).startswith((".csv", ".tsv"))):  # A pipe is read only once.
        return given
    with path.open("rb") as file:
        found = file_encoding(_unpacked(file, compression), given, path)
    return None if found in (UTF8, "utf-16") else found


def _unpacked(file: io.BufferedReader, compression: str | None) -> io.BufferedReader:
    return io.BufferedReader(pa.CompressedInputStream(file, compression)) if compression else file


def read_text(
    file: io.BufferedReader,
    kind: str,
    compression: str | None = None,
    encoding: str | None = None,
    known: Collection[str] = (),
) -> Records:
    """Yields the records of an open text file with the extension `kind`. Raises `Unusable` if the file is broken."""
    return _TEXTS.get(kind, _TEXTS[".json"])(_in_utf8(file, compression, encoding), known)


def with_labels(record: dict[str, Any], labels: dict[str, list[str]]) -> dict[str, Any]:
    """Replaces each `ClassLabel` index in `record` by its class name, if that name is one of the record's choices.

    The index refers to the class names, whose order may differ from that of the choices. The result is an
    `ArrowRecord`, which keeps the names for an answer that has no choices.

    Args:
        labels: the class names by column. Single letters, as in MMLU, denote positions and are not substituted.
    """
    for key, names in labels.items():
        if (number := record.get(key, -1)) in range(len(names)) and any(len(name) > 1 for name in names):
            lists = (each for each in record.values() if isinstance(each, list))
            record[key] = names[number] if any(names[number] in each for each in lists) else number
    return ArrowRecord(record, labels)


def read_all[T](path: Path, where: str, make: Callable[[dict[str, Any]], T], needs: str) -> Iterator[T]:
    """Yields `make(record)` for each record of a file.

    Raises:
        DataError: at the first `Unusable` record. The message has `where`, the line, and `needs`, which describes a
            valid record.
    """
    for place, record in read_file(path, where):
        try:
            if isinstance(record, Unusable):
                raise record
            yield make(record)
        except Unusable as error:
            raise DataError(f"{where}, {place}: {error}; {needs}") from error


def _in_utf8(file: io.BufferedReader, compression: str | None, encoding: str | None) -> io.BufferedReader:
    """Decompresses a file and transcodes it to UTF-8. UTF-16, from Excel or PowerShell, is detected by its BOM."""
    text = _unpacked(file, compression)
    if text.peek(2)[:2] in UTF16_MARKS:
        encoding = "utf-16"
    if encoding is None:
        return text
    return io.BufferedReader(pa.transcoding_input_stream(pa.PythonFile(text, "r"), encoding, "utf-8"))


def _json(line_limit: int, stream: io.BufferedReader, known: Collection[str]) -> Records:
    lines = _json_lines(stream, line_limit)
    begin = stream.peek(1).removeprefix(codecs.BOM_UTF8).lstrip()
    found: Records
    if known and begin.startswith(b"{"):
        found = _objects(lines, known)
    elif begin.partition(b"\n")[0].rstrip() == b"{":
        if b'"paragraphs"' not in begin:  # SQuAD is a single object.
            raise Unusable("an object on several lines is no row; write each on a line of its own, or an array of them")
        found = iter([(SourceOffset(1), parse_object(_whole_object(lines).removeprefix(codecs.BOM_UTF8)))])
    else:
        found = _array(stream) if begin.startswith(b"[") else _lines(lines)
    numbers = itertools.count(1)
    for place, record in found:
        if (questions := squad_questions(record)) is None:
            yield place, record
        else:
            yield from ((SourceOffset(next(numbers), "question"), question) for question in questions)


def _json_lines(stream: io.BufferedReader, limit: int) -> Iterator[bytes]:
    """Yields the lines of a JSON file. The first may have up to `limit` bytes, since it may hold all rows."""
    for number, line in enumerate(bounded_lines(stream, limit), start=1):
        if len(line) > (limit if number == 1 else MAX_ROW):
            raise _object_too_large() if len(line) > MAX_OBJECT else row_too_large(SourceOffset(number, "line"))
        yield line


def _whole_object(lines: Iterable[bytes]) -> bytes:
    content = io.BytesIO()
    for line in lines:
        if content.tell() + len(line) > MAX_OBJECT:
            raise _object_too_large()
        content.write(line)
    return content.getvalue()


def _object_too_large() -> Unusable:
    return Unusable(f"is one JSON object above the limit of {MAX_OBJECT // 10**6} MB; write each row on its own line")


def _objects(lines: Iterator[bytes], known: Collection[str]) -> Records:
    """Yields the records of a file that begins with an object: its lines, or the rows inside its only object."""
    top: list[bytes] = []
    filled: list[bytes] = []
    while len(filled) < 2 and (line := next(lines, b"")):
        top.append(line.removeprefix(codecs.BOM_UTF8))
        filled += filter(None, [top[-1].strip()])
    is_open = filled[0].endswith((b"{", b"[")) or not filled[-1].startswith(b"{") or filled[0].endswith(b"},")
    if len(filled) > 1 and not (is_open and isinstance(parse_object(filled[0]), Unusable)):
        yield from _lines(chain(top, lines))
        return
    content = _whole_object(chain(top, lines))
    document = parse_object(content)
    if isinstance(document, Unusable):
        yield from _indented_objects(content) if filled[0] == b"{" else _lines(io.BytesIO(content))
    elif squad_questions(document) is not None or (rows := wrapped_rows(document, known)) is None:
        yield SourceOffset(next(number for number, line in enumerate(top, start=1) if line.strip()), "line"), document
    else:
        for number, row in enumerate(rows, start=1):
            yield SourceOffset(number), row if isinstance(row, dict) else Unusable("not a JSON object")


def _indented_objects(content: bytes) -> Records:
    """Yields objects that follow each other on several lines each, as `jq` prints them. Raises `Unusable`."""
    elements = re.sub(rb"(?m)^\}(?=\s*\{)", b"},", content)
    return _array(io.BufferedReader(io.BytesIO(b"[" + elements + b"]")))


def _lines(lines: Iterable[bytes]) -> Records:
    return ((SourceOffset(number, "line"), record) for number, _, record in read_objects(lines))


def _array(stream: io.BufferedReader) -> Records:
    """Streams the elements of a JSON array, whatever its line breaks. Raises `Unusable` if the array is malformed."""
    text = io.TextIOWrapper(stream, encoding="utf-8-sig", errors="surrogateescape", newline="")
    # Only finds the end of an element; `parse_object` parses it.
    decode = json.JSONDecoder(parse_int=str, parse_float=str).raw_decode
    rest, line, number = "", 1, 0

    def more() -> bool:
        nonlocal rest
        if len(rest) > MAX_ROW:
            raise row_too_large(SourceOffset(number))
        chunk = text.read(min(max(_CHUNK, len(rest)), MAX_ROW + 1 - len(rest)))
        rest += chunk
        return bool(chunk)

    def after(count: int) -> str:
        """Skips `count` characters and any whitespace. Returns the next character, or an empty string at the end."""
        nonlocal rest, line
        while True:
            count = len(rest) - len(rest[count:].lstrip(" \t\r\n"))
            line += rest.count("\n", 0, count)
            rest, count = rest[count:], 0
            if rest or not more():
                return rest[:1]

    def broken(what: str, at: int = 0) -> Unusable:
        return Unusable(f"line {line + rest.count(chr(10), 0, at)}: not JSON: {what}")

    after(0)
    mark = after(1)
    while mark and mark != "]":
        if number:
            if mark != ",":
                raise broken("no comma between two elements of the array")
            if after(1) == "]":
                raise broken("a comma stands after the last element of the array; remove it")
        number += 1
        end = 0
        while not end:
            try:
                end = decode(rest)[1]
                if end == len(rest) and more():
                    end = 0
            except json.JSONDecodeError as error:
                cut_short = error.msg.startswith("Unterminated string") or error.pos > len(rest) - 10
                if not (cut_short and more()):
                    raise broken(fault(error), error.pos) from error
            except RecursionError as error:
                raise broken("nested too deeply") from error
        yield SourceOffset(number), parse_object(rest[:end].encode("utf-8", "surrogateescape"))
        mark = after(end)
    if not mark:
        raise broken("the array is not closed")
    if after(1):
        raise broken("there is extra text after the array")


def _table(delimiter: str, stream: io.BufferedReader, known: Collection[str]) -> Records:
    csv.field_size_limit(MAX_ROW)
    text = io.TextIOWrapper(stream, encoding="utf-8-sig", errors="surrogateescape", newline="")
    later = bounded_lines(text, MAX_ROW)
    top = first_lines(later, HEADER_SEARCH_LINES, MAX_CELL)
    if known:
        _blank_title(top, header_line(top, delimiter, known))
    first, header, *_ = [*re.split(r"\r\n?|\n", "".join(top).lstrip()), ""]
    separator = delimiter if delimiter in first else max(f"{delimiter},;\t|", key=first.count)
    header = header if first.startswith("sep=") else first
    spaced = 0 < header.count(separator) == header.count(f"{separator} ")
    parsed, raw = tee(chain(top, later))
    size = 0

    def counted(line: str) -> str:
        """Passes a line on to the parser, unless the row to which it belongs has become too large."""
        nonlocal size
        size += len(line)
        if size > MAX_ROW:
            error = row_too_large(place)
            raise error if size == len(line) else Unusable(f"{error}, or close a quotation mark that opens there")
        return line

    lines = csv.reader(map(counted, parsed), delimiter=separator, skipinitialspace=spaced, strict=True)
    names: list[str] = []
    while True:
        place = SourceOffset(lines.line_num + 1, "line")
        fields, broken, size = [], "", 0
        try:
            fields = next(lines)
        except StopIteration:
            return
        except csv.Error as error:
            broken = str(error).replace("'\t'", "a tab")
        own = list(islice(raw, lines.line_num - place.line + 1))
        _check_bounds(own, broken, len(names) if separator == "\t" else 0, place)
        if broken:
            yield place, Unusable(f"not CSV: {broken}")
            continue
        if not any(map(str.strip, fields)) or (not names and fields[0].startswith("sep=")):
            continue
        if not names:
            names = [name.strip() for name in fields]
            if UNDECODED.search("".join(names)):
                raise Unusable(f"{place}: the header is {_OTHER_ENCODING}")
            check_distinct_columns(names)
        elif len(fields) != len(names):
            yield place, Unusable(f"has {len(fields)} fields, and the header has {len(names)}")
        elif UNDECODED.search("".join(fields)):
            yield place, Unusable(_OTHER_ENCODING)
        else:
            yield place, {name: value or None for name, value in zip(names, fields, strict=True)}


def _blank_title(lines: list[str], header: int) -> None:
    """Empties the lines above a table's header, so that the others keep their numbers, and tells the user."""
    title = [at for at in range(header) if not lines[at].startswith("sep=")]
    if any(lines[at].strip(",;| \t\r\n") for at in title):
        warn_once(f"line {header + 1} ({lines[header].strip()[:60]}) is read as the header, below a title")
    for at in title:
        lines[at] = "\n"


def _check_bounds(lines: list[str], broken: str, tabbed: int, place: SourceOffset) -> None:
    """Raises `Unusable` if quoting makes it unclear whether `lines` form a single CSV record.

    Skipping such a record could lose other rows, or misread its remainder as rows.

    Args:
        broken: the parser's error message, or an empty string.
        tabbed: the number of columns of a tab-separated file, otherwise 0. Such files are often written without
            quoting.
    """
    if "unexpected end" in broken:
        raise Unusable(f"{place}: a quotation mark opens there and is not closed")
    cells = (line.split("\t") for line in lines if line.strip())
    joined = len(lines) > 1 and tabbed > 1 and all(len(each) == tabbed and each[0].strip() for each in cells)
    if joined or (broken and (len(lines) > 1 or lines[0].count('"') % 2)):
        fix = "quote each field that contains quotes, and double the inner ones" if broken else "separate by commas"
        raise Unusable(f"{place}: its quotation marks make the end of the row ambiguous; {fix}, or use JSONL")


def check_distinct_columns(names: list[str]) -> None:
    """Raises `Unusable` for duplicate column names, since a dict would keep only the last. Empty names are ignored."""
    if twice := next((name for name in names if names.count(name) > 1 and name), None):
        raise Unusable(f"there are two columns '{twice}'; remove or rename one")


def _parquet(path: Path) -> Iterator[Any]:
    # Disable pre-buffering of whole row groups, so that only the current batch is in memory.
    with pq.ParquetFile(path, pre_buffer=False, buffer_size=1 << 16) as file:
        for group in map(file.metadata.row_group, range(file.num_row_groups)):
            if group.total_byte_size > MAX_ROW * max(1, group.num_rows):
                raise row_too_large("in a row group")
        yield from file.iter_batches(batch_size=BATCH, use_threads=False)


def _arrow(path: Path) -> Iterator[Any]:
    with pa.OSFile(str(path)) as file:
        try:
            reader = pa.ipc.open_file(file)
        except pa.ArrowInvalid:
            file.seek(0)
            yield from pa.ipc.open_stream(file)
        else:
            yield from map(reader.get_batch, range(reader.num_record_batches))


def _rows(batch: Any, count: int = BATCH) -> Iterator[dict[str, Any] | Unusable]:
    """Yields the rows of an Arrow batch as dicts, converting `count` at a time."""
    check_distinct_columns(batch.schema.names)
    kinds = {column.name: column.type for column in batch.schema if "arrow.json" in str(column.type)}
    info = json.loads((batch.schema.metadata or {}).get(b"huggingface", "{}")).get("info", {})
    labels = declared_classes(info.get("features") or {})
    for start in range(0, batch.num_rows, count):
        part = batch.slice(start, count)
        try:
            rows = [row | {key: _decoded(row[key], kinds[key]) for key in kinds} for row in part.to_pylist()]
            yield from (with_labels(row, labels) for row in rows)
        # For example invalid UTF-8, a date outside Python's range, or duplicate field names in a struct.
        except (ValueError, OverflowError) as error:
            if count > 1:
                yield from _rows(part, 1)
            else:
                is_text = isinstance(error, UnicodeDecodeError)
                yield Unusable("not UTF-8" if is_text else f"has a value that cannot be read ({first_line(error)})")


def _decoded(value: Any, kind: Any) -> Any:
    """Recursively parses values of Arrow's JSON type, which arrive as strings. `datasets` uses it for mixed values."""
    if isinstance(value, dict) and pa.types.is_struct(kind):
        return {each.name: _decoded(value[each.name], each.type) for each in kind}
    if isinstance(value, list) and hasattr(kind, "value_type"):
        return [_decoded(each, kind.value_type) for each in value]
    return json.loads(value) if value is not None and isinstance(kind, pa.JsonType) else value


_COLUMNAR: dict[str, Callable[[Path], Iterator[Any]]] = {".parquet": _parquet, ".arrow": _arrow}
_TEXTS: dict[str, Callable[[io.BufferedReader, Collection[str]], Records]]
_TEXTS = dict.fromkeys((".jsonl", ".ndjson"), partial(_json, MAX_ROW))
_TEXTS |= {".json": partial(_json, MAX_OBJECT), ".csv": partial(_table, ","), ".tsv": partial(_table, "\t")}
_TEXTS |= {f"{kind}{packed}": read for kind, read in _TEXTS.items() for packed in _COMPRESSION}
