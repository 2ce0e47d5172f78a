"""Converts Word and PowerPoint files to HTML with anydoc, which knows their numbering, tables, notes and equations.

anydoc reads a copy of the file, from which hidden text is removed and in which raised text is marked.
"""

import io
import re
import zipfile
from collections.abc import Iterable
from html import escape
from pathlib import Path
from typing import Any

import anydoc
from lxml import etree

from raft_ray.documents.blocks import INDENT, UNTITLED_SLIDE
from raft_ray.documents.marks import GAP, TICKED, UNTICKED, raised
from raft_ray.documents.symbol_fonts import shown_text
from raft_ray.documents.word_xml import OFF, prepare_word

UNREAD_PARTS = re.compile(r"(word|ppt)/(media|embeddings|fonts)/")

_TEXT_PARTS = re.compile(r"word/(document\d*|footnotes|endnotes)\.xml|ppt/(slides|notesSlides)/[^/]+\.xml")
_LIST_TYPES = {"decimal": "1", "lower_alpha": "a", "upper_alpha": "A", "lower_roman": "i", "upper_roman": "I"}
_INDENT = re.compile(r"(?:^|(?<=<br>))[ \t]+(?=[^\s<])")
_FONTS = ("{*}latin", "{*}sym")
_UNTITLED = f"""<sp xmlns="{{}}" xmlns:a="{{}}"><nvSpPr><nvPr><ph type="title"/></nvPr></nvSpPr>
<txBody><a:p><a:r><a:t>{UNTITLED_SLIDE}</a:t></a:r></a:p></txBody></sp>"""


def office_as_html(path: Path) -> tuple[str, str, str]:
    """Returns a `.docx` or `.pptx` file as HTML, its title, and all the text that it shows."""
    copy, title = io.BytesIO(), ""
    paragraphs: list[str] = []
    parser = etree.XMLParser(resolve_entities=False, no_network=True)
    with zipfile.ZipFile(path) as original, zipfile.ZipFile(copy, "w") as archive:
        parts = {name: original.read(name) for name in original.namelist() if not UNREAD_PARTS.match(name)}
        sheet = etree.fromstring(parts.get("word/styles.xml", b"<styles/>"), parser)
        for name, content in parts.items():
            if _TEXT_PARTS.fullmatch(name):
                root = etree.fromstring(content, parser)
                own_title = prepare_word(root, sheet) if name.startswith("word/") else _prepare_slide(root, name)
                title = title or own_title
                paragraphs += map(_text, root.iter("{*}p"))
                content = etree.tostring(root)
            archive.writestr(name, content)
    document = anydoc.to_document(copy.getvalue())
    notes = "".join(f"<div id='{escape(note.id)}'>{_html(note.blocks)}</div>" for note in document.notes)
    return _html(document.blocks) + notes, title, " ".join(paragraphs)


def _text(paragraph: Any) -> str:
    return "".join(text.text or "" for text in paragraph.iterfind("{*}r/{*}t"))


def _prepare_slide(root: Any, name: str) -> str:
    """Edits a slide in place, and takes the title of a title slide out. Hidden parts and notes are emptied."""
    if root.get("show") in OFF or etree.QName(root).localname == "notes":
        etree.strip_elements(root, "{*}sp", "{*}graphicFrame", "{*}pic")
    for shape in root.findall(".//{*}cNvPr[@hidden='1']/../.."):
        shape.getparent().remove(shape)
    headers = (".//{*}tblPr[@firstRow='1']/../{*}tr[1]//{*}r", ".//{*}tblPr[@firstCol='1']/../{*}tr/{*}tc[1]//{*}r")
    for run in (run for path in headers for run in root.findall(path)):
        if run.find("{*}rPr") is None:
            run.insert(0, etree.Element(f"{run.tag}Pr"))
        run.find("{*}rPr").set("b", "1")
    for text in root.findall(".//{*}r/{*}rPr/../{*}t"):
        properties = text.getparent().find("{*}rPr")
        latin, symbol = ("".join(each.get("typeface", "") for each in properties.iterfind(tag)) for tag in _FONTS)
        signs = (shown_text(sign, symbol if sign >= "\uf000" else latin) for sign in text.text or "")
        text.text = re.sub(r"[\ue000-\uf8ff]", GAP, "".join(signs))
        if properties.get("strike", "noStrike") != "noStrike":
            text.text = ""
        elif float(properties.get("baseline", "0").rstrip("%")) > 0:
            text.text = raised(text.text or "")
    for text in root.findall(".//{*}pPr[@lvl]/../{*}r[1]/{*}t"):  # anydoc nests only the lines that have bullets.
        text.text = INDENT * min(int(text.getparent().getparent()[0].get("lvl", 0)), 8) + (text.text or "")
    shapes, paragraph = root.find(".//{*}spTree"), root.find(".//{*}p")
    if paragraph is None:
        return ""
    for kind in ("title", "ctrTitle"):
        shape = shapes.find(f"{{*}}sp/{{*}}nvSpPr/{{*}}nvPr/{{*}}ph[@type='{kind}']/../../..")
        if shape is not None and (title := " ".join(map(_text, shape.iter("{*}p"))).strip()):
            if kind == "ctrTitle" and name.endswith("/slide1.xml"):
                shapes.remove(shape)
                return title
            shapes.insert(0, shape)
            return ""
    # Without a title, the slide's text would stand under the title of the slide before it.
    shapes.insert(0, etree.fromstring(_UNTITLED.format(*(etree.QName(each).namespace for each in (root, paragraph)))))
    return ""


def _html(blocks: Iterable[Any]) -> str:
    return "".join(map(_block, blocks))


def _block(block: Any) -> str:
    text = "".join(map(_inline, block.content or ()))
    match block.kind:
        case "heading":
            return f"<h{min(block.level, 6)}>{text}</h{min(block.level, 6)}>"
        case "paragraph":
            return f"<p>{_INDENT.sub(lambda space: INDENT * len(space[0].expandtabs(4)), text)}</p>"
        case "list":
            items = (f"<li data-label='{escape(it.marker_label or '')}'>{_html(it.blocks)}" for it in block.list.items)
            tag = "ul" if block.list.marker == "bullet" else "ol"
            return f"<{tag} start={block.list.start} type={_LIST_TYPES.get(block.list.marker)}>{''.join(items)}</{tag}>"
        case "table":
            rows = ("".join(_cell(slot.cell) for slot in row if slot.cell) for row in block.table.grid)
            return f"<table>{''.join(f'<tr>{row}</tr>' for row in rows)}</table>"
        case "code_block":
            return f"<pre>{escape(block.text)}</pre>"
        case "math":
            return f"<p>${escape(block.text)}$</p>"
    return _html(block.blocks or ())


def _cell(cell: Any) -> str:
    return f"<td colspan={cell.col_span} rowspan={cell.row_span}>{_html(cell.blocks)}</td>"


def _inline(each: Any) -> str:
    match each.kind:
        case "text":
            return f"<b>{escape(each.text)}</b>" if each.style.bold else escape(each.text)
        case "math":
            return f"${escape(each.text)}$"
        case "note_ref":
            return f"<a role=doc-noteref href='#{escape(each.note_id)}'></a>"
        case "checkbox":
            return TICKED if each.checked else UNTICKED
    return "<br>" if each.kind == "line_break" else "".join(map(_inline, each.content or ()))
