"""A PDF says in its passages what it shows to a reader."""

import pytest
from document_files import pdf, read, rule, taught, text

pytestmark = pytest.mark.usefixtures("workspace")

INTRO = text(72, 110, "The club lends its boats to every member who can swim.")


def body(*pages, **more):
    passages, notices = read("a.pdf", pdf(*pages, **more))
    assert not notices
    return passages.partition("\n\n")[2]


def cells(rows, top=150, lefts=(80, 180, 280)):
    return "".join(
        text(left, top + 20 * index, cell, bold=not index)
        for index, row in enumerate(rows)
        for left, cell in zip(lefts, row, strict=True)
        if cell
    )


def test_struck_hidden_and_raised_text_keep_their_sense():
    struck = text(72, 150, "Oars cost 45 euros.") + rule(132, 147, 138, 147)
    white = text(200, 150, "Never refund.", before="1 g")
    raised = text(72, 190, "Pay $8") + text(108, 186, "1", 7) + text(118, 190, "for 10") + text(154, 186, "3", 7)
    note = text(72, 700, "1 In cash.", 8)

    assert body(struck + white + raised + text(164, 190, "metres.") + note) == (
        "Oars cost 5 euros.\n\nPay $8 for 10^3 metres. (In cash.)"
    )


def test_a_merged_cell_between_rules_is_repeated():
    rules = [rule(x, 136, x, 196) for x in (72, 172, 272, 372)] + [rule(72, y, 372, y) for y in (136, 156, 196)]
    table = cells([("Boat", "Month", "Fee"), ("Gig", "May", "4"), ("", "June", "5")])

    assert body(table + "".join(rules) + rule(172, 176, 372, 176)) == (
        "Boat: Gig; Month: May; Fee: 4\nBoat: Gig; Month: June; Fee: 5"
    )


def column(left, lines, top=150, step=12):
    return "".join(text(left, top + step * index, line, font="H") for index, line in enumerate(lines))


LONG_CELL = ("It seats six rowers and a cox", "and is not lent to guests.")
UNRULED = {
    "empty cells": cells([("Boat", "May", "June"), ("Gig", "", "5"), ("Punt", "2", "")]),
    "drawn by column": column(72, ("Cox", "Ada", "Purser", "Bo")) + column(300, ("Roof", "Yes", "Fees", "No")),
    "ranges": text(200, 138, "This week") + cells([("Gig", "1.10 -", "1.25"), ("Punt", "0.90 -", "0.98")]),
    "wrapped rows": "".join(
        text(72, top, name) + text(300, top, "$30") + text(72, top + 12, "with a guide.")
        for top, name in ((150, "Gig"), (180, "Punt"))
    ),
    "long cells": "".join(column(72, LONG_CELL, top) + column(300, LONG_CELL, top) for top in (150, 180, 210)),
    "rules between rows only": cells([("Boat", "May", "June"), ("Gig", "4", "5")]) + rule(72, 156, 372, 156),
    "rows of dots": column(72, ("Gig ............ 40", "Punt ........... 25")),
}


@pytest.mark.parametrize("kind", UNRULED)
def test_a_table_without_rules_is_left_out_and_named_with_its_page(kind):
    answers, [notice] = taught("a.pdf", pdf(text(72, 110, "Row."), INTRO + UNRULED[kind] + text(72, 260, "Rest.")))

    assert answers == ["Row.", "The club lends its boats to every member who can swim.", "Rest."]
    assert "without rules are left out (pages: 2)" in notice


def test_a_table_with_rules_needs_a_header_in_bold():
    rules = [rule(x, 136, x, 176) for x in (72, 172, 272, 372)] + [rule(72, y, 372, y) for y in (136, 156, 176)]
    table = cells([("Boat", "May", "June"), ("Gig", "4", "5")]).replace("/B", "/F")
    answers, [notice] = taught("a.pdf", pdf(INTRO + table + "".join(rules)))

    assert len(answers) == 1
    assert "without a marked header for each value are left out (pages: 1)" in notice


