"""The tables of `people.py`, each with questions that were written without regard to this project's recipe."""

import csv
import json
import random
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

from raft_ray.config.common import SMALL_MODEL
from raft_ray.storage.json_files import read_lines

Rows = list[dict[str, Any]]
EXAMPLES = Path(__file__).parents[1] / "examples"
FACTS_PER_RELATION = 15
CASUAL_WORDINGS = {
    "capital": "where does the government of {} sit",
    "calling": "trying to ring a friend in {} from abroad, which digits come first",
    "tld": "whats the ending of web addresses in {}",
    "currency": "three letter code for the money they use in {}",
}
"""Model-written before any training on the countries."""


class Table(NamedTuple):
    """The rows to train, and people's questions. A question without an answer should be declined."""

    train: Rows
    people: Rows


def _lines(path: Path) -> Rows:
    return [line for _, line in read_lines(path)]


def _csv(path: Path) -> Rows:
    with path.open(encoding="utf-8", newline="") as file:
        return list(csv.DictReader(file))


def _mattress(data: Path, _: Path) -> Table:
    rows = _csv(data / "faq_mattress" / "faq.csv")
    answers = {row.pop("label"): row["answer"] for row in rows}
    messages = [line for line in _lines(data / "faq_mattress" / "messages.jsonl") if line["split"] == "test"]
    return Table(rows, [{"question": line["question"], "answer": answers.get(line["label"], "")} for line in messages])


def _booking(_data: Path, _: Path) -> Table:
    return Table(_csv(EXAMPLES / "faq.csv"), _csv(EXAMPLES / "faq_questions.csv"))


def _covid(data: Path, _: Path) -> Table:
    entries = _lines(data / "faq_covid" / "entries.jsonl")
    return Table(
        [{"question": entry["question"], "answer": entry["answer"]} for entry in entries],
        [{"question": text, "answer": entry["answer"]} for entry in entries for text in entry["paraphrases"]],
    )


def _countries(data: Path, runs: Path) -> Table:
    """Takes facts that Granite lacks, each asked in the data set's second wording and in a casual one."""
    stored = runs / "countries.json"
    if not stored.exists():
        stored.write_text(json.dumps(_unknown_facts(_lines(data / "facts_countries" / "train.jsonl"))))
    facts = json.loads(stored.read_text())
    second = {(row["entity"], row["relation"]): row["question"] for row in _lines(data / "facts_countries/test.jsonl")}
    return Table(
        [{"question": fact["question"], "answer": fact["answer"]} for fact in facts],
        [
            {"question": text, "answer": fact["answer"]}
            for fact in facts
            for text in (
                second[fact["entity"], fact["relation"]],
                CASUAL_WORDINGS[fact["relation"]].format(fact["entity"]),
            )
        ],
    )


def _unknown_facts(rows: Rows) -> Rows:
    from transformers import AutoModelForCausalLM, AutoTokenizer

    tokenizer = AutoTokenizer.from_pretrained(SMALL_MODEL, padding_side="left")
    model: Any = AutoModelForCausalLM.from_pretrained(SMALL_MODEL, dtype="float32")
    plain = [row for row in rows if len(row["entity"]) < 16 and not re.search("[,(]", row["answer"] + row["entity"])]
    unknown = []
    for relation in CASUAL_WORDINGS:
        drawn = random.Random(0).sample([row for row in plain if row["relation"] == relation], 40)
        chats = [[{"role": "user", "content": row["question"]}] for row in drawn]
        inputs: Any = tokenizer.apply_chat_template(
            chats, add_generation_prompt=True, padding=True, return_tensors="pt", return_dict=True
        )
        written = model.generate(**inputs, max_new_tokens=20, do_sample=False)[:, inputs["input_ids"].shape[1] :]
        said = tokenizer.batch_decode(written, skip_special_tokens=True)
        missed = [row for row, text in zip(drawn, said, strict=True) if row["answer"].lower() not in text.lower()]
        unknown += missed[:FACTS_PER_RELATION]
    return unknown


TABLES: dict[str, Callable[[Path, Path], Table]] = {
    "mattress": _mattress,
    "booking": _booking,
    "covid": _covid,
    "countries": _countries,
}
"""Each function takes the folder of the data sets and that of the runs."""
