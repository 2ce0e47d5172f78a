"""Caches the token ids computed while validating rows, so that training does not tokenize them again."""

import json
import shutil
import sqlite3
import tempfile
import weakref
import zlib
from collections.abc import Callable
from contextlib import suppress

from raft_ray.data.chats.messages import Messages
from raft_ray.models.prompts import EncodedRow, PromptEncoder
from raft_ray.storage.files import writing
from raft_ray.storage.hashing import text_hash

MAX_DISK_FRACTION = 0.1
"""The largest fraction of free temporary disk space that the cache may use. Row tables and Ray need the rest."""


class TokenCache:
    """A cache of token ids keyed by row content, so that it survives holding out or refining rows.

    It is stored in an anonymous temporary file that disappears with the process.

    Example:
        encode_row = TokenCache().around(encoder)
        encode_row(0, messages, "Paris")    # tokenizes
        encode_row(7, messages, "Paris")    # looks up
    """

    def __init__(self) -> None:
        with writing(tempfile.gettempdir()), tempfile.NamedTemporaryFile() as file:
            pages = max(1, int(MAX_DISK_FRACTION * shutil.disk_usage(file.name).free / 4096))
            self._database = sqlite3.connect(file.name, isolation_level=None, check_same_thread=False)
            with suppress(sqlite3.DatabaseError):
                self._database.executescript(
                    f"PRAGMA page_size = 4096; PRAGMA max_page_count = {pages}; PRAGMA locking_mode = exclusive; "
                    "PRAGMA journal_mode = memory; PRAGMA synchronous = off; "
                    "CREATE TABLE rows (key TEXT PRIMARY KEY, ids BLOB)"
                )
        weakref.finalize(self, self._database.close)

    def around(self, encoder: PromptEncoder) -> Callable[..., EncodedRow]:
        """Returns a function that tokenizes a training row like `encoder.row`, but reuses token ids from this cache.

        Encoders with the same settings share cache entries.
        """
        settings = text_hash(repr(encoder))

        def row(index: int, messages: Messages, target: str | None, context: str | None = None) -> EncodedRow:
            key = text_hash(json.dumps([settings, messages, target, context], sort_keys=True))
            # Rows for which it has no room are tokenized again.
            with suppress(sqlite3.DatabaseError):
                if found := self._database.execute("SELECT ids FROM rows WHERE key = ?", [key]).fetchone():
                    return EncodedRow(index, *json.loads(zlib.decompress(found[0])))
            made = encoder.row(index, messages, target, context)
            # Compresses well, since the teacher's prompt repeats the prompt and the answer.
            ids = zlib.compress(json.dumps([made.prompt, made.answer, made.teacher_prompt]).encode())
            with suppress(sqlite3.DatabaseError):
                self._database.execute("INSERT INTO rows VALUES (?, ?)", [key, ids])
            return made

        return row
