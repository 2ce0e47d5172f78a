"""The shipped domains are sound data: every fact is asked in training and, in other words, in testing."""

import importlib.util
import re
import sqlite3
from collections import Counter
from itertools import chain
from pathlib import Path
from typing import Any

import pytest

from raft_ray.data.domains import DOMAINS, Fact, Wording, domain_records, fact_records
from raft_ray.errors import DataError

every_domain = pytest.mark.parametrize("name", sorted(DOMAINS))


def both(name: str) -> tuple[list[dict[str, Any]], list[dict[str, Any]]]:
    return domain_records(name, "train"), domain_records(name, "test")


def contains(text: str, words: str) -> bool:
    """Whether the words stand in the text, as an evaluation by containment would look for them."""
    return re.search(rf"(?<!\w){re.escape(words.lower())}(?!\w)", text.lower()) is not None


@every_domain
def test_every_test_fact_is_in_training_with_the_same_gold_answer(name: str) -> None:
    train, test = both(name)
    twice = [row for row in train for _ in range(2)]
    assert [{**row, "prompt": None} for row in twice] == [{**row, "prompt": None} for row in test]


@every_domain
def test_each_kind_has_enough_facts_to_be_learned_and_measured_always_in_one_order(name: str) -> None:
    train = domain_records(name, "train")
    kinds = Counter(row["kind"] for row in train)
    assert min(kinds.values()) >= 20
    assert 350 <= sum(kinds.values()) <= 600
    assert domain_records(name, "train") == train


@every_domain
def test_an_answer_is_a_sentence_that_holds_the_fact_and_facts_are_short_and_clean(name: str) -> None:
    for row in domain_records(name, "train"):
        assert re.fullmatch(r"[A-Z].*\w[\"')]?\.", row["answer"]), row["answer"]
        assert row["answers"][0] in row["answer"] or row["answers"][0] in row["answer"].lower()
        assert len(set(row["answers"])) == len(row["answers"])
        for answer in row["answers"]:
            assert answer == answer.strip(" .,;:\"'()")
            assert re.search(r"\s{2,}|[<>\[\]{}&]|\n", answer) is None
            assert len(answer.split()) <= 12


@every_domain
def test_a_question_is_one_plain_sentence_without_its_answer_and_asked_once_in_both_splits(name: str) -> None:
    rows = list(chain(*both(name)))
    assert len({row["prompt"].lower() for row in rows}) == len(rows)
    for row in rows:
        assert re.fullmatch(r"[A-Z].*[?.]", row["prompt"])
        assert not re.search(r"\{|  |None", row["prompt"])
        assert not any(contains(row["prompt"], answer) for answer in row["answers"]), row


@every_domain
def test_labels_of_the_same_kind_are_told_apart(name: str) -> None:
    """A right answer for one label must not be found in another label's gold answer."""
    labels = {"family", "continent", "language"}
    answers = {row["answers"][0]: row["answers"] for row in domain_records(name, "train") if row["kind"] in labels}
    for gold, right in answers.items():
        others = [other for other in answers if other != gold]
        assert not any(contains(other, answer) for other in others for answer in right), gold


@pytest.mark.parametrize(
    ("name", "subject", "kind", "answer"),
    [
        ("chemistry", "gold", "symbol", "Au"),
        ("chemistry", "helium", "meaning", "sun"),
        ("chemistry", "einsteinium", "eponym", "Albert Einstein"),
        ("chemistry", "uranium", "eponym", "Uranus"),
        ("chemistry", "palladium", "eponym", "Pallas"),
        ("chemistry", "radium", "discoverer", "Pierre and Marie Curie"),
        ("chemistry", "oxygen", "discoverer", "Joseph Priestley and Carl Wilhelm Scheele"),
        ("chemistry", "tungsten", "country", "Spain"),
        ("chemistry", "neon", "family", "noble gases"),
        ("chemistry", "americium", "use", "americium"),
        ("geography", "Bhutan", "capital", "Thimphu"),
        ("geography", "the Netherlands", "language", "Dutch"),
        ("geography", "Iran", "currency", "rial"),
        ("geography", "Chad", "continent", "Africa"),
    ],
)
def test_well_known_facts_are_right(name: str, subject: str, kind: str, answer: str) -> None:
    found = [
        row["answers"][0] for row in domain_records(name, "test") if row["kind"] == kind and subject in row.values()
    ]
    assert found == [answer, answer]


