"""A PDF says in its passages what it shows to a reader."""

import pytest
from document_files import pdf, read, rule, text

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
        "| Boat | Month | Fee |\n| Gig | May | 4 |\n| Gig | June | 5 |"
    )


def test_a_table_without_rules_keeps_its_columns_across_pages():
    first = cells([("Boat", "May", "June"), ("Gig", "", "5"), ("Punt", "2", "")], top=720)
    second = cells([("Boat", "May", "June"), ("Skiff", "7", "8"), ("Yawl", "9", "1")], top=50)

    assert body(INTRO + first, second).endswith(
        "\n\n| Boat | May | June |\n| Gig |  | 5 |\n| Punt | 2 |  |\n| Skiff | 7 | 8 |\n| Yawl | 9 | 1 |"
    )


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


def test_the_values_of_a_form_stand_beside_their_labels():
    fields = ("/FT/Tx/V(Ada)/Rect[130 646 300 662]", "/FT/Btn/V/Off/AS/Off/Rect[72 608 82 618]")

    assert body(text(72, 150, "Cox:") + text(88, 190, "Sail"), fields=fields) == "Cox: Ada\n\n☐ Sail"


def test_turned_text_is_named_with_its_page():
    _, [notice] = read("a.pdf", pdf(INTRO, INTRO + text(300, 780, "Lent out", before="0 1 -1 0 60 0 cm")))

    assert "pages: 2" in notice
    assert "Lent out" in notice
