"""Finds the encoding of a table or a document. charset-normalizer chooses between UTF-8 and Windows-1252."""

import codecs
import math
import re
from itertools import takewhile
from typing import IO

from charset_normalizer import from_bytes

from raft_ray.compat.notices import warn_once
from raft_ray.data.files.limits import MAX_CELL, MAX_ROW, bounded_lines, first_lines
from raft_ray.storage.json_files import Unusable

UTF8 = "utf-8-sig"
WINDOWS = "cp1252"
UTF16_MARKS = (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)
UNDECODED = re.compile("[\udc80-\udcff]")
"""Matches the surrogates that `surrogateescape` substitutes for invalid UTF-8 bytes."""
_SAMPLE_LINES = 200
_MAX_CHAOS = 0.35
"""Above this score of the library's, a text that is read as Windows-1252 looks like one in another encoding."""


def file_encoding(file: IO[bytes], given: str | None, name: object) -> str:
    """Returns the encoding of the file `name`, by its first lines that are not ASCII.

    A file with a byte order mark, or in valid UTF-8, is read as such even if another `data.encoding` is `given`.

    Raises:
        Unusable: if no encoding is given, and the file is no plausible text in Windows-1252 either.
    """
    lines = takewhile(lambda line: len(line) <= MAX_ROW, bounded_lines(file, MAX_ROW))
    sample = b"".join(first_lines((line for line in lines if not line.isascii()), _SAMPLE_LINES, MAX_CELL))
    if sample.startswith((codecs.BOM_UTF8, *UTF16_MARKS)):
        return UTF8 if sample.startswith(codecs.BOM_UTF8) else "utf-16"
    if not sample:
        return given or UTF8
    matches = from_bytes(sample, cp_isolation=["utf_8", WINDOWS], threshold=math.inf)
    chaos = {match.encoding: match.chaos for match in matches}
    if "utf_8" in chaos:
        return UTF8
    if given:
        return given
    if chaos.get(WINDOWS, math.inf) > _MAX_CHAOS:
        raise Unusable(
            "is neither UTF-8 nor Windows-1252; name its encoding, such as data.encoding=cp1251, gbk or, if a few "
            "rows are damaged, utf-8; or save it in UTF-8 (in Excel: CSV UTF-8)"
        )
    warn_once(f"{name}: is not UTF-8, and is read as Windows-1252; if letters come out wrong, set data.encoding")
    return WINDOWS
