"""Each kind of table gets the score that suits it, and each score ranks responses as a reader would."""

import pytest

from raft_ray.config import DataConfig
from raft_ray.config.score_names import TextScore
from raft_ray.data import Row, read_table
from raft_ray.evaluate.text_scores import choose_text_score, score_responses

NOTICE = (
    "The ferry to the island leaves the north pier every morning, and returns before dusk. Bicycles travel free of "
    "charge on the lower deck. In winter the crossing is often cancelled because of storms, and passengers then get "
    "their money back at the harbour office."
)
STEPS = "Switch the pump off. Unscrew the lid and lift the filter out. Rinse it under cold water."
TABLES = {
    "translations": [
        ("The ferry leaves every morning.", "Die Fähre legt jeden Morgen ab."),
        ("Where can I leave my bicycle?", "Wo kann ich mein Fahrrad abstellen?"),
    ],
    "corrections": [
        ("Fix this: she go to the pier every days", "She goes to the pier every day."),
        ("Fix this: we was late for the ferry", "We were late for the ferry."),
    ],
    "foreign": [("Wann fährt die Fähre?", "Die Fähre legt jeden Morgen am nördlichen Steg ab.")],
    "summaries": [(NOTICE, "The island ferry runs daily, but winter storms often stop it.")],
    "spans": [
        (f"{NOTICE}\nWhere do bicycles go?", "on the lower deck"),
        (f"{NOTICE}\nWhen is it back?", "before dusk"),
    ],
    "tags": [("It is late and wet.", "delay, damage"), ("It is torn.", "damage"), ("Still waiting.", "delay")],
    "arrays": [("Name the metals.", '["tin", "zinc", "lead"]')],
    "instructions": [("How do I clean the filter?", STEPS)],
    "statements": [("When does the ferry leave?", "The ferry leaves every morning.")],
    "places": [("Where is the mill?", "Austin, Texas"), ("Where is the yard?", "Salem, Oregon")],
    "labels": [("Win a prize now", "spam"), ("Lunch at noon", "ham")] * 2,
    "choices": [("Which is a metal?\nA. tin\nB. oak", "tin")],
    "sums": [("What do 3 pens at 4 each cost?", "There are 3 pens. Each costs 4. So they cost 3 * 4 = 12.")],
    "code": [("Add three numbers.", "```python\ndef add(a, b, c):\n    return a + b + c\n```")],
    "empty": [],
}


def table(name: str) -> list[Row]:
    return [
        Row(index, index + 1, [{"role": "user", "content": prompt}], answer, [answer])
        for index, (prompt, answer) in enumerate(TABLES[name])
    ]


@pytest.mark.parametrize(
    ("score", "names"),
    [
        (TextScore.chrf, {"translations", "corrections", "foreign"}),
        (TextScore.rouge_l, {"summaries"}),
        (TextScore.token_f1, {"spans"}),
        (TextScore.set_f1, {"tags", "arrays"}),
        (TextScore.entailed, {"instructions"}),
        (None, {"statements", "places", "labels", "choices", "sums", "code", "empty"}),
    ],
)
def test_a_table_gets_the_score_of_its_task(score: TextScore | None, names: set[str]) -> None:
    assert {name for name in TABLES if choose_text_score(table(name)) is score} == names


def test_long_answers_are_scored_without_an_nli_model_too() -> None:
    assert choose_text_score(table("instructions"), can_entail=False) is TextScore.chrf
    with pytest.raises(ValueError, match="entailment_model"):
        score_responses(TextScore.entailed, [STEPS], [[STEPS]], entailment_model=None)


@pytest.mark.parametrize(
    ("score", "reference", "near", "far"),
    [
        (TextScore.chrf, "Die Fähre legt morgens ab.", "Morgens legt die Fähre ab.", "Der Zug ist voll."),
        (TextScore.rouge_l, "Паром отходит каждое утро", "Паром отходит утром", "Поезд полон"),
        (TextScore.rouge_l, "渡轮每天早上出发", "渡轮早上出发", "火车很挤"),
        (TextScore.token_f1, "on the lower deck", "lower deck", NOTICE),
        (TextScore.set_f1, "tin, zinc, lead", "- lead\n- tin", "tin, oak, wool"),
    ],
)
def test_a_nearer_response_scores_higher(score: TextScore, reference: str, near: str, far: str) -> None:
    scores = score_responses(score, [reference, near, far, ""], [["42", reference]] * 4)
    assert 1.0 == scores[0] > scores[1] > scores[2] >= scores[3] == 0.0


@pytest.mark.parametrize("can_entail", [True, False])
def test_sentences_whose_bare_fact_is_accepted_keep_accuracy(can_entail):
    rows = list(read_table("domain:chemistry:16", DataConfig(), split="test"))
    assert choose_text_score(rows, can_entail=can_entail) is None
