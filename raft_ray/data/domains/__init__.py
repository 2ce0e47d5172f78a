"""Built-in domains: question and answer rows of facts in small Python packages and in YAML files here.

`data.train=domain:chemistry` takes a domain's training questions, `data.test=domain:chemistry` the same facts asked
twice in other words. `domain:chemistry:200` takes 200 of the facts, spread evenly, the same ones in both. Each fact is
asked once for training, in one of two wordings, and twice for testing, in two more that no training question uses.

A new domain is a function that yields its `Fact`s, a line in `DOMAINS`, and a YAML file with `about` (the field of the
subject), `wordings`, and whatever else the function takes. Packages are not imported; their files are read.
"""

import difflib
import importlib.util
import json
import sqlite3
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from typing import Any, Literal, NamedTuple

import yaml

from raft_ray.errors import DataError
from raft_ray.system.data_wheels import data_package

Split = Literal["train", "test"]
QUESTIONS: dict[Split, int] = {"train": 1, "test": 2}
"""The number of questions per fact in each split."""


class Wording(NamedTuple):
    """Question and answer templates for one kind of fact, with format fields for the subject and the answer."""

    train: list[str]
    """Training question templates, used in rotation."""
    test: list[str]
    """Test question templates. Both are used for each fact."""
    answer: str
    """The answer as a person would write it; the fact goes to `{answer}`."""


@dataclass(frozen=True)
class Fact:
    """One fact of a built-in data set, such as a country's capital, from which questions are generated.

    Its training and test questions are worded differently.
    """

    kind: str
    subject: str
    """What the question is about, as it stands in a sentence."""
    answer: str
    others: Sequence[str] = ()
    """Further answers that count as right."""
    words: dict[str, str] = field(default_factory=dict)
    """Values for the templates' format fields other than the subject."""


