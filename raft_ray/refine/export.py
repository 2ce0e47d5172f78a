"""Exports refined rows for other trainers: as a folder for `datasets.load_from_disk`, JSONL, or Parquet.

    messages  the chat with the fused answer as its last turn: what TRL, axolotl and LLaMA-Factory train on
    question, answer, answers, rewrite, fused, accepted   what it was made of

There is no column `prompt`: beside one, TRL takes a row as prompt and completion and does not look at `messages`.
`raft_ray.data` reads all three formats back. One part file is in memory at a time; `datasets` is imported inside the
functions.
"""

import json
import os
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pyarrow as pa

from raft_ray.data.chats.messages import Messages
from raft_ray.data.chats.tools import has_tools, structured_chat
from raft_ray.data.files.sources import check_refined
from raft_ray.errors import ConfigError, DataError
from raft_ray.refine.schema import REFINED_SCHEMA, UNSOLVED, part_files, read_refined
from raft_ray.storage.files import check_writable

_COLUMNS = {"messages": "messages", "question": "prompt"} | {
    name: name for name in ("answer", "answers", "rewrite", "fused", "accepted")
}
"""Maps each exported column to its source column in the refined rows."""
_MESSAGE = dict.fromkeys(("role", "content"), pa.string())
_WEIGHT = {"weight": pa.int8()}
_FUNCTION = pa.struct(dict.fromkeys(("name", "arguments"), pa.string()))
_TOOL_FIELDS = {
    "name": pa.string(),
    "tool_call_id": pa.string(),
    "tool_calls": pa.list_(pa.struct({"id": pa.string(), "type": pa.string(), "function": _FUNCTION})),
}


def _write_lines(data: Any, out: str) -> None:
    with open(out, "w", encoding="utf-8") as stream:
        stream.writelines(json.dumps(row, ensure_ascii=False) + "\n" for row in data)


FORMATS: dict[str, Callable[[Any, str], object]] = {
    "hf": lambda data, out: data.save_to_disk(out),
    "jsonl": _write_lines,
    "parquet": lambda data, out: data.to_parquet(out),
}
"""Maps each export format to the function that writes a `datasets.Dataset` in it."""


def check_export(form: str, out: Path) -> None:
    """Raises `ConfigError` if the export format or path is unusable. Call it before the work that is to be exported."""
    if form not in FORMATS:
        raise ConfigError(f"export format {form}: must be one of {', '.join(FORMATS)}")
    if out.exists():
        raise ConfigError(f"{out}: exists already; name a new {'folder' if form == 'hf' else 'file'} for the export")
    # The ending decides how raft-ray, datasets and others read a file.
    if form != "hf" and out.suffix != f".{form}":
        raise ConfigError(f"{out}: an export in the format {form} must be named *.{form}")
    check_writable(out, str(out))


def export(refined: Path, form: str, out: Path) -> int:
    """Exports refined rows to `out`, and returns their number.

    `out` appears only when complete. An interrupted export leaves `OUT.partial`, which the next one replaces.

    Args:
        refined: the folder `RUN/refined`.
        form: `hf` (a folder for `datasets.load_from_disk`), `jsonl` or `parquet`.

    Raises:
        ConfigError: if `check_export` rejects the format or path.
        DataError: if the refined rows are missing or incomplete.
    """
    from datasets import Dataset, Features, disable_progress_bars
    from datasets.exceptions import DatasetGenerationError

    check_export(form, out)
    files = part_files(refined)
    if not files:
        raise DataError(f"{refined}: no refined rows there (part-*.parquet); run `raft-ray refine` first")
    check_refined(refined, str(refined))
    partial = out.with_name(f"{out.name}.partial")
    shutil.rmtree(partial, ignore_errors=True)
    partial.mkdir(parents=True)
    schema = pa.schema([(name, REFINED_SCHEMA.field(column).type) for name, column in _COLUMNS.items()])
    with_tools = with_weights = False
    for row in read_refined(files, ["messages"]):
        with_tools |= has_tools(row["messages"])
        with_weights |= any(message["role"] == "assistant" for message in row["messages"])
    message = _MESSAGE | (_TOOL_FIELDS if with_tools else {}) | (_WEIGHT if with_weights else {})
    schema = schema.set(0, pa.field("messages", pa.list_(pa.struct(message))))
    if with_tools:
        schema = schema.append(pa.field("tools", pa.string()))
    disable_progress_bars()
    try:
        # Rows are streamed to disk through a cache inside the partial folder, which is deleted afterwards.
        data = Dataset.from_generator(
            exported_rows,
            gen_kwargs={"files": files, "with_tools": with_tools, "with_weights": with_weights},
            features=Features.from_arrow_schema(schema),
            cache_dir=str(partial / "cache"),
        )
        FORMATS[form](data, str(partial / "data"))
    except DatasetGenerationError as error:
        raise error.__cause__ or error from None
    os.replace(partial / "data", out)
    rows = len(data)
    del data  # NFS cannot delete a memory-mapped file.
    shutil.rmtree(partial, ignore_errors=True)
    return rows


def exported_rows(files: list[Path], with_tools: bool = False, with_weights: bool = False) -> Iterator[dict[str, Any]]:
    """Reads Parquet files of refined rows, and yields each row for export, its chat ending in the refined answer.

    With `with_tools`, tool calls and definitions are in OpenAI's format. With `with_weights`, a chat's last reply has
    the `weight` 1, and its earlier ones have 0, since they are context or the targets of other rows. Raises `DataError`
    naming a broken file.
    """
    for row in read_refined(files, [*_COLUMNS.values(), "refused"]):
        if row["refused"] == UNSOLVED:  # Its bare result would teach another trainer's model to guess.
            continue
        chat = [*row["messages"], {"role": "assistant", "content": row["fused"]}]
        fields = _as_openai(chat) if with_tools else {"messages": chat}
        if with_weights:
            *before, last = fields["messages"]
            marked = [message | {"weight": 0} if message["role"] == "assistant" else message for message in before]
            fields["messages"] = [*marked, last | {"weight": 1}]
        yield {name: row[column] for name, column in _COLUMNS.items()} | fields


def _as_openai(chat: Messages) -> dict[str, Any]:
    """Converts a chat to a dict with `messages` and `tools` in OpenAI's tool-calling format.

    Call arguments and tool definitions are JSON strings, since each tool has different fields.
    """
    messages, tools = structured_chat(chat)
    for message in messages:
        for call in message.get("tool_calls", ()):
            call["function"]["arguments"] = json.dumps(call["function"]["arguments"], ensure_ascii=False)
    return {"messages": messages, "tools": json.dumps(tools, ensure_ascii=False) if tools else None}
