"""Key facts, the judges that are rules, and the embedder that is shipped."""

import importlib
from collections.abc import Sequence
from typing import Any

import numpy as np
import pytest
from fake_models import letters

from raft_ray.config import RefineConfig, SimilarityOn
from raft_ray.generation.embed import make_embedder
from raft_ray.matching.key_facts import invented_facts, key_facts, missing_facts
from raft_ray.matching.normalise import Passage
from raft_ray.refine.judges import Case, make_judges

CODE = "def double(x):\n    return x + x"


@pytest.mark.parametrize(
    ("answer", "facts"),
    [
        ("Au", ["Au"]),
        ("Known to the ancients.", ["Known to the ancients"]),
        ("William Ramsay and Morris Travers", ["William Ramsay", "Morris Travers"]),
        ("[Ar] 3d6 4s2", ["[Ar] 3d6 4s2"]),
        ("Gold melts at 1,064 °C, at -38.80 °C mercury does.", ["1,064", "°C", "-38.80"]),
        (
            "It was found by Carl Wilhelm von Scheele in 1774 and named at the University of Vienna.",
            ["Carl Wilhelm von Scheele", "1774", "University of Vienna"],
        ),
        (
            'Call `foo(1)` where the manual says "press any key" and NaCl or H2O is shown.',
            ["foo(1)", "press any key", "NaCl", "H2O"],
        ),
        # Nouns, which German writes with a capital, are no names.
        (
            "Der Stoff wurde von Marie Curie im Jahr 1898 entdeckt. Er löst DNA, wenn Sie Proben der Haut kühlen.",
            ["Marie Curie", "1898", "DNA"],
        ),
        ("a soft silvery metal that is quickly oxidised by air and water", []),
        ("B", ["B"]),
        ("(B) Paris", ["B", "Paris"]),
        ("B. Paris", ["B", "Paris"]),
        ("The correct answer is C.", ["C"]),
        ("Option D: the Bahamas", ["D", "the Bahamas"]),
        (
            "The answer is (A), as the light is bent by the drops of water that are in it.",
            ["A"],
        ),
        ("The answer is A metal that is found in nature and used for coins.", []),
        # Without spaces no name can be told, but numbers and what is short.
        ("中华人民共和国", ["中华人民共和国"]),
        ("氢、氧", ["氢", "氧"]),
        ("ذهب، فضة", ["ذهب", "فضة"]),
        ("水是由氢和氧组成的化合物，在常温下是液体。", []),
        ("한국은 1948년에 정부를 수립했으며 수도는 서울이다.", ["1948"]),
        ("", []),
        ("...", []),
    ],
)
def test_key_facts_are_numbers_names_code_quotations_and_all_of_a_terse_answer(answer: str, facts: list[str]) -> None:
    assert key_facts(answer) == facts


@pytest.mark.parametrize(
    ("answer", "text"),
    [
        ("Alkali metals", "Sodium is an alkali metal."),
        ("He", "The symbol of helium is He."),
        ("A", "The right choice is A."),
        ("A", "A is right."),
        ("A noble gas", "Helium is a noble gas."),
        ("no", "No, it is not safe."),
        ("```c++\r\nint a = 1;\r\n```", "Write `int a = 1;` there."),
        (f"Like this, as ever:\n```python\n{CODE}\n```", "So:\n```\n" + CODE.replace("\n", " \r\n") + "\n```"),
        ("A", "It is (A) that is right."),
        ("(A) Paris", "It is Paris, choice A."),
        ("Pierre and Marie Curie", "Marie Curie and Pierre found it."),
        ("1,538", "It melts at 1538.0 K."),
    ],
)
def test_a_fact_is_kept_whatever_its_spelling(answer: str, text: str) -> None:
    assert missing_facts(answer, text) == []


