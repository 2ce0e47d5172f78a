"""Writes into a Word file's XML what anydoc does not report: hidden and raised text, symbols, and fields of forms."""

from collections.abc import Iterator
from copy import copy
from typing import Any

import regex
from lxml import etree

from raft_ray.documents.blocks import INDENT
from raft_ray.documents.marks import GAP, TICKED, UNTICKED, raised
from raft_ray.documents.symbol_fonts import shown_text

OFF = ("0", "false", "off")


def prepare_word(root: Any, sheet: Any) -> str:
    """Edits a part of a Word file in place, given its sheet of styles. Its title is taken out and returned."""
    styles = {_value(style, "styleId"): style for style in sheet.iterfind("{*}style")}
    for placeholder in root.iterfind(".//{*}sdtPr/{*}showingPlcHdr/../..//{*}t"):
        placeholder.text = ""
    for table in root.iter("{*}tbl"):
        _embolden_header(table, styles)
    title = ""
    for paragraph in list(root.iter(_tag(root, "p"))):
        inherited = list(_inherited(styles, paragraph.find("{*}pPr/{*}pStyle")))
        for run in list(paragraph.iter(_tag(root, "r"))):
            if next(run.iterancestors(paragraph.tag), None) is paragraph:  # Other runs lie in its text boxes.
                _prepare_run(run, [run, *_inherited(styles, run.find("{*}rPr/{*}rStyle")), *inherited])
        # anydoc ignores a list level that only the style gives, and would number subsections like sections.
        numbering = inherited[0].find("{*}pPr/{*}numPr") if inherited else None
        if numbering is not None and paragraph.find("{*}pPr/{*}numPr") is None:
            paragraph.find("{*}pPr").append(copy(numbering))
        name = _value(inherited[0].find("{*}name")).lower() if inherited else ""
        text = "".join(each.text or "" for each in paragraph.iter("{*}t")).strip()
        if text and (level := regex.fullmatch(r"list (?:\w+ )?(\d)", name)):  # Such a style nests by its indentation.
            paragraph.find(".//{*}t").text = INDENT * 2 * (int(level[1]) - 1) + (paragraph.findtext(".//{*}t") or "")
        is_title = name == "title" and not title and text and paragraph.find(".//{*}footnoteReference") is None
        title = text if is_title else title
        # A deleted or hidden paragraph takes no number.
        is_gone = not text and any(paragraph.find("{*}pPr/{*}rPr/{*}" + key) is not None for key in ("del", "vanish"))
        if is_title or is_gone or name.startswith("toc "):
            paragraph.getparent().remove(paragraph)
    return title


def _tag(element: Any, name: str) -> str:
    """Returns a name in the element's own namespace, which differs between the editions of the format."""
    return f"{{{etree.QName(element).namespace}}}{name}"


def _value(element: Any, key: str = "val") -> str:
    return "" if element is None else element.get(_tag(element, key), "")


def _is_on(element: Any) -> bool:
    return element is not None and _value(element) not in OFF


def _inherited(styles: dict[str, Any], reference: Any) -> Iterator[Any]:
    """Yields the style that an element names, and the styles on which it is based."""
    for _ in range(10):
        if (style := styles.get(_value(reference))) is None:
            return
        yield style
        reference = style.find("{*}basedOn")


def _prepare_run(run: Any, sources: list[Any]) -> None:
    """Writes what a run shows into its text. `sources` have its properties, the strongest first."""
    settings = {each.tag: each for source in reversed(sources) for each in source.iterfind("{*}rPr/*")}
    if any(_is_on(settings.get(_tag(run, name))) for name in ("vanish", "strike", "dstrike")):
        shown = ("t", "sym", "noBreakHyphen", "drawing", "pict", "object", "AlternateContent", "footnoteReference")
        etree.strip_elements(run, *("{*}" + name for name in shown))
    fonts = [each for source in sources for each in source.iterfind("{*}rPr/{*}rFonts")]
    font = next((name for each in fonts for key in ("asciiTheme", "ascii", "hAnsi") if (name := _value(each, key))), "")
    for text in run.iterfind("{*}t"):
        text.text = shown_text(text.text or "", font)
    for child in run.findall("{*}*"):
        if sign := _sign(child):
            child.addprevious(written := etree.Element(_tag(run, "t")))
            written.text = sign
    is_raised = _value(settings.get(_tag(run, "vertAlign"))) == "superscript"
    for text in run.iterfind("{*}t"):
        written = regex.sub(r"\p{Co}", GAP, text.text or "")
        text.text = raised(written) if is_raised else written


def _sign(element: Any) -> str:
    """Returns the text for a symbol, a field of a form, or an equation in the older format. It is empty for others."""
    match etree.QName(element).localname:
        case "noBreakHyphen":
            return "-"
        case "sym":
            return shown_text(chr(int(_value(element, "char"), 16)), _value(element, "font"))
        case "object" if any("Equation" in each.get("ProgID", "") for each in element.iterfind("{*}OLEObject")):
            return GAP
        case "fldChar" if (box := element.find("{*}ffData/{*}checkBox")) is not None:
            checked = box.find("{*}checked")
            return TICKED if _is_on(box.find("{*}default") if checked is None else checked) else UNTICKED
        case "fldChar" if (choices := element.find("{*}ffData/{*}ddList")) is not None:
            chosen = int(_value(choices.find("{*}result")) or 0)
            return "".join(map(_value, choices.findall("{*}listEntry")[chosen : chosen + 1]))
    return ""


def _embolden_header(table: Any, styles: dict[str, Any]) -> None:
    """Sets the rows in bold that a table declares its header, or that its style sets off as its header."""
    look = table.find("{*}tblPr/{*}tblLook")
    uses_style = _value(look, "firstRow") in ("1", "true") or int(_value(look) or "0", 16) & 0x20
    inherited = _inherited(styles, table.find("{*}tblPr/{*}tblStyle"))
    styled = {_value(each, "type") for style in inherited for each in style.iterfind("{*}tblStylePr")}
    for index, row in enumerate(table.iterfind("{*}tr")):
        is_header = (not index and uses_style and "firstRow" in styled) or _is_on(row.find("{*}trPr/{*}tblHeader"))
        for run in row.iter(_tag(table, "r")) if is_header else ():
            if (properties := run.find("{*}rPr")) is None:
                run.insert(0, properties := etree.Element(_tag(table, "rPr")))
            properties.insert(0, etree.Element(_tag(table, "b")))
