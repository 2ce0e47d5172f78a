"""Every format gives the same passages, and nothing is lost in silence.

LibreOffice made `files/handbook.docx` from the HTML of `examples/handbook.md`, and the PDFs from that file.
"""

import json
import random
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

import pypdfium2
import pytest
from PIL import Image

from raft_ray.config import DataConfig
from raft_ray.documents import pdf_pages, reading
from raft_ray.documents.collection import read_collection
from raft_ray.documents.finding import sort_sources
from raft_ray.errors import DataError

FILES = Path(__file__).with_name("files")
HANDBOOK = Path(__file__).parents[3] / "examples" / "handbook.md"
TABLE = "question,answer\nWho?,Ada\n"
LONG = " ".join(["The mill grinds rye."] * 20)

pytestmark = pytest.mark.usefixtures("workspace")


def collect(*sources, **keys):
    config = DataConfig(train=list(map(str, sources)), **keys)
    return read_collection(sort_sources(config), config)


def texts(source):
    return [passage.text for passage in collect(source).passages]


def folder(files):
    for name, content in files.items():
        (path := Path("docs", name)).parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content.encode() if isinstance(content, str) else content)
    return "docs"


def test_a_word_file_gives_the_passages_of_its_markdown_source():
    assert texts(FILES / "handbook.docx") == texts(HANDBOOK)


def test_a_pdf_gives_those_passages_without_its_table_which_has_no_rules():
    [notice] = collect(FILES / "handbook.pdf").notices

    assert texts(FILES / "handbook.pdf") == [text.partition("\n\nFerry: Kittiwake")[0] for text in texts(HANDBOOK)]
    assert 'handbook.pdf: tables and other columns without rules are left out (pages: 1), such as "Ferry' in notice


def test_a_passage_has_its_title_headings_page_and_whole_list():
    collection = collect(FILES / "handbook.pdf")
    [refunds] = [passage for passage in collection.passages if "three steps" in passage.body]

    assert refunds.topic == "Tarnwick Ferry Handbook > Tickets > Refunds"
    assert refunds.body.endswith("log book.\n3. The office pays the money back within five working days.")
    assert [collection.passages[index].page for index in (0, -1)] == [1, 2]
    assert collection.describe().startswith("1 file with 2 PDF pages: 8 passages")


def test_a_page_gives_what_a_reader_sees():
    page = (
        "<title>Desk</title><nav>Home</nav><script>fetch('x')</script><!-- note --><div>Open <a href='x'>daily</a>."
        "<img src='http://localhost:1/a.png'><p>Café &amp; shop<br>upstairs</div><ul><li>a<ul><li>b</ul></ul>"
    )
    assert texts(folder({"desk.html": page})) == ["Desk\n\nOpen daily.\n\nCafé & shop\nupstairs\n- a\n  - b"]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "cp1252"])
def test_plain_text_is_read_in_its_encoding(encoding):
    content = "The café opens\r\nat <nine>.\r\n\r\nBring:\r\n- a cup\r\n- a coin\r\n".encode(encoding)

    assert texts(folder({"staff_notes.txt": content})) == [
        "staff notes\n\nThe café opens at <nine>.\n\nBring:\n- a cup\n- a coin"
    ]


@pytest.mark.parametrize("seed", range(8))
def test_every_word_stands_in_one_passage_of_a_bounded_length(seed):
    draw = random.Random(seed)
    numbers = iter(range(10**6))

    def words(most, end=""):
        return " ".join(f"W{next(numbers)}{end * (draw.random() < 0.1)}" for _ in range(draw.randint(1, most)))

    blocks = [
        lambda: f"{'#' * draw.randint(1, 4)} {words(4)}",
        lambda: words(700, "."),
        lambda: words(700),
        lambda: "A list follows. Its items are:\n" + "\n".join(f"- {words(30)}" for _ in range(draw.randint(2, 60))),
    ]
    text = "\n\n".join(draw.choice(blocks)() for _ in range(20))
    passages = collect(folder({"a.md": text})).passages
    in_bodies = [word for passage in passages for word in passage.body.split() if word.startswith("W")]

    assert len(in_bodies) == len(set(in_bodies))
    assert set(text.replace("#", "").split()) <= {word for passage in passages for word in passage.text.split()}
    assert max(len(passage.body.split()) for passage in passages) < 750


def test_each_row_of_a_long_table_has_the_header():
    rows = "".join(f"| Shelf {number} | Room {number} |\n" for number in range(200))
    passages = collect(folder({"a.md": f"| Shelf | Room |\n|---|---|\n{rows}"})).passages

    assert len(passages) > 1
    assert [answer.taught for passage in passages for answer in passage.answers] == [
        f"Shelf: Shelf {number}; Room: Room {number}" for number in range(200)
    ]