@pytest.mark.parametrize(
    ("answer", "text", "missing"),
    [
        ("Pierre and Marie Curie", "Pierre did.", ["Marie Curie"]),
        ("Au", "", ["Au"]),
        ("No, it is not safe to take this drug.", "Yes, it is safe to take this drug.", ["No"]),
        ("no", "Yes, there is no risk.", ["no"]),
        ("A", "A metal is what it is.", ["A"]),
        ("(B) Paris", "It is Paris, choice C.", ["B"]),
        ("The answer is C.", "It is option D.", ["C"]),
        ("For the quotient of the two you write `a / b` there.", "Write `a * b` for the quotient.", ["a / b"]),
        ("`items[1:]`", "It is `items[:1]`.", ["`items[1:]`"]),
        (f"Like this, as ever:\n```python\n{CODE}\n```", f"So:\n```\n{CODE.replace('    ', '')}\n```", [CODE]),
        ("-38.8", "It is 38.8 degrees.", ["-38.8"]),
        ("C++", "It is written in C.", ["C++"]),
        ("He", "It was he who found it.", ["He"]),
    ],
)
def test_a_lost_fact_is_named(answer: str, text: str, missing: list[str]) -> None:
    assert missing_facts(answer, text) == missing


def test_a_text_is_joined_once_however_many_facts_are_looked_for(monkeypatch: pytest.MonkeyPatch) -> None:
    made: list[int] = []

    class Counted(Passage):
        def __init__(self, words: Sequence[str]) -> None:
            made.append(len(words))
            super().__init__(words)

    # By its path the package has a function of that name.
    monkeypatch.setattr(importlib.import_module("raft_ray.matching.key_facts"), "Passage", Counted)
    answer = "The symbols are He and `No`. " + " ".join(f"It was in {1000 + number} 404 500." for number in range(300))
    assert missing_facts(answer, answer.replace("1299", "1298")) == ["1299"]
    # As it is written, for symbols, and as it is compared.
    assert len(made) == 2


def test_numbers_and_names_that_were_not_given_are_inventions() -> None:
    known = "Who discovered neodymium? Carl Auer von Welsbach"
    assert invented_facts(known, "Neodymium was discovered by Carl Auer von Welsbach in 1942, a German.") == [
        "1942",
        "German",
    ]
    assert invented_facts(known, "It was Carl Auer von Welsbach who discovered neodymium.") == []


@pytest.mark.parametrize(
    ("answer", "text", "facts"),
    [
        ("signed on 2024-03-05", "signed on March 5, 2024", []),
        ("signed on March 5, 2024", "signed on 2024-03-05", []),
        ("open from 14:30 on", "open from 2:30 PM on", []),
        ("open from 2:30 PM on", "open from 14:30 on", []),
        ("in the 3rd of them", "in the third of them", []),
        ("down by 5% a year", "down by five percent a year", []),
        ("signed on 2024-03-05", "signed on 2024-05-03", ["2024-03-05"]),
        ("open from 10:30 on", "open from 10:30 pm on", ["10:30 pm"]),
        ("home to 5 people", "home to forty-five people", ["5", "45"]),
        ("done by 2/3 of us", "done by two thirds of us", []),
        ("done by 12 May", "done by the 12th of May", []),
        ("a load of 5–10 kg", "a load between 5 and 10 kilograms", []),
        ("at the age of 30", "at the age of 30 years", []),
        ("a load of 5 kg", "a load of 5 g", ["5 kg"]),
        ("a load of 5 mM", "a load of 5 mm", ["mM"]),
        ("done in two hours", "done in three hours", ["2 hours", "3 hours"]),
        ("going at 9 km/h", "going at 9 km/s", ["9 km/h"]),
        ("mixed 1:3 with water", "mixed 3:1 with water", ["1:3"]),
        ("mixed 1:3 with water", "mixed 1 to 3 with water", []),
        ("at 1.500 € a day", "at 1500 Euro a day", []),
        ("at R$ 1.500 a day", "at R$ 1500 a day", []),
        ("free for six visits", "free for five visits", ["six", "five"]),
        ("free for six visits", "free for 6 visits", []),
        ("what the two of them do", "what both of them do", []),
    ],
)
def test_dates_times_and_units_may_be_written_in_another_way(answer: str, text: str, facts: list[str]) -> None:
    known, said = (f"This is what is said of it there: it was {part}, as we know." for part in (answer, text))
    assert missing_facts(known, said) + invented_facts(known, said) == facts