def domain_records(name: str, split: Split) -> list[dict[str, Any]]:
    """Returns the question-answer dicts of a built-in data set, such as `chemistry`, in a fixed order.

    Each has `prompt`, `answer`, the accepted short `answers`, the `kind` of fact and the question's subject.

    Args:
        name: a key of `DOMAINS`, or `NAME:COUNT` to take only COUNT facts.

    Raises:
        DataError: if the name is unknown (the closest one is suggested), the count is out of range, or a required
            package is missing.
    """
    name, _, count = name.partition(":")
    if name not in DOMAINS:
        near = difflib.get_close_matches(name, DOMAINS, n=1, cutoff=0)
        raise DataError(f"data.{split}=domain:{name}: no such domain; did you mean domain:{near[0]}?")
    tables = _tables(name)
    rows = fact_records(DOMAINS[name](tables), tables["wordings"], split, about=tables["about"])
    if not count:
        return rows
    asked = QUESTIONS[split]
    facts = len(rows) // asked
    if not count.isdecimal() or not 1 <= int(count) <= facts:
        raise DataError(f"data.{split}=domain:{name}:{count}: name a number of facts from 1 to {facts}")
    chosen = [i * facts // int(count) for i in range(int(count))]
    return [row for fact in chosen for row in rows[fact * asked : (fact + 1) * asked]]


@cache
def _tables(name: str) -> dict[str, Any]:
    """Loads the YAML file that defines the built-in data set `name`, such as `chemistry`.

    In the result, `wordings` maps each kind of fact to its question and answer templates.
    """
    found = yaml.safe_load(Path(__file__).with_name(f"{name}.yaml").read_text(encoding="utf-8"))
    return {**found, "wordings": {kind: Wording(**wording) for kind, wording in found["wordings"].items()}}


def fact_records(
    facts: Iterable[Fact], wordings: Mapping[str, Wording], split: Split, *, about: str
) -> list[dict[str, Any]]:
    """Builds the question-and-answer records of a built-in data set by filling `facts` into the templates `wordings`.

    Fact i is in row i of the training split, and in rows 2i and 2i+1 of the test split.

    Args:
        about: the name of the subject's field, both in the templates and in the records.

    Returns:
        Records with `prompt`, `answer` (a sentence or two), `answers` (short texts, one of which a correct response
            must contain), `kind`, and the subject.
    """
    asked: Counter[str] = Counter()
    rows = []
    for fact in facts:
        wording = wordings[fact.kind]
        questions = wording.test if split == "test" else (wording.train[asked[fact.kind] % len(wording.train)],)
        asked[fact.kind] += 1
        fields = {about: fact.subject, **fact.words}
        answer = wording.answer.format(answer=fact.answer, **fields)
        rows += [
            {
                "prompt": question.format(**fields),
                "answer": answer[:1].upper() + answer[1:],
                "answers": list(dict.fromkeys([fact.answer, *fact.others])),
                "kind": fact.kind,
                about: fact.subject,
            }
            for question in questions
        ]
    return rows


def _chemistry(tables: dict[str, Any]) -> Iterator[Fact]:
    """About 400 facts on the chemical elements, by atomic number. Names, symbols and families are those of the SQLite
    file that `mendeleev` ships. Answers are two sentences, as a person writes them who says a little more than was
    asked."""
    path = _package("chemistry", "mendeleev", "--no-deps mendeleev") / "elements.db"
    query = """
        SELECT e.symbol, lower(e.name), e.atomic_number, s.name
        FROM elements AS e JOIN series AS s ON s.id = e.series_id ORDER BY e.atomic_number
    """
    try:
        with closing(sqlite3.connect(f"{path.as_uri()}?mode=ro&immutable=1", uri=True)) as connection:
            elements = connection.execute(query).fetchall()
    except sqlite3.Error as error:
        raise DataError(
            f"domain:chemistry: {path} cannot be read ({error}); pip install --no-deps mendeleev==1.3.0"
        ) from error
    for symbol, name, number, series in elements:
        words = {
            "symbol": symbol,
            "number": str(number),
            "language": tables["languages"].get(symbol, "Greek"),
            "clause": tables["uses"].get(symbol, ""),
        }
        # Only natural elements whose symbol is neither the start of the name nor an English word.
        if number <= 94 and not name.startswith(symbol.lower()) and symbol not in tables["english_words"]:
            yield Fact("symbol", name, symbol, words=words)
        if number <= 103 and series in tables["families"] and symbol not in tables["no_family"]:
            gold, *others = tables["families"][series]
            yield Fact("family", name, gold, others, words)
        for kind in ("meaning", "eponym", "discoverer", "country"):
            if symbol in tables[kind]:
                gold, *others = tables[kind][symbol]
                yield Fact(kind, name, gold, others, words)
        # Asked the other way round, for uses that point to one element.
        if words["clause"]:
            yield Fact("use", name, name, tables["element_variants"].get(name, ()), words)


def _geography(tables: dict[str, Any]) -> Iterator[Fact]:
    """Capitals, currencies, languages and continents of the member states of the United Nations, by country code, from
    the JSON files of `countryinfo`. Only facts that are clear: the tables name what is left out because it is disputed,
    has changed since, or has several right answers."""
    countries = {}
    for path in sorted((_package("geography", "countryinfo", "countryinfo") / "data").glob("*.json")):
        entry = json.loads(path.read_text(encoding="utf-8"))
        countries[entry.get("ISO", {}).get("alpha2")] = entry
    if not countries.keys() >= set(tables["members"]):
        raise DataError("domain:geography: the package countryinfo lacks countries; pip install countryinfo==1.0.1")
    for code in sorted(tables["members"]):
        entry = countries[code]
        name = tables["names"].get(code, entry["name"].removeprefix("The "))
        country = f"the {name}" if name.startswith(tuple(tables["with_article"])) else name
        capital = tables["capitals"].get(code, entry["capital"])
        # Skip capitals that the country's name gives away (Kuwait City).
        if code not in tables["no_capital"] and name.split()[0] not in capital and capital not in name:
            yield Fact("capital", country, capital, tables["capital_variants"].get(code, ()))
        for kind, several in (("currency", "currencies"), ("language", "languages")):
            found = entry[several]
            if len(found) == 1 and found[0] in tables[several] and code not in tables[f"no_{kind}"]:
                others = tables[f"{kind}_variants"].get(found[0], ())
                yield Fact(kind, country, tables[several][found[0]], others)
        continent = entry["region"]
        if continent in tables["continents"] and code not in tables["no_continent"] and continent not in name:
            yield Fact("continent", country, continent)


def _package(domain: str, name: str, install: str) -> Path:
    """Returns the folder of the Python package `name`, which holds the facts of the built-in data set `domain`.

    Raises `DataError`, suggesting `pip install` with the arguments `install`, if it is missing and cannot be fetched.
    """
    if folder := data_package(name):
        return folder
    raise DataError(f"domain:{domain}: the package {name} is missing; pip install {install}")


DOMAINS: dict[str, Callable[[dict[str, Any]], Iterator[Fact]]] = {"chemistry": _chemistry, "geography": _geography}
