"""Builds small PDF, Word and PowerPoint files, and reads a file back as text."""

import io
import zipfile
from pathlib import Path

from raft_ray.documents.html_blocks import read_html
from raft_ray.documents.markup import markdown_as_html
from raft_ray.documents.omissions import finished
from raft_ray.documents.passages import DocumentPassage, split_passages
from raft_ray.documents.reading import read_document

_OFFICE = "http://schemas.openxmlformats.org"
_NAMESPACES = (
    f'xmlns:w="{_OFFICE}/wordprocessingml/2006/main" xmlns:m="{_OFFICE}/officeDocument/2006/math" '
    f'xmlns:p="{_OFFICE}/presentationml/2006/main" xmlns:a="{_OFFICE}/drawingml/2006/main" '
    f'xmlns:r="{_OFFICE}/officeDocument/2006/relationships"'
)


def _document(name, content):
    Path(name).write_bytes(content.encode() if isinstance(content, str) else content)
    return read_document(Path(name))


def read(name, content):
    """Returns the text of a file's passages, and its notices."""
    document = _document(name, content)
    return "\n\n".join(passage.text for passage in split_passages(document)), document.notices


def taught(name, content):
    """Returns the answers that a file gives, and its notices."""
    document = _document(name, content)
    return [answer.taught for passage in split_passages(document) for answer in passage.answers], document.notices


def passage(body, title="Info", headings=(), file="", page=None):
    """Returns a passage with the answers of the Markdown `body`."""
    parts = split_passages(finished(read_html(file, markdown_as_html(body))))
    answers = tuple(answer for part in parts for answer in part.answers)
    return DocumentPassage(file, page, title, headings, "\n\n".join(part.body for part in parts), answers)


def text(x, y, words, size=10, *, bold=False, before="", font="F"):
    """Returns the operators that draw `words` on a PDF's page. `y` counts down from its top."""
    return f"q {before} BT /{'B' if bold else font} {size} Tf {x} {800 - y} Td ({words}) Tj ET Q "


def rule(left, top, right, bottom):
    return f"{left} {800 - top} m {right} {800 - bottom} l S "


def pdf(*pages, fields=()):
    """Returns a PDF in Courier, whose letters are 0.6 font sizes wide. `fields` are widgets on its first page.

    The font `H` is Helvetica, and `S` is Symbol.
    """
    fonts = "/F <</Type/Font/Subtype/Type1/BaseFont/Courier>> /B <</Type/Font/Subtype/Type1/BaseFont/Courier-Bold>>"
    fonts += "/S <</Type/Font/Subtype/Type1/BaseFont/Symbol>> /H <</Type/Font/Subtype/Type1/BaseFont/Helvetica>>"
    widgets = " ".join(f"{3 + 2 * len(pages) + index} 0 R" for index in range(len(fields)))
    kids = " ".join(f"{3 + 2 * index} 0 R" for index in range(len(pages)))
    objects = [f"<</Type/Catalog/Pages 2 0 R/AcroForm<</Fields[{widgets}]>>>>"]
    objects += [f"<</Type/Pages/Kids[{kids}]/Count {len(pages)}>>"]
    for index, page in enumerate(pages):
        parts = f"/Resources<</Font<<{fonts}>>>>/Contents {4 + 2 * index} 0 R/Annots[{'' if index else widgets}]"
        objects += [f"<</Type/Page/Parent 2 0 R/MediaBox[0 0 600 800]{parts}>>"]
        objects += [f"<</Length {len(page)}>>\nstream\n{page}\nendstream"]
    objects += [f"<</Type/Annot/Subtype/Widget/F 4/T(f{index}){field}>>" for index, field in enumerate(fields)]
    body, offsets = "%PDF-1.7\n", ""
    for number, content in enumerate(objects, start=1):
        offsets += f"{len(body):010} 00000 n \n"
        body += f"{number} 0 obj\n{content}\nendobj\n"
    size = len(objects) + 1
    table = f"xref\n0 {size}\n0000000000 65535 f \n{offsets}"
    return f"{body}{table}trailer\n<</Size {size}/Root 1 0 R>>\nstartxref\n{len(body)}\n%%EOF".encode("latin-1")


def docx(body, **parts):
    """Returns a Word file. `parts` are the contents of its styles, numbering or footnotes."""
    files = {f"word/{name}.xml": _xml(f"w:{name}", content) for name, content in parts.items()}
    files["word/_rels/document.xml.rels"] = _relationships((name, f"{name}.xml") for name in parts)
    return _package("word/document.xml", _xml("w:document", f"<w:body>{body}</w:body>"), files)


def pptx(*slides):
    """Returns a PowerPoint file. Each slide is a pair of its attributes and its shapes."""
    names = [f"slides/slide{number}.xml" for number in range(1, len(slides) + 1)]
    files = {
        f"ppt/{name}": _xml("p:sld", f"<p:cSld><p:spTree>{shapes}</p:spTree></p:cSld>", attributes)
        for name, (attributes, shapes) in zip(names, slides, strict=True)
    }
    files["ppt/_rels/presentation.xml.rels"] = _relationships(("slide", name) for name in names)
    listed = "".join(f'<p:sldId id="{256 + index}" r:id="r{index}"/>' for index in range(len(slides)))
    return _package("ppt/presentation.xml", _xml("p:presentation", f"<p:sldIdLst>{listed}</p:sldIdLst>"), files)


def _xml(tag, content, attributes=""):
    return f"<{tag} {_NAMESPACES} {attributes}>{content}</{tag}>"


def _relationships(targets):
    lines = (
        f'<Relationship Id="r{index}" Type="{_OFFICE}/officeDocument/2006/relationships/{kind}" Target="{target}"/>'
        for index, (kind, target) in enumerate(targets)
    )
    return f'<Relationships xmlns="{_OFFICE}/package/2006/relationships">{"".join(lines)}</Relationships>'


def _package(main, content, files):
    packed = io.BytesIO()
    with zipfile.ZipFile(packed, "w") as archive:
        for name, part in {main: content, "_rels/.rels": _relationships([("officeDocument", main)]), **files}.items():
            archive.writestr(name, part)
    return packed.getvalue()
