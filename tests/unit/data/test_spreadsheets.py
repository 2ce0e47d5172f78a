"""Workbooks and tables are read as spreadsheet programs save and show them."""

import gzip
import zipfile
from datetime import datetime, time, timedelta

import pytest
from openpyxl import Workbook
from rows_fixture import read_as_release

from raft_ray.config import DataConfig, OnBadRow
from raft_ray.data import read_table
from raft_ray.data.files import workbooks
from raft_ray.data.files.cell_formats import cell_text
from raft_ray.errors import DataError

MOMENT = datetime(2026, 3, 4, 15, 7)


def pairs(source, **keys):
    return [(row.prompt, row.answer) for row in read_table(str(source), DataConfig(**keys), split="train")]


@pytest.fixture
def book(tmp_path):
    made = Workbook()
    sheets = {
        "Notes": [["Read me first"]],
        "FAQ": [
            ["Shop"],
            ["Updated", MOMENT],
            [],
            [None, "Question", "Answer"],
            [None, "VAT?", 0.19],
            [],
            [None, "Size?", 7],
        ],
        "Q #2": [["question", "answer"], ["Open?", True], ["Sum?", "#REF!"]],
    }
    for title, rows in sheets.items():
        sheet = made.create_sheet(title)
        for row in rows:
            sheet.append(row)
    made["FAQ"]["C5"].number_format = "0%"
    made.save(tmp_path / "shop.xlsx")
    return tmp_path / "shop.xlsx"


def test_the_table_is_found_below_a_title_and_other_sheets_are_named(book, capsys):
    book.with_name("~$shop.xlsx").write_text("locked")
    for source in (book, book.with_name("*.xlsx"), book.parent):
        assert pairs(source) == [("VAT?", "19%"), ("Size?", "7")]
    assert "only 'FAQ' is read" in capsys.readouterr().err


def test_a_sheet_is_chosen_by_its_name_and_an_error_is_no_answer(book):
    assert pairs(f"{book}#q #2", on_bad_row=OnBadRow.skip) == [("Open?", "TRUE")]
    with pytest.raises(DataError, match="row 3: its cell 'answer' shows the error #REF!"):
        pairs(f"{book}#Q #2")
    with pytest.raises(DataError, match="has no sheet 'Prices'; name one of Sheet, Notes, FAQ, Q #2"):
        pairs(f"{book}#Prices")


def test_a_workbook_past_the_limit_is_refused_without_being_opened(book, monkeypatch):
    with zipfile.ZipFile(book, "a", zipfile.ZIP_DEFLATED, compresslevel=1) as archive, archive.open("big", "w") as big:
        for _ in range(101):
            big.write(bytes(workbooks.MAX_BYTES // 100))
    monkeypatch.setattr("openpyxl.load_workbook", None)

    with pytest.raises(DataError, match="unpacks to 202 MB, and the limit is 200 MB; save it as CSV"):
        pairs(book)


def test_a_damaged_workbook_is_one_line(book):
    book.write_bytes(book.read_bytes()[:500])
    with pytest.raises(DataError, match=r"cannot be read as a workbook .*; save it again"):
        pairs(book)


@pytest.mark.parametrize(
    ("value", "number_format", "shown"),
    [
        (0.1 + 0.2, "General", "0.3"),
        (-42.0, "General", "-42"),
        (4006381333931, "0", "4006381333931"),
        (1067, "00000", "01067"),
        (2.675, "0.00", "2.68"),
        (0.5, "#.0#", ".5"),
        (1234.5, r"#,##0.00\ [$€-407]", "1,234.50 €"),
        (-1234, '"$"#,##0_);[Red]("$"#,##0)', "($1,234)"),
        (0, '_(* #,##0_);_(* (#,##0);_(* "-"??_)', "-"),
        (2500000, '0.0,," M"', "2.5 M"),
        (5551234567, "(000) 000-0000", "(555) 123-4567"),
        (12345, "0.00E+00", "1.23E+04"),
        (MOMENT, "mm-dd-yy", "2026-03-04"),
        (MOMENT, r"DD\.MM\.YYYY hh:mm", "04.03.2026 15:07"),
        (MOMENT, "[$-409]dddd, mmmm d, yyyy;@", "Wednesday, March 4, 2026"),
        (time(15, 7), "h:mm AM/PM", "3:07 PM"),
        (timedelta(hours=30, minutes=5), "[h]:mm:ss", "30:05:00"),
    ],
)
def test_a_cell_is_the_text_that_it_shows(value, number_format, shown):
    assert cell_text(value, number_format) == shown


@pytest.mark.parametrize("name", ["rows.csv", "rows.csv.gz"])
def test_windows_1252_is_recognised_however_late_its_first_letter_comes(tmp_path, name, capsys):
    content = ("question;answer\r\n" + f"Q;{'a' * 1000}\r\n" * 100 + "Größe?;It’s 5 €").encode("cp1252")
    (tmp_path / name).write_bytes(gzip.compress(content) if name.endswith("gz") else content)

    assert pairs(tmp_path / name)[-1] == ("Größe?", "It’s 5 €")
    assert "is read as Windows-1252" in capsys.readouterr().err


@pytest.mark.parametrize("encoding", ["cp1252", "utf-8"])
@pytest.mark.parametrize("text", ["It costs £5", "À côté du café, déjà créé", "Ja, på ön är ån öppen", "¿Qué año?"])
def test_a_short_western_table_is_read_in_either_encoding(tmp_path, encoding, text):
    (file := tmp_path / "rows.csv").write_text(f"question;answer\nWhat?;{text}\n", encoding=encoding)

    assert pairs(file) == [("What?", text)]


def test_the_damaged_rows_of_a_table_in_utf8_are_left_out_by_name_and_by_a_stored_run(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (file := tmp_path / "rows.csv").write_bytes("question,answer\nГде вход,Здесь\n".encode() + b"Q,\xff\n")
    assert pairs(file, encoding="utf-8", on_bad_row=OnBadRow.skip) == [("Где вход", "Здесь")]

    (tmp_path / "bad_rows.jsonl").write_text('{"line": 3, "reason": "not UTF-8; save the file as UTF-8"}\n')
    assert [row.answer for row in read_as_release(4, str(file), on_bad_row=OnBadRow.skip)] == ["Здесь"]


@pytest.mark.parametrize(
    ("encoding", "text"), [("cp1251", "Где вход"), ("gbk", "入口在哪里"), ("cp932", "入口はどこですか")]
)
def test_another_script_is_not_guessed_but_read_by_name(tmp_path, encoding, text):
    file = tmp_path / "rows.csv"
    file.write_text(f"question,answer\n{text},{text}\n", encoding=encoding)
    with pytest.raises(DataError, match=r"name its encoding, such as data\.encoding"):
        pairs(file)
    assert pairs(file, encoding=encoding) == [(text, text)]

    file.write_text(f"question,answer\n{text},{text}\n", encoding="utf-8")
    assert pairs(file, encoding=encoding) == [(text, text)]