def test_each_file_that_is_left_out_is_named_with_its_cause():
    folder({"good.md": "The mill grinds rye.", "empty.txt": "", "blank.md": "\n\n", "logo.png": b"x", "old.doc": b"x"})
    folder({"cut.pdf": (FILES / "handbook.pdf").read_bytes()[:999], "cut.docx": b"PK", "locked.docx": reading._OLE})
    shutil.copy(FILES / "encrypted.pdf", "docs")
    Image.new("RGB", (50, 50)).save("docs/scan.pdf")
    mixed = pypdfium2.PdfDocument(FILES / "handbook.pdf")
    mixed.import_pages(pypdfium2.PdfDocument("docs/scan.pdf"))
    mixed.save("docs/mixed.pdf")
    notices = [notice for notice in collect("docs").notices if "without rules" not in notice]

    causes = {"blank.md": "no text", "cut.docx": "broken", "cut.pdf": "broken", "empty.txt": "empty"}
    causes |= {
        "encrypted.pdf": "encrypted",
        "locked.docx": "encrypted",
        "mixed.pdf": "scanned pages are left out (pages: 3)",
    }
    causes |= {"scan.pdf": "scanned", "logo.png, docs/old.doc": "file type"}
    assert all(name in line and cause in line for line, (name, cause) in zip(notices, causes.items(), strict=True))
    with pytest.raises(DataError, match=r"no document has text .*scanned"):
        collect("docs/scan.pdf")


def test_a_file_above_a_limit_is_refused(monkeypatch):
    with zipfile.ZipFile("packed.docx", "w", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr("word/document.xml", " " * 2**21)
        archive.writestr("word/media/image1.bmp", " " * 2**21)
    monkeypatch.setattr(reading, "MAX_TEXT_BYTES", 2**20)
    monkeypatch.setattr(pdf_pages, "MAX_PAGES", 1)

    with pytest.raises(DataError, match=r"unpacks to 2\.0 MiB of text, and the limit is 1 MiB"):
        collect(HANDBOOK, "packed.docx")
    with pytest.raises(DataError, match="has 2 pages, and the limit is 1"):
        collect(FILES / "handbook.pdf")


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("a.jsonl", json.dumps({"title": "Mill", "text": LONG, "id": 7, "url": "x"})),
        ("Mill.csv", f"paragraph\n{LONG}\n"),
    ],
    ids=["titled", "one column"],
)
def test_a_table_of_texts_is_documents(name, content):
    assert texts(f"{folder({name: content})}/{name}") == [f"Mill\n\n{LONG}"]


def test_the_columns_in_a_table_of_texts_are_named_with_their_row():
    collection = collect(folder({"a.jsonl": json.dumps({"text": f"{LONG}\n\nRye\t4\nOats\t5"})}) + "/a.jsonl")
    [notice] = collection.notices

    assert [passage.body for passage in collection.passages] == [LONG]
    assert notice.startswith("docs/a.jsonl, line 1: tables and other columns")


def test_tables_and_documents_are_told_apart():
    folder({"a/faq.csv": TABLE, "a/README.md": "About.", "b/train.csv": TABLE, "b/README.md": "About."})
    folder({"c/faq.csv": TABLE, "c/guide.md": "A guide.", "c/.hidden/x.md": "x", "d.csv": "text,label\nGood,yes\n"})
    folder({"help.csv": f"title,text,label\nMill,{LONG},farming\n"})
    tables = ["docs/a", "docs/b", "docs/d.csv", "docs/help.csv", "owner/name", "missing.pdf"]

    assert sort_sources(DataConfig(train=tables)).tables == tables
    for source in ("docs/c", "docs/c/*"):
        found = sort_sources(DataConfig(train=source))
        assert (found.files, found.tables) == ([Path("docs/c/guide.md")], ["docs/c/faq.csv"])


def test_documents_beside_the_splits_of_a_data_set_are_read_and_its_test_files_are_not():
    folder({"train.csv": TABLE, "test.csv": TABLE, "handbook.md": "Oars.", "test.txt": "No.", "README.md": "About."})
    found = sort_sources(DataConfig(train="docs"))

    assert (found.files, found.tables) == ([Path("docs/handbook.md")], ["docs"])


def test_a_site_is_read_without_its_settings_and_with_its_subfolders():
    pages = {"index.md": "Welcome.", "leave/README.md": "Staff have 28 days.", "test/drills.md": "Drills are monthly."}
    settings = {"leave/_category_.json": '{"label": "Leave", "position": 2}', "test/_meta.json": '{"drills": "Drills"}'}
    rows = json.dumps([{"q": "Who?", "a": "Ada"}])
    found = sort_sources(
        DataConfig(train=folder(pages | settings | {"_site/index.html": "Welcome.", "faq.json": rows}))
    )

    assert found.files == [Path("docs", name) for name in pages]
    assert (found.tables, found.about) == (["docs/faq.json"], [Path("docs", name) for name in settings])
    assert texts("docs/leave/README.md") == ["leave\n\nStaff have 28 days."]


def test_a_folder_of_unread_documents_is_refused_with_the_types_to_convert_to():
    with pytest.raises(DataError, match=r"guide\.adoc.*\.md"):
        collect(folder({"guide.adoc": "= Guide"}))


def test_a_table_loads_no_parser_of_documents():
    program = (
        "import sys; from raft_ray.config import DataConfig; from raft_ray.documents import preview;"
        "assert not preview.sort_sources(DataConfig(train='docs')).has_documents; print(*sys.modules)"
    )
    folder({"faq.csv": TABLE})
    loaded = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout.split()

    assert not {"anydoc", "docutils", "liteparse", "mdit_py_plugins", "pdfplumber", "pypdfium2", "selectolax"} & {
        *loaded
    }
