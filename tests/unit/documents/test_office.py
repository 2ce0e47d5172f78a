"""Word and PowerPoint files say in their passages what they show to a reader."""

import pytest
from document_files import docx, pptx, read, taught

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
        "a\n\n1. Row.\n\nNote.\n2. Rest.\n  2.1 Eat."
    )


def test_boxes_keep_their_ticks_and_an_unknown_symbol_is_named():
    box = '<w:r><w:fldChar w:fldCharType="begin"><w:ffData><w:checkBox><w:default w:val="0"/></w:checkBox></w:ffData>'
    box += '</w:fldChar></w:r><w:r><w:fldChar w:fldCharType="end"/></w:r>'
    passages, [notice] = word(
        paragraph('<w:r><w:sym w:font="Wingdings" w:char="F0FE"/></w:r>', " Oars"),
        paragraph(box, " Sail"),
        paragraph("The age is ", '<w:r><w:sym w:font="Webdings" w:char="F0B3"/></w:r>', " 12."),
    )

    assert passages == "a\n\n☒ Oars\n☐ Sail"
    assert "The age is" in notice


def test_letters_in_a_symbol_font_give_their_signs():
    symbol, ticks = (f'<w:rFonts w:ascii="{font}" w:hAnsi="{font}"/>' for font in ("Symbol", "Wingdings"))
    least = '<w:r><w:sym w:font="Symbol" w:char="F0B3"/></w:r>'
    styles = f'<w:style w:type="character" w:styleId="G"><w:rPr>{symbol}</w:rPr></w:style>'
    runs = run("ü", ticks), " 5 ", run("m", symbol), "g, ", run("\uf071", '<w:rStyle w:val="G"/>'), least, "2."

    assert taught("a.docx", docx(paragraph(*runs), styles=styles)) == (["✓ 5 µg, θ≥2."], [])


def test_an_item_in_a_style_of_the_second_level_stays_below_its_parent():
    bullet = '<w:lvl w:ilvl="0"><w:numFmt w:val="bullet"/><w:lvlText w:val="•"/></w:lvl>'
    numbering = f'<w:abstractNum w:abstractNumId="0">{bullet}</w:abstractNum>'
    numbering += '<w:num w:numId="1"><w:abstractNumId w:val="0"/></w:num>'
    styles = STYLES + '<w:style w:type="paragraph" w:styleId="B2"><w:name w:val="List Bullet 2"/>'
    styles += '<w:pPr><w:numPr><w:numId w:val="1"/></w:numPr></w:pPr></w:style>'
    items = paragraph("Not lent:", style="L0") + paragraph("Sails", style="B2") + paragraph("Oars", style="L0")

    assert taught("a.docx", docx(items, styles=styles, numbering=numbering))[0] == ["- Not lent:\n  - Sails\n- Oars"]


def test_the_lines_of_a_slide_keep_their_levels_without_bullets():
    levels = ((0, "Not lent"), (1, "Sails"), (0, "Oars"))
    lines = "".join(f'<a:p><a:pPr lvl="{level}"/><a:r><a:t>{text}</a:t></a:r></a:p>' for level, text in levels)

    assert taught("a.pptx", pptx(("", f"<p:sp><p:txBody>{lines}</p:txBody></p:sp>")))[0] == ["Not lent\n Sails\nOars"]


def test_code_in_plain_paragraphs_stays_whole_with_its_indentation():
    lines = ["def fee(age):", "    if age &lt; 9:", "        return 1", "    return 2"]

    assert taught("a.docx", docx("".join(map(paragraph, lines))))[0] == ["\n".join(lines).replace("&lt;", "<")]


@pytest.mark.parametrize(("first", "rows"), [("", []), ("<w:trPr><w:tblHeader/></w:trPr>", ["Boat: Gig; Oars: 6"])])
def test_a_row_is_taught_only_if_the_file_marks_a_header(first, rows):
    head, body = (
        "".join(f"<w:tc>{paragraph(cell)}</w:tc>" for cell in row) for row in (("Boat", "Oars"), ("Gig", "6"))
    )
    table = f"<w:tbl><w:tr>{first}{head}</w:tr><w:tr>{body}</w:tr></w:tbl>"
    answers, notices = taught("a.docx", docx(paragraph("Row.") + table))

    assert answers == ["Row.", *rows]
    assert ["Boat Oars Gig 6" in notice for notice in notices] == [True] * (not rows)


def test_a_slides_table_has_the_row_below_its_merged_headers_as_a_header_too():
    def cell(text, attributes="", font="Arial"):
        content = f'<a:r><a:rPr><a:latin typeface="{font}"/></a:rPr><a:t>{text}</a:t></a:r>'
        return f"<a:tc {attributes}><a:txBody><a:p>{content}</a:p></a:txBody></a:tc>"

    rows = (
        cell("Boat") + cell("Fee", 'gridSpan="2"') + cell("", 'hMerge="1"'),
        cell("") + cell("May") + cell("June"),
        cell("Gig") + cell("4") + cell("£5", font="Symbol"),
    )
    table = f'<a:tbl><a:tblPr firstRow="1"/>{"".join(f"<a:tr>{row}</a:tr>" for row in rows)}</a:tbl>'
    frame = f"<p:graphicFrame><a:graphic><a:graphicData>{table}</a:graphicData></a:graphic></p:graphicFrame>"

    assert taught("a.pptx", pptx(("", frame))) == (["Boat: Gig; Fee May: 4; Fee June: ≤5"], [])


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
