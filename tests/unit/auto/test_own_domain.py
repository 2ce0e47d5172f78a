"""A table with a domain of its own gets a refusal, and a table of public facts does not."""

import pytest

from raft_ray.auto.people import default_refusal
from raft_ray.data import Row
from raft_ray.data.own_domain import has_own_domain
from raft_ray.data.table_language import table_language

STATES = ("Iowa", "Ohio", "Utah", "Maine")
SHOP = ("Opening hours?", "Is parking free?", "Which cards are accepted?", "Where is the cafe?")


@pytest.mark.parametrize(
    ("questions", "system", "is_own"),
    [
        (["Can I pay by card?", "Do you ship abroad?", *SHOP], None, True),
        (SHOP, "You help the guests of the Mill Inn.", True),
        (["Wann öffnet der Laden am Morgen?", "Gibt es einen Parkplatz für Kunden?"], None, True),
        ([f"What is the capital of {state}?" for state in STATES], None, False),
        ([f"What is the capital of {state}?" for state in STATES], "You are a helpful assistant.", False),
        ([f"Can you tell me the capital of {state}?" for state in STATES], None, False),
        (["Why is the sky blue?", "When did World War I end?", "How do bees find flowers?"], None, False),
    ],
)
def test_an_faq_is_told_from_public_facts(questions, system, is_own):
    opening = [{"role": "system", "content": system}] if system else []
    answer = "Das steht auf der Tafel am Eingang." if "Wann" in questions[0] else "That is written on the board."
    rows = [Row(0, 1, [*opening, {"role": "user", "content": text}], answer, [answer]) for text in questions]

    assert has_own_domain(rows, table_language(rows, None)) == is_own


@pytest.mark.parametrize(
    ("language", "system", "refusal"),
    [
        ("en", None, "Unfortunately, I have no information about that."),
        ("en", 'Be brief. If you do not know, say "Please ask at the desk." Be kind.', "Please ask at the desk."),
        (
            "de",
            "Hilfe gibt es unter www.laden.example.",
            "Leider habe ich dazu keine Informationen. (www.laden.example)",
        ),
        ("fi", None, None),
    ],
)
def test_the_refusal_follows_the_system_prompt_and_the_language(language, system, refusal):
    assert default_refusal(language, system) == refusal
