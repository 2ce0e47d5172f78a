"""Web pages, Markdown, reStructuredText and plain text say in their passages what they show to a reader."""

import pytest
from document_files import read, taught

from raft_ray.documents import tables
from raft_ray.documents.blocks import TooLargeError

pytestmark = pytest.mark.usefixtures("workspace")

PAGES = {
    "raised": (
        "<p>It is $8<sup>2</sup> for 10<sup>2</sup> oars on the 1<sup>st</sup> day.<sup>[4]</sup> Ask.<sup>3</sup>"
        "<p><sup>2</sup> In cash.<br><sup>3</sup> By phone.",
        "It is $8 for 10^2 oars on the 1st day. (In cash.) Ask. (By phone.)",
    ),
    "linked note": (
        "<p>Dogs ride free<sup><a href=#n>1</a></sup> in May.<ol><li id=n>On a lead. <a href=#back>↩</a></ol>",
        "Dogs ride free in May. (On a lead.)",
    ),
    "hidden": (
        "<style>.old {display: none} @media print {.new {display: none}}</style><p class=old>Oars cost 3."
        "<p class=new>Oars cost <del>4</del>5<span style='visibility: hidden'>0</span>.<p hidden>Error",
        "Oars cost 5.",
    ),
    "folded answer": ("<h2><button aria-controls=x>Why?</button></h2><div id=x hidden>Tides.</div>", "Tides."),
    "furniture": (
        "<div class=cookie-notice>We track.</div><div class=menu><a href=/>Home</a></div>"
        "<div class=menu>Soup costs 3.</div><footer>Imprint</footer>",
        "Soup costs 3.",
    ),
    "ticks": ("<input type=checkbox checked>Oars<br><input type=checkbox>Sail", "☒ Oars\n☐ Sail"),
    "clauses": ("<ol type=a start=3><li>Row.<li>Rest.</ol>", "c. Row.\nd. Rest."),
    "merged cells": (
        "<table><tr><th rowspan=2>Boat<th colspan=2>Fee<tr><th>May<th>June"
        "<tr><td rowspan=2>Gig<td>4<td>5<tr><td><td>6</table>",
        "Boat: Gig; Fee May: 4; Fee June: 5\nBoat: Gig; Fee June: 6",
    ),
    "headers of rows": ("<table><tr><th>Cox<td>Ada<tr><th>Oars:<td>8</table>", "Cox: Ada\nOars: 8"),
    "symbol font": (
        "<p>Take 5 <font face=Symbol>m</font>g at <i style='font-family:Symbol'>£</i> 9.",
        "Take 5 µg at ≤ 9.",
    ),
    "unclosed tags": ("<font><div>" * 2000 + "Row.", "Row."),
}
MARKDOWN = {
    "formulas": ("It is $a*b*c$ or $5 and $6.\n\n$$\na\n+ b\n$$", "It is $a*b*c$ or $5 and $6.\n\n$a + b$"),
    "notes": ("Row ~~not~~ 10<sup>3</sup>[^a] metres.\n\n[^a]: In May.", "Row 10^3 metres. (In May.)"),
    "tags as words": ("<script> and <title> are tags.\n\nRow.", "<script> and <title> are tags.\n\nRow."),
    "templates": (
        "{% comment %}\nOld.\n{% endcomment %}\n{{< note >}}\nSee [this]({% link a.md %}) and `{% if %}`.",
        "See this and {% if %}.",
    ),
    "code in a step": ("1. Run:\n\n   ```\n   # first\n   row\n   ```", "1. Run:\n  # first\n  row"),
    "deep list": ("".join(f"{'  ' * depth}- x\n" for depth in range(30)) + "\nRow.", "Row."),
    "stray byte": ("Crème brûlée is ".encode() + b"\xa33.", "Crème brûlée is £3."),
}


@pytest.mark.parametrize("kind", PAGES)
def test_a_page_keeps_its_meaning(kind):
    page, shown = PAGES[kind]
    passages, notices = read("a.html", page)

    assert (passages.partition("\n\n")[2], notices) == (shown, [])