def test_the_numbers_of_a_list_are_neither_facts_nor_inventions() -> None:
    prose = "Wash it in cold water with a mild soap. Dry it in the shade at 20 degrees. Iron it while it is damp."
    items = (
        "1. Wash it in cold water with a mild soap\n2. Dry it in the shade at 20 degrees\n3. Iron it while it is damp"
    )
    for listed in (items, items.replace(".", ")"), items.replace("1.", "**1.**").replace("2.", "**2.**")):
        assert key_facts(listed) == key_facts(prose)
        assert invented_facts(prose, listed) == []
    # One alone may be a date.
    assert key_facts("12. Mai 1868 war der Tag, an dem es sich zutrug.") == ["12", "1868"]


def judged(cases: Sequence[Case], **changes: Any) -> dict[str, list[float | None]]:
    """The scores by judge."""
    judges = make_judges(RefineConfig(**changes), letters, "", lambda name: pytest.fail(f"{name} is no model"))
    return {name: judge(cases) for name, judge in judges.items()}


def test_judges_score_by_meaning_facts_and_identity() -> None:
    cases = [Case("Who?", "Pierre and Marie Curie", text) for text in ("Pierre and Marie Curie.", "Pierre", "zzz")]
    scores = judged(cases, judges=["embedding", "key_facts", "exact"])
    assert list(scores) == ["embedding", "key_facts", "exact"]
    embedding = scores["embedding"]
    assert embedding[0] == pytest.approx(1.0)
    assert embedding[0] > embedding[1] > embedding[2] == 0.0
    assert scores["key_facts"] == [1.0, 0.5, 0.0]
    assert scores["exact"] == [1.0, 0.0, 0.0]


def test_no_judge_by_rules_scores_outside_0_and_1() -> None:
    """A terse answer is one key fact, of which several amounts can be changed."""
    texts = ["每天3次每次5毫克", "每天4次每次6毫克", "3 kg, 5 m", "4 kg, 6 m", "Pierre and Marie Curie", "zzz"]
    cases = [Case("?", gold, text, right) for gold in texts for text in texts for right in ((), (gold,))]
    for name, scores in judged(cases, judges=["embedding", "key_facts", "exact"]).items():
        assert all(0 <= score <= 1 for score in scores), name


def test_a_gold_answer_without_key_facts_loses_none_and_of_short_answers_one_is_enough() -> None:
    gold, right = "Radium was discovered by Pierre and Marie Curie.", ("Pierre and Marie Curie", "Curie")
    cases = [
        Case("Why?", "because the light is bent by the drops of water in it", "x"),
        Case("Who?", gold, "Marie Curie found radium.", right),
        Case("Who?", gold, "Radium was discovered in France.", right),
    ]
    assert judged(cases, judges=["key_facts"])["key_facts"] == [1.0, 1.0, 0.0]


def test_the_embedding_judge_reads_the_question_too_where_configured() -> None:
    for on, score in ((SimilarityOn.answer, 0.0), (SimilarityOn.question_answer, 0.75)):
        scores = judged([Case("bcd", "a", "x")], judges=["embedding"], similarity_on=on)
        assert scores == {"embedding": [pytest.approx(score)]}


def test_the_shipped_embedder_knows_like_from_unlike() -> None:
    vectors = make_embedder("wordllama")(["a cat sat on the mat", "a kitten was sitting on a rug", "tax law", ""])
    assert vectors.dtype == np.float32
    assert vectors.shape == (4, 256)
    cosine = vectors / np.maximum(np.linalg.norm(vectors, axis=1, keepdims=True), 1e-9)
    assert cosine[0] @ cosine[1] > cosine[0] @ cosine[2] + 0.2
    assert not vectors[3].any()
