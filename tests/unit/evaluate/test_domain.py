"""Domain accuracy: what counts as containing an answer. Every case is a worked example."""

import pytest

from raft_ray.config import DomainMetric
from raft_ray.errors import DataError
from raft_ray.evaluate.domain import contains, domain_scores, exact


@pytest.mark.parametrize(
    ("response", "answer", "right"),
    [
        ("It was discovered by Marie Curie in 1898.", "marie curie", True),
        ("**Marie**\nCurie!", "Marie Curie", True),
        ("Bohr's model", "Bohr", True),
        ("Deficiency of vitamin A causes it", "vitamin A", True),
        ("it is C++ -> fast", "->", True),
        ("The pH is 7, roughly", "7", True),
        ("It is 1.7kg.", "1.7", True),
        ("It melts at −38.8 °C", "-38.8", True),
        ("It melts at -38.8 °C", "38.8", False),
        # Answers of one and two letters are symbols.
        ("The symbol is Au.", "Au", True),
        ("When it cooled, he wrote it down.", "He", False),
        ("He discovered it in 1895.", "He", False),
        ("In the periodic table it is next to tin.", "In", False),
        ("I'm sure it is iodine", "I", False),
        ("Its symbol is I.", "I", True),
        ("The answer is B)", "B", True),
        ("A dog is an animal.", "B", False),
        # Without a capital they are words and letters as others are.
        ("Ja, das stimmt.", "ja", True),
        ("Да.", "да", True),
        ("The answer is B)", "b", True),
        ("The answer is A.", "a", True),
        # Yes and no exclude each other.
        ("Yes, it does.", "yes", True),
        ("Yes, there is no doubt.", "no", False),
        ("The answer is no.", "No", True),
        ("No, although some say yes.", "yes", False),
        *(("There is no doubt: yes.", answer, answer == "yes") for answer in ("yes", "no")),
        *(("True or false? False.", answer, answer == "false") for answer in ("true", "false")),
        ("Answer yes/no.", "yes", False),
        ("Perhaps.", "no", False),
        ("It is not known", "no", False),
        ("True.", "true", True),
        ("False, and not true.", "true", False),
        ("Nein, das ist ja falsch.", "Ja", False),
        ("Да, там нет воды.", "Нет", False),
        ("Oui, c'est non toxique.", "Non", False),
        ("Não, o ouro não enferruja.", "Não", True),
        ("La respuesta es sí.", "SÍ", True),
        ("Sì, non c'è dubbio: no.", "No", False),
        ("Its symbol is Si.", "Si", True),
        # Punctuation is an answer only where it stands by itself.
        ("?", "?", True),
        ("It is `?`.", "?", True),
        ("What is it?", "?", False),
        ("Paris.", ".", False),
        ("...", ".", False),
        ('The mark is "...".', "...", True),
        ("not spam", "spam", False),
        *((f"This {said}.", "spam", False) for said in ("is **not** spam", "is not **spam**", 'is not "spam"')),
        *((f"This {said}.", "metal", False) for said in ("isn't metal", "isn’t a *metal*", "is not **a metal**")),
        ("This isn't spam.", "not spam", True),
        ("It is **spam**, isn't it?", "spam", True),
        ("The song is Isn't She Lovely.", "Isn't She Lovely", True),
        ("This is not spam.", "not spam", True),
        ("not_entailment", "entailment", False),
        ("That is not true.", "True", False),
        ("It is a non\u2011metal.", "metal", False),
        ("It is a non metal.", "non-metal", True),
        *((f"It is not {number}, it is 7.", number, False) for number in ("5", "-5", "$5", "0.5", "5,000", "1/2")),
        ("It is not 5, it is 7.", "7", True),
        *((f"It is not {number}.", "5", False) for number in ("7.5", "1e-5", "3-5", "2 x 5", "twenty-five")),
        ("It is not 2 1/2.", "1/2", False),
        ("No problem was found.", "no", False),
        ("Why not Paris?", "Paris", True),
        ("42. Because:\n1. six times seven", "42", True),
        ("At one point two were left.", "2", True),
        ("Not only Paris.", "Paris", True),
        ("1. Add them.\n2. Halve it.\nThe answer is 7.", "2", False),
        ("Step 1: add.\nStep 2: halve.\nThat is 2.", "2", True),
        ("2. That is all.", "2", True),
        ('"In" is its symbol', "In", True),
    ],
)
def test_an_answer_is_found_whole_whatever_stands_around_it(response: str, answer: str, right: bool) -> None:
    """Other spellings are `tests/unit/data/test_normalise.py`'s."""
    assert contains(response, [answer]) is right


def test_any_of_several_answers_counts_and_a_blank_one_is_an_error_and_not_always_right() -> None:
    assert contains("Discovered by Priestley", ["Carl Scheele", "Priestley"])
    assert not contains("Discovered by Lavoisier", ["Carl Scheele", "Priestley"])
    for measure in (contains, exact):
        with pytest.raises(DataError, match="blank"):
            measure("anything", [" "])


@pytest.mark.parametrize(
    ("response", "answers", "right"),
    [
        ("Paris", ["Paris"], True),
        ("  the paris. ", ["Paris"], True),
        ("It is Paris.", ["Paris"], False),
        ("Paris", ["Rome", "Paris"], True),
        ("1,000", ["1000"], True),
        ("1000 m", ["1000"], False),
        ("Au", ["Au"], True),
        ("au", ["Au"], False),
        ("Au!", ["Au"], True),
        ("Yes.", ["yes"], True),
        ("No, yes", ["yes"], False),
        ("", ["Paris"], False),
        ("A", ["the"], False),
    ],
)
def test_exact_is_the_answer_and_nothing_else(response: str, answers: list[str], right: bool) -> None:
    assert exact(response, answers) is right


@pytest.mark.parametrize(
    ("metric", "taken", "chosen"),
    [
        ("auto", ("contains", "exact"), "contains"),
        ("auto", ("contains", "exact", "choice", "letter"), "choice"),
        ("contains", ("contains", "choice"), "contains"),
        ("exact", ("contains", "exact"), "exact"),
        ("letter", ("contains", "choice", "letter"), "letter"),
        ("judged", ("contains", "judged"), "judged"),
        ("auto", ("contains", "exact", "judged"), "contains"),
    ],
)
def test_every_measure_is_kept_and_one_counts(metric: str, taken: tuple[str, ...], chosen: str) -> None:
    grades = {name: [True] * place + [False] * (4 - place) for place, name in enumerate(taken)}
    result = domain_scores(grades, DomainMetric(metric))
    assert (result["metric"], result["n"]) == (chosen, 4)
    assert result["accuracy"] == taken.index(chosen) / 4
    assert result["correct"] == grades[chosen]
    assert {name: one["correct"] for name, one in result["metrics"].items()} == grades


def test_measures_over_other_questions_are_not_joined() -> None:
    with pytest.raises(ValueError, match="1, 2"):
        domain_scores({"contains": [True], "choice": [True, False]}, DomainMetric.auto)
    with pytest.raises(ValueError, match="0"):
        domain_scores({"contains": []}, DomainMetric.auto)
