"""Word and PowerPoint files say in their passages what they show to a reader."""

import pytest
from document_files import docx, pptx, read

pytestmark = pytest.mark.usefixtures("workspace")

STYLES = (
    '<w:style w:type="paragraph" w:styleId="Titel"><w:name w:val="Title"/></w:style>'
    '<w:style w:type="paragraph" w:styleId="H"><w:name w:val="heading 1"/></w:style>'
    '<w:style w:type="paragraph" w:styleId="C"><w:name w:val="toc 1"/></w:style>'
    '<w:style w:type="character" w:styleId="Remark"><w:rPr><w:vanish/></w:rPr></w:style>'
    '<w:style w:type="paragraph" w:styleId="L0"><w:pPr><w:numPr><w:numId w:val="1"/></w:numPr></w:pPr></w:style>'
    '<w:style w:type="paragraph" w:styleId="L1"><w:pPr><w:numPr><w:ilvl w:val="1"/><w:numId w:val="1"/></w:numPr>'
    "</w:pPr></w:style>"
)


def run(text, properties=""):
    return f'<w:r><w:rPr>{properties}</w:rPr><w:t xml:space="preserve">{text}</w:t></w:r>'


def paragraph(*runs, style=""):
    content = "".join(each if each.startswith("<") else run(each) for each in runs)
    return f'<w:p><w:pPr><w:pStyle w:val="{style}"/></w:pPr>{content}</w:p>'


def word(*paragraphs, **parts):
    return read("a.docx", docx("".join(paragraphs), styles=STYLES, **parts))


def test_struck_hidden_and_raised_text_keep_their_sense():
    gone = run("4", "<w:strike/>"), run("Ask first.", '<w:rStyle w:val="Remark"/>'), f"<w:del>{run('9')}</w:del>"
    power = run("3", '<w:vertAlign w:val="superscript"/>')

    assert word(paragraph("Row ", *gone, "10", power, run(" metres.", '<w:vanish w:val="0"/>'))) == (
        "a\n\nRow 10^3 metres.",
        [],
    )


def test_a_footnote_stands_in_the_section_of_its_mark_below_the_title():
    passages, _ = word(
        paragraph("Boat club", style="Titel"),
        paragraph("Dogs 1", style="C"),
        paragraph("Dogs", style="H"),
        paragraph("Dogs ride free.", '<w:r><w:footnoteReference w:id="2"/></w:r>'),
        paragraph("Fees", style="H"),
        paragraph("Pay ", "<m:oMath><m:r><m:t>2+x</m:t></m:r></m:oMath>", " euros."),
        footnotes=f'<w:footnote w:id="2">{paragraph("On a lead.")}</w:footnote>',
    )

    assert passages == "Boat club > Dogs\n\nDogs ride free. (On a lead.)\n\nBoat club > Fees\n\nPay $2+x$ euros."


def test_clauses_keep_their_numbers_after_a_note():
    levels = "".join(
        f'<w:lvl w:ilvl="{level}"><w:start w:val="1"/><w:numFmt w:val="decimal"/><w:lvlText w:val="{label}"/></w:lvl>'
        for level, label in enumerate(("%1.", "%1.%2"))
    )
    numbering = f'<w:abstractNum w:abstractNumId="0">{levels}</w:abstractNum>'
    numbering += '<w:num w:numId="1"><w:abstractNumId w:val="0"/></w:num>'
    clauses = paragraph("Row.", style="L0"), paragraph("Note."), paragraph("Rest.", style="L0")

    assert word(*clauses, paragraph("Eat.", style="L1"), numbering=numbering)[0] == (
        "a\n\n1. Row.\n\nNote.\n\n2. Rest.\n  2.1 Eat."
    )


def test_boxes_keep_their_ticks_and_an_unknown_symbol_is_named():
    box = '<w:r><w:fldChar w:fldCharType="begin"><w:ffData><w:checkBox><w:default w:val="0"/></w:checkBox></w:ffData>'
    box += '</w:fldChar></w:r><w:r><w:fldChar w:fldCharType="end"/></w:r>'
    passages, [notice] = word(
        paragraph('<w:r><w:sym w:font="Wingdings" w:char="F0FE"/></w:r>', " Oars"),
        paragraph(box, " Sail"),
        paragraph("The age is ", '<w:r><w:sym w:font="Symbol" w:char="F0B3"/></w:r>', " 12."),
    )

    assert passages == "a\n\n☒ Oars\n\n☐ Sail"
    assert "The age is" in notice


@pytest.mark.parametrize(
    ("first", "shown"),
    [("", "Boat: Oars\nGig: 6"), ("<w:trPr><w:tblHeader/></w:trPr>", "| Boat | Oars |\n| Gig | 6 |")],
)
def test_a_row_is_a_header_only_if_the_file_says_so(first, shown):
    head, body = (
        "".join(f"<w:tc>{paragraph(cell)}</w:tc>" for cell in row) for row in (("Boat", "Oars"), ("Gig", "6"))
    )

    assert word(f"<w:tbl><w:tr>{first}{head}</w:tr><w:tr>{body}</w:tr></w:tbl>")[0] == f"a\n\n{shown}"


def test_each_slide_stands_under_its_own_title_and_a_hidden_one_is_left_out():
    def shape(text, kind="", more=""):
        placeholder = f'<p:ph type="{kind}"/>' if kind else ""
        body = f"<p:txBody><a:p><a:r><a:t>{text}</a:t></a:r>{more}</a:p></p:txBody>"
        return f"<p:sp><p:nvSpPr><p:nvPr>{placeholder}</p:nvPr></p:nvSpPr>{body}</p:sp>"

    marked = '<a:r><a:rPr baseline="30000"/><a:t>3</a:t></a:r><a:r><a:rPr strike="sngStrike"/><a:t>9</a:t></a:r>'
    slides = pptx(
        ("", shape("Boat club", "ctrTitle")),
        ("", shape("Row 10", more=marked) + shape("Races", "title")),
        ('show="0"', shape("Old fees")),
        ("", shape("Rest.")),
    )

    assert read("a.pptx", slides) == ("Boat club > Races\n\nRow 10^3\n\nBoat club > Untitled slide\n\nRest.", [])