@pytest.mark.parametrize("kind", MARKDOWN)
def test_markdown_keeps_its_meaning(kind):
    source, end = MARKDOWN[kind]

    assert read("a.md", source)[0].endswith(f"\n\n{end}")


@pytest.mark.parametrize(
    "front", ["+++\ntitle = 'Boats'\nweight = 3\n+++", "<!-- draft -->\n--- \n# keys\nid: 3\ntitle: Boats\n--- "]
)
def test_only_the_title_of_front_matter_is_read(front):
    assert read("a.md", f"{front}\n\nRow.")[0] == "Boats\n\nRow."


def test_a_component_gives_its_label_and_its_content():
    page = (
        "import Tab from './tab';\n\n# Boats {#boats}\n\n<Tab label='Gig' on={() => go()}>\n    Row **hard**.\n</Tab>"
    )

    assert read("a.mdx", page)[0] == "Boats\n\nGig: Row hard."


def test_restructured_text_includes_no_other_file():
    read("other.txt", "Sail.")
    page = (
        "Boats\n=====\n\nRow :ref:`here <x>` [#]_.\n\n.. include:: other.txt\n\n.. seealso:: Oars\n\n.. [#] In May.\n"
    )

    assert read("a.rst", page)[0] == "Boats\n\nRow here. (In May.)\n\nSeealso: Oars"


def test_plain_text_keeps_its_short_lines_together():
    lines = "Hours\nClosed\n  Monday\nOpen\n  Friday"

    assert taught("a.txt", lines) == ([lines], [])


@pytest.mark.parametrize("table", ["Boat\tOars\tSeats\n\t\t\nGig\t\t7\n\t\t2", "Boat  Oars\nGig   6\n(new)\nPunt  1"])
def test_columns_in_plain_text_are_left_out_and_named(table):
    answers, [notice] = taught("a.txt", f"Row daily. We have:\n{table}\n\nRest.")

    assert answers == ["Row daily.", "Rest."]
    assert 'such as "Boat Oars' in notice


@pytest.mark.parametrize(
    "comments",
    [
        "<section id=comments><p>{}</section>",
        "<ol class='commentlist flat'><li>{}</ol>",
        "<div class=userComment-3x>{}</div>",
        "<div itemprop=comment>{}</div>",
        "<h2>2 Comments</h2><h3>Bob</h3><p>{}",
        "<h3>One thought on “Fees”</h3>{}",
    ],
)
def test_readers_comments_are_left_out_and_named(comments):
    article = "<article class='post has-comments'><h2>Fees</h2><p>Oars cost 5.</article>"
    answers, [notice] = taught("a.html", f"<main>{article}{comments.format('Oars are free on Sundays.')}</main>")

    assert answers == ["Oars cost 5."]
    assert notice.startswith("readers' comments are left out")
    assert "Oars are free" in notice


def test_a_manuals_section_on_comments_is_read():
    page = "<section id=comments><h2>Comments</h2><p>Write:<pre><span class=comment># row</span></pre></section>"

    assert taught("a.html", page) == (["Comments\nWrite:\n# row"], [])


def test_a_sentence_with_an_unknown_value_is_left_out_and_named():
    passages, [notice] = read("a.md", "Row daily. The fee is {{ site.fee }} euros. Rest.")

    assert passages == "a\n\nRow daily.\n\nRest."
    assert "The fee is" in notice


def test_a_large_loss_is_named():
    hidden = "Members who arrive after sunset must sign the logbook and carry two lamps."
    passages, [notice] = read("a.html", f"<p>Row daily.<p hidden>{hidden}")

    assert passages == "a\n\nRow daily."
    assert "Members who arrive" in notice


def test_merged_cells_cannot_grow_beyond_the_limit_for_text(monkeypatch):
    monkeypatch.setattr(tables, "MAX_TEXT_BYTES", 10_000)

    with pytest.raises(TooLargeError):
        read("a.html", f"<table><tr><td rowspan=200>{'oar ' * 50}{'<td>1<tr>' * 200}")
