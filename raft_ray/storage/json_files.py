"""Reads and writes JSON Lines files, for data sets and run records, and reads whole JSON files."""

import json
import math
import mmap
import sys
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any

import jiter

from raft_ray.errors import RaftError
from raft_ray.storage.files import not_linked, write_whole, writing

_DIGITS = 4300

NOT_UTF8 = "not UTF-8; save the file as UTF-8"


class Unusable(Exception):
    """A record cannot be used. The message is worded to follow the record's position, as in `line 3: MESSAGE`."""


def read_objects(lines: Iterable[bytes]) -> Iterator[tuple[int, bytes, dict[str, Any] | Unusable]]:
    """Yields the 1-based number, raw bytes and parsed object (or `Unusable`) of each non-blank JSON line.

    Lines are read as bytes, so that invalid UTF-8 affects only its own line.
    """
    for number, line in enumerate(lines, start=1):
        line = line.removeprefix(b"\xef\xbb\xbf")
        if line.strip():
            yield number, line, parse_object(line)


def parse_object(line: bytes) -> dict[str, Any] | Unusable:
    """Parses `line` as a JSON object. On failure it returns, rather than raises, an `Unusable` with the reason."""
    try:
        record = _loads(line)
    except Unusable as error:
        return error
    except UnicodeDecodeError:
        return Unusable(NOT_UTF8)
    except json.JSONDecodeError as error:
        if b"\r" in line.rstrip():
            return Unusable("not JSON: a carriage return inside the line; end lines with a newline")
        hint = "; a comma stands after the object" if line.rstrip().endswith(b",") else ""
        return Unusable(f"not JSON: {fault(error)} at column {error.colno}{hint}")
    except (ValueError, RecursionError) as error:  # nestings beyond Python's limits
        return Unusable(f"not JSON: {error}")
    return record if isinstance(record, dict) else Unusable("not a JSON object")


def _loads(line: bytes) -> Any:
    try:
        return jiter.from_json(line, catch_duplicate_keys=True, cache_mode="keys")
    except ValueError:  # Python's slower parser accepts more (lone surrogates) and has better error messages.
        return json.loads(line.decode("utf-8"), object_pairs_hook=fields_once, parse_int=_integer)


def fault(error: json.JSONDecodeError) -> str:
    """Returns a JSON error's message without its trailing "at", so that the caller can append a position."""
    return error.msg.removesuffix(" at").removesuffix(" starting")