def test_any_of_several_discoverers_counts_by_surname() -> None:
    (row, _) = [
        r for r in domain_records("chemistry", "test") if (r["kind"], r["element"]) == ("discoverer", "technetium")
    ]
    assert {"Perrier", "Segrè"} <= set(row["answers"])


def test_chemistry_takes_symbols_and_families_from_the_packaged_data_base() -> None:
    package = Path(importlib.util.find_spec("mendeleev").origin).parent
    connection = sqlite3.connect(f"file:{package / 'elements.db'}?mode=ro", uri=True)
    query = "SELECT lower(e.name), e.symbol, s.name FROM elements e JOIN series s ON s.id = e.series_id"
    known = {name: (symbol, series) for name, symbol, series in connection.execute(query)}
    connection.close()
    rows = domain_records("chemistry", "train")
    assert {row["element"] for row in rows} <= set(known)
    assert all(row["answers"][0] == known[row["element"]][0] for row in rows if row["kind"] == "symbol")
    assert all(row["answers"][0] == known[row["element"]][1].lower() for row in rows if row["kind"] == "family")


def test_a_missing_package_is_named_with_the_command_that_installs_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RAFT_RAY_CACHE", "/no/cache")
    monkeypatch.setattr(importlib.util, "find_spec", lambda wanted: None)
    for name, package in (("chemistry", "mendeleev"), ("geography", "countryinfo")):
        with pytest.raises(DataError, match=rf"domain:{name}: the package {package} is missing; pip .*{package}"):
            domain_records(name, "train")


def test_an_unknown_domain_is_answered_with_the_nearest_name() -> None:
    for wrong, near in (("chemisty", "chemistry"), ("geo", "geography")):
        with pytest.raises(DataError, match=rf"data\.test=domain:{wrong}: .*did you mean domain:{near}\?"):
            domain_records(wrong, "test")


def test_training_wordings_take_turns_within_a_kind_and_testing_asks_in_both() -> None:
    facts = [Fact("k", "one", "1"), Fact("k", "two", "2"), Fact("k", "three", "3", ("iii",))]
    wordings = {"k": Wording(("a {n}", "b {n}"), ("s {n}", "t {n}"), "{n} is {answer}.")}
    assert [row["prompt"] for row in fact_records(facts, wordings, "train", about="n")] == ["a one", "b two", "a three"]
    tests = fact_records(facts, wordings, "test", about="n")
    assert [row["prompt"] for row in tests] == ["s one", "t one", "s two", "t two", "s three", "t three"]
    assert tests[5] == {
        "prompt": "t three",
        "answer": "Three is 3.",
        "answers": ["3", "iii"],
        "kind": "k",
        "n": "three",
    }


def test_a_count_takes_the_same_facts_in_both_splits_spread_over_the_domain() -> None:
    train, test = (domain_records("chemistry:50", split) for split in ("train", "test"))
    assert (len(train), len(test)) == (50, 100)
    assert [row["answer"] for row in train for _ in range(2)] == [row["answer"] for row in test]
    assert len({row["kind"] for row in train}) == len({row["kind"] for row in domain_records("chemistry", "train")})


def test_a_count_that_the_domain_does_not_have_is_refused() -> None:
    for count in ("0", "100000", "ten", "-1"):
        with pytest.raises(DataError, match=rf"domain:chemistry:{count}: name a number of facts from 1 to \d+"):
            domain_records(f"chemistry:{count}", "train")
