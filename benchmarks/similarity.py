"""How well stage 1's semantic filter tells good rewrites from wrong ones, by embedder and threshold.

    python benchmarks/similarity.py wordllama sentence-transformers/all-MiniLM-L6-v2

`rewrites.jsonl` has gold answers of a word to a paragraph, from many domains and in several languages, each with two
rewrites that were made up for it: one says the same, the other changes a fact, leaves out half or answers something
else. Prints the share of right ones that are kept and of wrong ones that are refused, by the filter alone and with the
guards, which need no embedder. Answers of one or two words are left out: the filter is not for them
(`refine.similarity_on`).
"""

import argparse
import json
from pathlib import Path

import numpy as np

from raft_ray.config import RefineConfig, SimilarityOn
from raft_ray.generation.embed import make_embedder
from raft_ray.refine.guards import fired_guard
from raft_ray.refine.judges import Case, filter_cases

THRESHOLDS = (0.5, 0.55, 0.6, 0.65, 0.7, 0.75, 0.8, 0.85, 0.9, 0.95)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("embedders", nargs="+", help="as refine.embedder")
    names = parser.parse_args().embedders
    lines = Path(__file__).with_name("rewrites.jsonl").read_text(encoding="utf-8").splitlines()
    rows = [row for row in map(json.loads, lines) if len(row["gold"].split()) > 2 or row["language"] == "zh"]
    print("| embedder | language | τ | right kept | wrong refused | with guards: right kept | wrong refused |")
    print("|---|---|---:|---:|---:|---:|---:|")
    for name in names:
        embed = make_embedder(name)
        for language, english in (("English", True), ("others", False)):
            some = [row for row in rows if (row["language"] == "en") is english]
            pairs = [[Case(row["question"], row["gold"], row[kind]) for row in some] for kind in ("right", "wrong")]
            alike = [filter_cases(cases, embed, SimilarityOn.answer, tau=0.0)[0] for cases in pairs]
            usable = [np.array([fired_guard(case, RefineConfig()) is None for case in cases]) for cases in pairs]
            for tau in THRESHOLDS:
                right, wrong = (similarity >= tau for similarity in alike)
                shares = [right.mean(), 1 - wrong.mean(), (right & usable[0]).mean(), 1 - (wrong & usable[1]).mean()]
                print(f"| {name} | {language} | {tau} | {' | '.join(f'{share:.0%}' for share in shares)} |")


if __name__ == "__main__":
    main()
