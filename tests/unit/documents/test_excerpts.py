"""An answer has a document's own words with all that they depend on. What only a guess would give is named."""

import pytest
from document_files import taught

pytestmark = pytest.mark.usefixtures("workspace")

NESTED = "- Oars\n- Not included:\n  - Lunch\n  - A cox."
CODE = "def fee(age):\n    if age < 9:\n        return 1\n    return 2"
WHOLE = {
    "nested list": (
        f"Row. The fee covers:\n\n{NESTED}\n\nRest.",
        ["Row.", f"Club\nThe fee covers:\n{NESTED}", "Rest."],
    ),
    "headings": ("## Banned\n\n### Pets\n\n- Dogs", ["Banned > Pets\n- Dogs"]),
    "lead-in without a colon": ("Never do this.\n\n1. Dive.\n2. Run.", ["Club\nNever do this.\n1. Dive.\n2. Run."]),
    "two kinds of bullets": ("Banned:\n\n- Dogs\n\n* Fires", ["Club\nBanned:\n- Dogs\n- Fires"]),
    "no bullets": ("**Banned**\n\nDogs\n\nFires\n\nRow. Rest.", ["Club\nBanned\nDogs\nFires", "Row.", "Rest."]),
    "sentences below a colon": ("Do not:\n\nDive.\n\nRun.", ["Club\nDo not:\nDive.\nRun."]),
    "typed bullets": ("## Never\n\n• Dive.\n\n• Run.", ["Never\n• Dive.\n• Run."]),
    "no words": ("Row.\n\n=== ~ ===", ["Row."]),
    "code": (f"It gives the fee.\n\n```\n{CODE}\n```", [f"Club\nIt gives the fee.\n{CODE}"]),
    "definitions": (
        "Dogs\n: Banned\n\nFires\n: Allowed.\n: Ask.",
        ["Club\nDogs: Banned", "Club\nFires: Allowed.\n  Ask."],
    ),
    "shared definition": ("<dl><div><dt>Dogs<dt>Cats<dd>Banned</div></dl>", ["Club\nDogs, Cats: Banned"]),
    "titles": (
        "Le club est présidé par M. Roux et par Mme. Petit. Il rame.",
        ["Le club est présidé par M. Roux et par Mme. Petit.", "Il rame."],
    ),
    "footnote": ("Row. Dogs ride free.[^a]\n\n[^a]: Not in May.", ["Row.", "Dogs ride free. (Not in May.)"]),
}
HEAD = "<tr><th>Boat<th>Fee"
TABLES = {
    "lead-in": (f"<p>Not lent:<table>{HEAD}<tr><td>Gig<td>4</table>", ["Not lent:\nBoat: Gig; Fee: 4"]),
    "caption": (f"<table><caption>Old fees</caption>{HEAD}<tr><td>Gig<td>4</table>", ["Old fees\nBoat: Gig; Fee: 4"]),
    "groups": (
        f"<table>{HEAD}<tr><th colspan=2>Adults<tr><td>Gig<td>4<tr><th colspan=2>Children<tr><td>Gig<td>2</table>",
        ["Adults – Boat: Gig; Fee: 4", "Children – Boat: Gig; Fee: 2"],
    ),
    "inner table": (
        f"<table>{HEAD}<tr><td>Gig<td><table><tr><th>Hour<th>Day<tr><td>6<td>25</table></table>",
        ["Boat: Gig; Fee: (Hour: 6; Day: 25)"],
    ),
    "inner list": (
        f"<table>{HEAD}<tr><td>Gig<td><ul><li>Without<ul><li>oars</ul><li>A cox</ul></table>",
        ["Boat: Gig; Fee: - Without (- oars) - A cox"],
    ),
}
GUESSES = {
    "no header": "<tr><td>Boat<td>May<td>June<tr><td>Gig<td>4<td>5",
    "two columns": "<tr><td>Cox<td>Ada<tr><td>Oars<td>8",
    "all in bold": "<tr><td><b>Cox</b><td><b>Ada</b><tr><td><b>Oars</b><td><b>8</b>",
    "one header for two columns": "<tr><th>Boat<th colspan=2>Fee<tr><td>Kind<td>May<td>June<tr><td>Gig<td>4<td>5",
    "column without a header": "<tr><th>Boat<th>Fee<th><tr><td>Gig<td>4<td>5",
    "second header": f"{HEAD}<tr><td>Gig<td>4<tr><th>Cox<th>Age<tr><td>Ada<td>30",
    "note between rows": f"{HEAD}<tr><td>Gig<td>4<tr><td colspan=2>Not in May<tr><td>Punt<td>2",
    "inner table": f"{HEAD}<tr><td>Gig<td><table><tr><td>Hour<td>Day<tr><td>6<td>25</table>",
    "table in a table": "<tr><td>Gig<td><table><tr><td>Hour<td>6</table><tr><td>Punt<td>Free",
}


@pytest.mark.parametrize("kind", WHOLE)
def test_a_text_stays_with_the_words_that_it_depends_on(kind):
    source, answers = WHOLE[kind]

    assert taught("a.md", f"# Club\n\n{source}") == (answers, [])


@pytest.mark.parametrize("kind", TABLES)
def test_a_row_has_its_marked_headers(kind):
    page, answers = TABLES[kind]

    assert taught("a.html", page) == (answers, [])


@pytest.mark.parametrize("kind", GUESSES)
def test_a_table_whose_headers_would_be_a_guess_is_left_out_with_its_lead_in_and_named(kind):
    page = f"<p>Row.<h2>Fees</h2><p>These are free:<table>{GUESSES[kind]}</table><ul><li>Oars</ul><h2>Shed</h2><p>Rest."
    answers, [notice] = taught("a.html", page)

    assert answers == ["Row.", "Fees\n- Oars", "Rest."]
    assert 'are left out (under "Fees"), such as' in notice


def test_each_part_of_a_long_list_has_its_lead_in_and_its_parents():
    items = [f"  - Boat number {number}" for number in range(400)]
    answers, _ = taught("a.md", "# Club\n\nWe lend:\n\n- Not to guests:\n" + "\n".join(items))

    assert len(answers) > 1
    assert all(answer.startswith("Club\nWe lend:\n- Not to guests:\n") and "…" in answer for answer in answers)
    assert [line for answer in answers for line in answer.split("\n") if "Boat" in line] == items


@pytest.mark.parametrize(
    "source",
    ["Run:\n\n```\n" + "row(1)\n" * 2000 + "```", "- Not in {{ month }}:\n  - Lunch", "Not in {{ month }}:\n\n- Lunch"],
    ids=["long code", "unclear item", "unclear lead-in"],
)
def test_what_cannot_be_taught_whole_is_left_out_and_named(source):
    answers, [notice] = taught("a.md", f"# Club\n\nRow.\n\n{source}")

    assert answers == ["Row."]
    assert 'are left out (under "Club")' in notice
