"""Measures the entailment guard and the prose measure on real answers with one edit each.

    python benchmarks/entailment.py ANSWERS.jsonl [--edits 200] [--show]

The file has `question` and `answer` fields, as MedQuAD does. Half of the edits reverse a statement, by an antonym or by
exchanging two numbers, and must be refused. The others put in a synonym and must be accepted. The word lists were
written by a model, and an edit's label follows from its list. Every rule is used about equally often.
"""

import argparse
import json
import random
import re
from collections.abc import Callable, Iterator
from functools import partial
from itertools import islice
from pathlib import Path

from rich.progress import track

from raft_ray.api import check_rewrite, grade

ANTONYMS = """
before/after increases/decreases increased/decreased high/low rare/common more/less early/late severe/mild
unknown/known small/large males/females dominant/recessive often/seldom children/adults most/few chronic/acute
improve/worsen poor/good prevent/cause normal/abnormal
"""
SYNONYMS = """
usually/typically approximately/roughly individuals/people often/frequently disorder/condition rare/uncommon may/might
begins/starts doctor/physician worldwide/globally described/reported occurs/happens additional/further main/principal
sometimes/occasionally however/nevertheless sufficient/enough although/though identified/found several/multiple
"""
MAX_WORDS = 120
Edit = Callable[[str], str]


def word_edits(pairs: str) -> list[Edit]:
    """Returns one edit per pair, which replaces the first occurrence of its first word."""
    words = (pair.split("/") for pair in pairs.split())
    return [partial(re.compile(rf"(?<= ){old}(?=[ ,.;])").sub, new, count=1) for old, new in words]


def swap_numbers(text: str) -> str:
    """Exchanges two numbers of one sentence that stand at least a few words apart."""
    return re.sub(r"(?<= )(\d+)( [^.\d]{12,} )(\d+)(?= )", r"\3\2\1", text, count=1)


def edited(rows: list[dict[str, str]], edits: list[Edit]) -> Iterator[tuple[str, str, str]]:
    """Yields question, answer and edited answer. The edits take turns, and no row is used twice."""
    unused = list(rows)
    while edits:
        edit = edits.pop(0)
        if row := next((row for row in unused if edit(row["answer"]) != row["answer"]), None):
            unused.remove(row)
            edits.append(edit)
            yield row["question"], row["answer"], edit(row["answer"])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("file", type=Path)
    parser.add_argument("--edits", type=int, default=200)
    parser.add_argument("--show", action="store_true", help="print the edits that were misjudged")
    arguments = parser.parse_args()
    by_answer = {row["answer"]: row for row in map(json.loads, arguments.file.read_bytes().splitlines())}
    rows = [row for answer, row in by_answer.items() if len(answer.split()) <= MAX_WORDS]
    random.Random(0).shuffle(rows)
    for name, edits in (("swapped", [*word_edits(ANTONYMS), swap_numbers]), ("harmless", word_edits(SYNONYMS))):
        cases = list(islice(edited(rows, edits), arguments.edits // 2))
        guard_right = measure_right = 0
        for question, gold, text in track(cases, name, transient=True):
            reason = check_rewrite(question, gold, text)
            guard = (reason is None) == (name == "harmless")
            measure = grade(question, text, [gold]) == (name == "harmless")
            guard_right += guard
            measure_right += measure
            if arguments.show and not (guard and measure):
                changed = [pair for pair in zip(gold.split(". "), text.split(". "), strict=True) if pair[0] != pair[1]]
                print(name, reason, changed)
        print(f"{name}: of {len(cases)} edits the guard is right on {guard_right}, the measure on {measure_right}")


if __name__ == "__main__":
    main()
