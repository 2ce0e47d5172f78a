"""Keeps the token ids that the checks made of each row, so that trainings do not make them again."""

from __future__ import annotations

import json
import shutil
import sqlite3
import tempfile
import weakref
import zlib
from collections.abc import Callable
from contextlib import suppress

from raft_ray.data.messages import Messages
from raft_ray.files import writing
from raft_ray.hashing import text_hash
from raft_ray.models.prompts import EncodedRow, PromptEncoder

SHARE = 0.1
"""The most that it takes of the free temporary space, which the rows and Ray cannot do without."""


class TokenCache:
    """Token ids by what a row says, so they are found again after rows were held out or refined. They lie in a
    temporary file without a name, which ends with the process.

    Example:
        encode_row = TokenCache().around(encoder)
        encode_row(0, messages, "Paris")    # tokenizes
        encode_row(7, messages, "Paris")    # looks up
    """

    def __init__(self) -> None:
        with writing(tempfile.gettempdir()), tempfile.NamedTemporaryFile() as file:
            pages = max(1, int(SHARE * shutil.disk_usage(file.name).free / 4096))
            self._database = sqlite3.connect(file.name, isolation_level=None, check_same_thread=False)
            with suppress(sqlite3.DatabaseError):
                self._database.executescript(
                    f"PRAGMA page_size = 4096; PRAGMA max_page_count = {pages}; PRAGMA locking_mode = exclusive; "
                    "PRAGMA journal_mode = memory; PRAGMA synchronous = off; "
                    "CREATE TABLE rows (key TEXT PRIMARY KEY, ids BLOB)"
                )
        weakref.finalize(self, self._database.close)

    def around(self, encoder: PromptEncoder) -> Callable[[int, Messages, str], EncodedRow]:
        """`encoder.row`, which tokenizes only what no encoder with the same settings has tokenized."""
        settings = text_hash(repr(encoder))

        def row(index: int, messages: Messages, target: str) -> EncodedRow:
            key = text_hash(json.dumps([settings, messages, target], sort_keys=True))
            # Rows for which it has no room are tokenized again.
            with suppress(sqlite3.DatabaseError):
                if found := self._database.execute("SELECT ids FROM rows WHERE key = ?", [key]).fetchone():
                    return EncodedRow(index, *json.loads(zlib.decompress(found[0])))
            made = encoder.row(index, messages, target)
            # The teacher's prompt repeats the other two.
            ids = zlib.compress(json.dumps([made.prompt, made.answer, made.teacher_prompt]).encode())
            with suppress(sqlite3.DatabaseError):
                self._database.execute("INSERT INTO rows VALUES (?, ?)", [key, ids])
            return made

        return row
