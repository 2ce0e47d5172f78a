"""The tables of `people.py`, each with questions that were written without regard to this project's recipe.

The folder of the data sets has the files that each function names. They are JSON lines with `question` and `answer`,
unless the function reads other keys.
"""

import csv
import json
import random
import re
from collections import Counter
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from raft_ray.config.common import SMALL_MODEL
from raft_ray.storage.json_files import read_lines

Rows = list[dict[str, Any]]
EXAMPLES = Path(__file__).parents[1] / "examples"
FACTS_PER_RELATION = 15
MOST_FACTS_PER_ANSWER = 20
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
    is_run_test: bool = False
    """The run gets the questions as `data.test`, since its own test would hold training rows out."""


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


def _wiki_facts(data: Path, _: Path, count: int) -> Table:
    """Takes up to `count` facts of WikiBigEdit, each asked in its paraphrase."""
    seen: Counter[str] = Counter()
    facts = []
    for fact in _lines(data / "facts_wikibigedit" / "facts.jsonl"):
        seen[fact["answer"]] += 1
        if seen[fact["answer"]] <= MOST_FACTS_PER_ANSWER:
            facts.append(fact)
    return Table(
        [{"question": fact["question"], "answer": fact["answer"]} for fact in facts[:count]],
        [{"question": fact["paraphrases"][0], "answer": fact["answer"]} for fact in facts[:count]],
    )


def _labels(data: Path, _: Path) -> Table:
    """Takes 240 training messages and 200 test messages of Banking77's first 20 labels."""
    train, test = (_lines(data / "business_banking77" / f"{split}.jsonl") for split in ("train", "test"))
    labels = list(dict.fromkeys(row["answer"] for row in train))[:20]

    def sample(rows: Rows, count: int) -> Rows:
        return random.Random(0).sample([row for row in rows if row["answer"] in labels], count)

    return Table(sample(train, 240), sample(test, 200), is_run_test=True)


def _passages(documents: Rows, *, has_titles: bool) -> Table:
    """Returns the documents, with those of their questions that make sense without them."""
    table = Table([], [], is_run_test=True)
    for each in documents:
        title, text = each["title"], each["document"]
        table.train.append({"title": title, "text": text} if has_titles else {"text": text})
        table.people.extend(
            {
                "question": asked.get("standalone_question") or f"{title}: {asked['question']}",
                "answers": asked["answers"],
                "teacher_context": f"{title}\n\n{text}" if has_titles else text,
            }
            for asked in each["questions"]
            if not asked.get("standalone_gives_answer")
        )
    return table


def _shortest(documents: Rows, count: int) -> Rows:
    """Returns the shortest documents, which have the most questions for the time that they take to train."""
    return sorted(documents, key=lambda each: len(each["document"].split()))[:count]


def _wiki(data: Path, _: Path) -> Table:
    """Takes five passages of Wikipedia and a story."""
    passages, stories = _lines(data / "documents_wiki/passages.jsonl"), _lines(data / "documents_stories/stories.jsonl")
    return _passages([*_shortest(passages, 5), *_shortest(stories, 1)], has_titles=True)


def _news(data: Path, _: Path) -> Table:
    """Takes six of the first 20 passages of news, whose titles are only placeholders."""
    return _passages(_shortest(_lines(data / "documents_news/passages.jsonl")[:20], 6), has_titles=False)


TABLES: dict[str, Callable[[Path, Path], Table]] = {
    "mattress": _mattress,
    "booking": _booking,
    "covid": _covid,
    "countries": _countries,
    "some-facts": partial(_wiki_facts, count=200),
    "many-facts": partial(_wiki_facts, count=2000),
    "labels": _labels,
    "wiki": _wiki,
    "news": _news,
}
"""Each function takes the folder of the data sets and that of the runs."""