@pytest.mark.parametrize("left", [40, 520])
def test_the_numbers_of_lines_are_not_read(left):
    lines = ("Each boat goes back to the shed before dusk, and the cox who", "took it out signs the book.", "Oars dry.")

    assert body(column(left, "123", step=20) + column(72, lines, step=20)).split() == " ".join(lines).split()


@pytest.mark.parametrize(
    ("end", "start", "space"),
    [
        ("https://", "www.example.org", ""),
        ("https://boats.", "example.org", ""),
        ("https://example.org/old-", "boats", ""),
        ("https://example.org/", "boats/gig.html", ""),
        ("cox@", "example.org", ""),
        ("555\\261", "0142", ""),
        ("cox@example.org", "or", " "),
    ],
)
def test_the_end_of_a_line_puts_no_space_into_an_address(end, start, space):
    lines = f"Members who want a boat for the weekend can ask at {end}", f"{start} before noon."

    assert body(column(72, lines)) == space.join(lines).replace("\\261", "–")


def test_an_address_that_may_end_with_its_line_is_left_out_and_named():
    lines = "Row. Members who want a boat can ask at https://example.org/", "boats before noon."
    answers, [notice] = taught("a.pdf", pdf(column(72, lines)))

    assert answers == ["Row."]
    assert "Members who want" in notice


def test_a_list_keeps_its_levels():
    items = [(72, "The fee covers:"), (72, "- Oars"), (72, "- But not:"), (90, "- Lunch"), (72, "- A cox")]
    page = "".join(text(left, 150 + 14 * index, item, font="H") for index, (left, item) in enumerate(items))

    assert taught("a.pdf", pdf(page)) == (["The fee covers:\n- Oars\n- But not:\n  - Lunch\n- A cox"], [])


def test_a_letter_in_the_font_symbol_gives_its_sign():
    assert body(text(72, 150, "Take 5") + text(114, 150, "m", font="S") + text(120, 150, "g.")) == "Take 5 µg."


def test_furniture_is_left_out_and_lines_that_differ_in_a_price_are_kept():
    def page(number, content):
        slanted = text(300, 500, "DRAFT", 50, before="0.7 0.7 -0.7 0.7 300 0 cm")
        pale = text(100, 600, "COPY", 60, before="0.8 g")
        return text(72, 30, "Boat club", 8) + content + slanted + pale + text(280, 780, f"Page {number} of 3", 8)

    def boat(name, fee):
        return text(72, 100, name, 14, bold=True) + text(72, 750, f"The fee is {fee} euros")

    contents = text(72, 100, "Contents", 14, bold=True) + text(72, 130, "Gig ........ 2")
    passages, _ = read("a.pdf", pdf(page(1, contents), page(2, boat("Gig", 40)), page(3, boat("Punt", 25))))

    assert passages == "a > Gig\n\nThe fee is 40 euros\n\na > Punt\n\nThe fee is 25 euros"


def test_columns_give_whole_sentences():
    left = ("Each boat goes back to the shed", "before dusk, and the cox who took", "it out signs the book that lies")
    right = ("beside the door. Oars are washed", "with fresh water and are hung on", "the wall to dry overnight.")
    page = "".join(
        text(x, 150 + 12 * row, line) for x, lines in ((72, left), (320, right)) for row, line in enumerate(lines)
    )

    assert body(INTRO + page).endswith("\n\n" + " ".join((*left, *right)))


def test_the_lines_of_a_form_are_left_out_and_named():
    fields = ("/FT/Tx/V(Ada)/Rect[130 646 300 662]", "/FT/Btn/V/Off/AS/Off/Rect[72 608 82 618]")
    answers, [notice] = taught("a.pdf", pdf(INTRO + text(72, 150, "Cox:") + text(88, 190, "Sail"), fields=fields))

    assert answers == ["The club lends its boats to every member who can swim."]
    assert '(pages: 1), such as "Cox:' in notice


def test_turned_text_is_named_with_its_page():
    _, [notice] = read("a.pdf", pdf(INTRO, INTRO + text(300, 780, "Lent out", before="0 1 -1 0 60 0 cm")))

    assert "pages: 2" in notice
    assert "Lent out" in notice