def fields_once(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """An `object_pairs_hook` that raises `Unusable` for duplicate keys, of which `json` would keep only the last."""
    # Intern the keys, which repeat on every line and would otherwise take over half of a report's memory.
    fields = {sys.intern(name): value for name, value in pairs}
    if len(fields) < len(pairs):
        names = [name for name, _ in pairs]
        raise Unusable(f"field '{next(name for name in names if names.count(name) > 1)}' stands twice in an object")
    return fields


def _integer(digits: str) -> float:
    """Parses a JSON integer, returning infinity if it has more digits than Python converts.

    A huge number is thus harmless in an ignored field. No field that is read may hold infinity.
    """
    return int(digits) if len(digits) < _DIGITS else math.inf


def read_lines(
    path: Path, numbers: Sequence[str] = (), *, is_whole: bool = False
) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yields `("FILE line N", object)` for each non-blank line of a JSONL file. A missing file yields nothing.

    An unfinished last line, as a killed process leaves it, is skipped.

    Args:
        numbers: the keys that must be integers in every line.
        is_whole: the file was written in one piece, so that an unfinished last line is an error.

    Raises:
        RaftError: if any other line is not a JSON object with these keys. It names the file and the line.
    """
    try:
        with path.open("rb") as file:
            for number, line, value in read_objects(file):
                where = f"{path} line {number}"
                if isinstance(value, Unusable):
                    if _is_torn(line):
                        if is_whole:
                            raise RaftError(f"{where}: the file is cut off there; put it back as it was")
                        return
                    raise RaftError(f"{where}: {value}; repair or delete it")
                for key in numbers:
                    if type(value.get(key)) is not int:
                        raise RaftError(
                            f"{where}: `{key}` must be a whole number, found {value.get(key)!r}; repair or delete it"
                        )
                yield where, value
    except FileNotFoundError:
        return
    except OSError as error:
        raise RaftError(f"{path}: cannot be read ({error.strerror})") from error


def drop_steps(
    path: Path, end: int, settles: Callable[[dict[str, Any]], bool] = lambda line: True
) -> list[dict[str, Any]]:
    """Removes the lines with `step >= end` from a JSONL file, scanning backwards from its end.

    Args:
        settles: called with each kept line. It returns True if all earlier lines are kept too, which ends the scan.

    Returns:
        The kept lines that were scanned, last line first.

    Raises:
        RaftError: for a malformed line, as `read_lines` does.
    """
    stay: list[dict[str, Any]] = []
    if not path.exists() or not path.stat().st_size:
        return stay
    with writing(path), not_linked(path).open("r+b") as file:
        with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as content:
            stop, settled = len(content), False
            while stop and not settled:
                start = content.rfind(b"\n", 0, stop - 1) + 1
                line = content[start:stop]
                if line.strip() and not _is_torn(line):
                    value = parse_object(line)
                    if isinstance(value, Unusable) or type(value.get("step")) is not int:
                        deque(read_lines(path, ["step"]), maxlen=0)  # Raises an error with the line number.
                    elif value["step"] < end:
                        stay.append(value)
                        settled = settles(value)
                stop = stop if settled else start
        file.truncate(stop)
    append_lines(path, stay[-2::-1] if settled else stay[::-1])
    return stay


def write_lines(path: Path, lines: Iterable[dict[str, Any]]) -> None:
    """Atomically replaces a JSONL file with `lines`. Raises `RaftError`."""
    text = "".join(json.dumps(line, ensure_ascii=False) + "\n" for line in lines)
    write_whole(path, text, errors="backslashreplace")  # which is how JSON writes a lone surrogate


def append_lines(path: Path, lines: Iterable[dict[str, Any]]) -> None:
    """Append objects to a JSONL file, in place of a last line that was left unfinished. Raises `RaftError`."""
    with writing(path), not_linked(path).open("a+b") as file:
        if size := file.tell():
            file.seek(-1, 2)
            if file.read() != b"\n":
                file.seek(0)
                (last,) = deque(file, maxlen=1)
                if _is_torn(last):
                    file.truncate(size - len(last))
                else:
                    file.write(b"\n")
        file.write("".join(json.dumps(line) + "\n" for line in lines).encode())


def read_json(
    path: Path,
    fix: str = "repair or delete it",
    *,
    key: str = "",
    raises: type[RaftError] = RaftError,
    kind: type = dict,
) -> Any:
    """Reads a JSON file whose top-level value must be of type `kind`.

    Args:
        fix: the advice to give if the file cannot be read.
        key: the config key that named the file or its folder. Error messages begin with it.
        raises: the exception class to raise. Its message names the key, file, line and `fix`.
    """
    where = f"{key}={path}" if key else str(path)
    try:
        value = json.loads(path.read_bytes().decode("utf-8"))
    except OSError as error:
        raise raises(f"{where}: cannot be read ({error.strerror}); {fix}") from error
    except json.JSONDecodeError as error:
        place = f"line {error.lineno}: not JSON: {fault(error)} at column {error.colno}"
        raise raises(f"{where} {place}; {fix}") from error
    except UnicodeDecodeError as error:
        raise raises(f"{where}: cannot be read as UTF-8 text ({error}); {fix}") from error
    except (ValueError, RecursionError) as error:  # nested too deeply, or a number of too many digits
        raise raises(f"{where}: not JSON: {error}; {fix}") from error
    if not isinstance(value, kind):
        wanted = "object" if kind is dict else "array"
        raise raises(f"{where}: expected a JSON {wanted}, found {type(value).__name__}; {fix}")
    return value


def _is_torn(line: bytes) -> bool:
    """Returns whether a JSONL file's last line was only partly written: it has no newline and is not valid JSON."""
    try:
        if not line.endswith(b"\n"):
            json.loads(line.decode("utf-8"))
    except ValueError, RecursionError:
        return True
    return False
