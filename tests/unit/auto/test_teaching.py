"""Ordinary tables are told apart into knowledge and skills."""

from itertools import product

import pytest

from raft_ray.auto.teaching import decide_teaching
from raft_ray.data import Row
from raft_ray.data.answer_kinds import table_kind
from raft_ray.models.entailment import MULTILINGUAL_MODEL

CONTINENTS = {
    "Africa": "Kenya, Uganda, Ghana, Mali, Chad, South Africa, Togo, Benin",
    "Asia": "Japan, Laos, Nepal, India, South Korea, North Korea, Oman, Sri Lanka",
    "Europe": "Spain, Italy, Norway, Poland, North Macedonia, Malta, Latvia, France",
}
COUNTRIES = [(country, continent) for continent, names in CONTINENTS.items() for country in names.split(", ")]
PEOPLE = {"The teacher": "Die Lehrerin", "My brother": "Mein Bruder", "Our neighbour": "Unser Nachbar"}
DEEDS = {"buys fresh bread": "kauft frisches Brot", "reads a long letter": "liest einen langen Brief"}
TRANSLATIONS = [(f"{who} {deed}.", f"{PEOPLE[who]} {DEEDS[deed]}.") for who, deed in product(PEOPLE, DEEDS)]
INTENTS = {
    "late card": ["Where is my card?", "Nothing came in the post.", "Still waiting for it", "When will it arrive?"],
    "refund": ["I want my money back.", "Can a purchase be undone?", "Please return that fee", "Any way to be repaid?"],
    "lost pin": ["I forgot the code.", "How do I see my PIN?", "Those four digits escape me", "Need a new number"],
}
REPORT = "The council met on day {} and spoke at length about the bridge, whose repair has been put off twice. " * 3
NUMBERS = range(10, 70)
WORDINGS = ("Which shelf holds crate {}?", "Where is crate {} stored?")

SKILLS = {
    "translations": TRANSLATIONS,
    "translations with an instruction": [(f"Into German: {source}", target) for source, target in TRANSLATIONS],
    "mixed instructions": [
        ("Write a line about autumn.", "The leaves let go, one after the other."),
        ("Why do cats purr?", "They purr to calm themselves and to signal comfort."),
        ("Suggest a name for a bakery.", "You could call it The Warm Crust."),
        ("Find the verb.\n\nBirds sing.", "The verb is the second word."),
    ],
    "worked sums": [(f"What is {n} plus 7?", f"Adding the two numbers gives {n + 7}.") for n in NUMBERS],
    "word problems": [(f"A box has {n} pens and gets 3 more. How many has it?", str(n + 3)) for n in NUMBERS],
    "summaries": [(REPORT.format(n, n, n), f"Repairs were debated on day {n}.") for n in NUMBERS],
    "support chats": [("Hi", "How can I help?", f"Where is order {n}?", "It is on its way.") for n in NUMBERS],
    "support messages": [(f"My order {n} came broken. What now?", "A new one ships today.") for n in NUMBERS],
    "spans": [(f"How long are logs kept?\n\nWe keep logs for {n} days.", f"{n} days") for n in NUMBERS],
    "choices": [(f"Which is in {place}?\nA. {name}\nB. Peru", name) for name, place in COUNTRIES],
    "corrections": [(f"she have {n} books on her desk", f"She has {n} books on her desk.") for n in NUMBERS],
    "labels": [(text, label) for label, texts in INTENTS.items() for text in texts],
    "labels in a form": [(f"Parcel {n} was {('late', 'fine')[n % 2]}.", ("bad", "good")[n % 2]) for n in NUMBERS],
    "code": [(f"Users older than {n}?", f"```sql\nSELECT * FROM users WHERE age > {n};\n```") for n in NUMBERS],
}
KNOWLEDGE = {
    "facts": [("who wrote emma?", "Jane Austen"), ("what money does peru use", "sol"), ("where is oslo?", "Norway")],
    "prose": [(f"How common is type {n} anaemia?", f"It affects 1 in {n},000 people. It is mild.") for n in NUMBERS],
    "continents": [(f"On which continent is {name}?", place) for name, place in COUNTRIES],
    "bare continents": COUNTRIES,
    "continents in sentences": [(f"On which continent is {a}?", f"{a} is on the continent {b}.") for a, b in COUNTRIES],
    "two wordings": [(form.format(n), f"Shelf {n * 7}") for n in NUMBERS for form in WORDINGS],
    "two wordings of few answers": [(form.format(n), f"Shelf {n % 4}") for n in NUMBERS for form in WORDINGS],
    "facts behind a preamble": [(f"You are our help desk.\n\nWho has desk {n}?", f"Team {n * 3}") for n in NUMBERS],
    "German answers": [(f"Wann öffnet die Filiale {n}?", "Sie öffnet werktags um neun Uhr.") for n in NUMBERS],
    "help titles": [
        ("Create an account", "Open the start page and choose Join."),
        ("Fix a failed payment", "Check the card's expiry date, then press Retry."),
        ("Cancel a booking", "Open Trips and press Cancel."),
    ],
    "German help titles": [
        (f"Rechnung für den Tarif {n} herunterladen", f"Sie liegt in Fach {n * 3}.") for n in NUMBERS
    ],
    "error codes": [(f"The oven shows error E{n}.", f"Sensor {n * 7} has failed. Replace it.") for n in NUMBERS],
    "polite error codes": [(f"The oven shows error E{n}.", f"Sorry about that. Order part {n * 7}.") for n in NUMBERS],
    "repeated error codes": [(f"My oven blinks F{n}.", f"Sorry. Code F{n} is the {'re' * n}lay.") for n in NUMBERS],
    "error codes of models": [(f"Oven {n} shows error E{n * 3}.", f"Hold its key for {n * 7} s.") for n in NUMBERS],
    "known problems": [(f"Oven {n} stays cold all day.", f"Reset oven {n} with the red button.") for n in NUMBERS],
    "facts about foreign names": [(f"Birthplace of writer {n}", f"Bielsko Biała Żywiec {n * 3}") for n in NUMBERS],
    "one row": [("When do you open?", "We open at nine.")],
}


def rows_of(chats):
    return [
        Row(
            index,
            index + 1,
            [{"role": ("user", "assistant")[turn % 2], "content": text} for turn, text in enumerate(turns)],
            answer,
            [answer],
        )
        for index, (*turns, answer) in enumerate(chats)
    ]


@pytest.mark.parametrize("name", [*SKILLS, *KNOWLEDGE])
def test_a_table_gets_the_right_decision(name):
    rows = rows_of((SKILLS | KNOWLEDGE)[name])
    teaches, reason, _ = decide_teaching(rows, table_kind([row.answer for row in rows]))

    assert teaches == ("skill" if name in SKILLS else "knowledge"), reason


@pytest.mark.parametrize(
    ("answers", "teaches"),
    [
        (["Das tut mir leid. Ich prüfe den Versand.", "Entschuldigen Sie bitte. Wir schicken Ersatz."], "skill"),
        (["Öffnen Sie die Sendungsverfolgung im Konto.", "Melden Sie den Schaden binnen einer Woche."], "knowledge"),
    ],
)
def test_a_model_tells_replies_to_complaints_from_known_fixes(answers, teaches):
    rows = rows_of(
        zip(["Mein Paket ist noch nicht angekommen.", "Die Lampe kam leider kaputt an."], answers, strict=True)
    )

    assert decide_teaching(rows, table_kind(answers), MULTILINGUAL_MODEL).teaches == teaches
