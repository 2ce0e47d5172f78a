"""Finds out in which encoding a text file is to be read."""

from __future__ import annotations

import codecs
import re
from typing import BinaryIO

from raft_ray.storage.json_files import Unusable

WINDOWS = "cp1252"
_EVIDENCE = 1000
"""The number of non-ASCII characters sampled to detect the encoding."""
_NOT_ASCII = re.compile("[^\0-\x7f]+")
UNDECODED = re.compile("[\udc80-\udcff]")
"""Matches the surrogates that `surrogateescape` substitutes for invalid UTF-8 bytes."""


def file_encoding(stream: BinaryIO, given: str | None) -> str | None:
    """Returns the encoding of a file that is neither UTF-8 nor marked as UTF-16, or else None.

    Args:
        given: `data.encoding`. Without it, Western European text is taken to be Windows-1252.

    Raises:
        Unusable: if the file has whole words beyond ASCII, as other scripts do, and no encoding is given.
    """
    decoder = codecs.getincrementaldecoder("utf-8")("surrogateescape")
    chunk = stream.read(2**16)
    if chunk.startswith((codecs.BOM_UTF8, codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return None
    runs: list[str] = []
    while chunk and sum(map(len, runs)) < _EVIDENCE:
        text = decoder.decode(chunk)
        runs += [] if text.isascii() else _NOT_ASCII.findall(text)
        chunk = stream.read(2**16)
    runs += _NOT_ASCII.findall(decoder.decode(b"", final=not chunk))
    if not runs:
        return given
    characters = "".join(runs)
    undecoded = len(UNDECODED.findall(characters))
    # In East Asian encodings, many pairs of bytes are valid UTF-8 by chance.
    if 4 * undecoded <= len(characters):
        return None  # It is UTF-8, and its few damaged rows are refused one by one.
    if given:
        return given
    in_words = sum(len(run) for run in runs if len(run) > 2)
    is_defined = "\ufffd" not in characters.encode("utf-8", "surrogateescape").decode(WINDOWS, "replace")
    if 2 * in_words > len(characters) or undecoded < 0.98 * len(characters) or not is_defined:
        raise Unusable(
            "is neither UTF-8 nor Windows-1252; name its encoding, such as data.encoding=cp1251 or gbk, or save it in "
            "UTF-8 (in Excel: CSV UTF-8)"
        )
    return WINDOWS
