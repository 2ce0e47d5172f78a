"""Exports a run's table and the texts that were written for it as one workbook."""

import json
from collections.abc import Iterator, Sequence
from pathlib import Path

from raft_ray.config import Config, Target, settings
from raft_ray.config.references import shown
from raft_ray.data import Row
from raft_ray.data.chats.tools import has_tools
from raft_ray.data.files.workbooks import HELP_SHEET, TABLE_SHEET
from raft_ray.data.run_tables import FOLDER, run_root
from raft_ray.data.stored_rows import stored_table
from raft_ray.distill.encoding import target_answer
from raft_ray.errors import ConfigError
from raft_ray.matching.sentences import split_yes_or_no
from raft_ray.models.locations import source, whole_path
from raft_ray.refine.schema import part_files, read_refined
from raft_ray.review.corrected_texts import with_corrected_rewrites
from raft_ray.review.corrections import (
    DECLINE,
    EARLIER,
    HELD_STREAMS,
    MESSAGE_STREAMS,
    SETTINGS_SHEET,
    stored_corrections,
)
from raft_ray.storage.files import not_linked
from raft_ray.storage.json_files import read_lines
from raft_ray.storage.spreadsheets import Sheet, write_workbook
from raft_ray.synthesis.example_lines import Line

HELP = {
    TABLE_SHEET: "Correct, add or delete rows. Messages are written for each row that has no id or a changed question.",
    "rewrites": "The rewrite is trained for the answer. It is written anew if you change its row in the table.",
    "messages": f"Each message gets the answer of the row with its id, or the refusal if the id is {DECLINE}.",
    "neighbours": "The model keeps answering these as it did. Delete a line whose answer it should not keep.",
    "rehearsal": "The model keeps answering these as it did. Delete a line whose answer it should not keep.",
    "earlier": "The model keeps the answers of the earlier run. To correct one, add its question to the table.",
    SETTINGS_SHEET: "The preset auto takes these values, unless the command sets the keys.",
}


def export_examples(run_dir: Path, out: Path) -> dict[str, int]:
    """Writes the workbook, and returns the number of lines of each sheet. Raises `RaftError`."""
    root = run_root(run_dir)
    if not (file := root / FOLDER / "train.parquet").exists():
        raise ConfigError(f"{run_dir}: has no stored rows; write the examples with `raft-ray prepare`, in a new folder")
    rows = list(table := stored_table(not_linked(file)))
    if any(has_tools(row.messages) for row in rows):
        raise ConfigError(f"{run_dir}: a workbook holds no tool calls; read them with `raft-ray show-prompts --json`")
    config = settings.load(str(run_dir))
    corrected = with_corrected_rewrites(table, stored_corrections(root))
    targets = [
        target_answer(own, config.target) if own != row else written
        for row, own, written in zip(rows, corrected, _trained_answers(rows, root, config.target), strict=True)
    ]
    sheets: dict[str, Sheet] = {
        TABLE_SHEET: list(map(_table_cells, rows)),
        "rewrites": [
            {"id": row.index + 1, "answer": row.answer, "rewrite": target, "means": row.prompt}
            for row, target in zip(rows, targets, strict=True)
            if target != row.answer
        ],
        "messages": _message_cells(run_dir, rows, targets),
        **{name: list(map(_held_cells, _lines(run_dir, name))) for name in HELD_STREAMS},
        SETTINGS_SHEET: _setting_cells(config),
    }
    sheets = {name: cells for name, cells in sheets.items() if cells}
    write_workbook(sheets | {HELP_SHEET: [{"sheet": name, "what to do": HELP[name]} for name in sheets]}, out)
    return {name: len(cells) for name, cells in sheets.items()}


def _setting_cells(config: Config) -> Sheet:
    cells: list[dict[str, object]] = [{"key": "model.path", "value": whole_path(shown(source(config.model)))}]
    if config.distill.rewordings:  # Otherwise the run has not decided on a refusal.
        cells.append({"key": "distill.refusal", "value": shown(config.distill.refusal)})
    return cells


def _lines(run_dir: Path, name: str) -> Iterator[Line]:
    return (line for _, line in read_lines(not_linked(run_dir / f"{name}.jsonl")))


def _trained_answers(rows: Sequence[Row], root: Path, target: Target) -> list[str]:
    """Returns each row's answer after stage 1, whose rows lack those that were held out."""
    refined = {
        (line["prompt"], line["answer"]): line["accepted"] and line["rewrite"]
        if target is Target.rewrite
        else line["fused"]
        for line in read_refined(part_files(root / "refined"), ["prompt", "answer", "rewrite", "accepted", "fused"])
        if target is not Target.gold
    }
    return [refined.get((row.prompt, row.answer)) or target_answer(row, target) for row in rows]


def _table_cells(row: Row) -> dict[str, object]:
    system = row.messages[0]["content"] if row.messages[0]["role"] == "system" else None
    is_chat = len(row.messages) > 1 + bool(system)
    cells = {
        "id": row.index + 1,
        "question": json.dumps(row.messages, ensure_ascii=False) if is_chat else row.prompt,
        "answer": row.answer,
        "answers": json.dumps(row.answers[1:], ensure_ascii=False) if row.answers[1:] else None,
        "system": None if is_chat else system,
        "teacher_context": row.teacher_context,
    }
    return {name: value for name, value in cells.items() if value is not None}


def _message_cells(run_dir: Path, rows: Sequence[Row], targets: Sequence[str]) -> Sheet:
    """Returns one line for each message, also if both streams train it, so that one correction holds for both.

    A line's `row` counts only the rows that were not held out, so a row is found by its question.
    """
    by_question = {row.prompt: row.index for row in reversed(rows)}
    by_reply = {split_yes_or_no(targets[row.index])[1]: row.index for row in reversed(rows)}
    rewordings, pool = MESSAGE_STREAMS
    places: dict[int, int] = {}
    streams: dict[tuple[int | str, str], list[str]] = {}
    for line in _lines(run_dir, rewordings):
        is_in_place = "question" not in line or rows[line["row"]].prompt == line["question"]
        places[line["row"]] = place = line["row"] if is_in_place else by_question[line["question"]]
        streams |= {(place, text): [rewordings] for text in line["questions"]}
    earlier = {}
    for line in _lines(run_dir, pool):
        text = line["messages"][-1]["content"]
        label = DECLINE if line["row"] is None else places.get(line["row"], by_reply.get(line["answer"], EARLIER))
        streams.setdefault((label, text), []).append(pool)
        earlier[text] = line["answer"]
    in_order = sorted(streams, key=lambda key: (key[0], "") if isinstance(key[0], int) else (len(rows), key[0]))
    return [
        {
            "message": text,
            "id": label + 1 if isinstance(label, int) else label,
            "means": rows[label].prompt if isinstance(label, int) else earlier[text],
            "streams": ", ".join(streams[label, text]),
        }
        for label, text in in_order
    ]


def _held_cells(line: Line) -> dict[str, object]:
    *before, last = line["messages"]
    details = {key: value for key, value in line.items() if key not in ("messages", "answer")} | {"before": before}
    return {"message": last["content"], "reply": line.get("answer"), "details": json.dumps(details, ensure_ascii=False)}
