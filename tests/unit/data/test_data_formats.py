"""Files in the shapes that people have: each gives its rows, or one line that names file, line and field."""

import gzip
import json
from pathlib import Path
from typing import Any

import pytest
from rows_fixture import read_as_release, read_rows

from raft_ray.config import ColumnsConfig, DataConfig, OnBadRow
from raft_ray.data import Row, length_check, read_table, write_bad_rows
from raft_ray.errors import DataError
from raft_ray.system.printable import one_line

USER = {"role": "user", "content": "Hi"}
REPLY = {"role": "assistant", "content": "Hello"}
FOUR = {"role": "assistant", "content": "The answer is 4."}
GOOD = {"prompt": "q", "answer": "a"}


def chat(*messages: Any, **fields: Any) -> dict[str, Any]:
    return {"messages": list(messages), **fields}


def encoded(content: Any) -> bytes:
    if isinstance(content, bytes):
        return content
    records = content if isinstance(content, list) else [content]
    return b"".join(json.dumps(record).encode() + b"\n" for record in records)


def read(tmp_path: Path, content: Any, name: str) -> list[tuple[str, str]]:
    path = tmp_path / name
    path.write_bytes(encoded(content))
    return [(row.prompt, row.answer) for row in read_table(str(path), DataConfig(), split="train")]


LINE = encoded(GOOD)


@pytest.mark.parametrize(
    ("content", "rows"),
    [
        (b"\xef\xbb\xbf" + LINE, [("q", "a")]),
        (LINE.replace(b"\n", b"\r\n") * 2, [("q", "a")] * 2),
        (b"\n" + LINE + b"   \n" + LINE, [("q", "a")] * 2),
        ('{"prompt": "a\u2028b\u0085c", "answer": "d\u2029e"}'.encode(), [("a\u2028b\x85c", "d\u2029e")]),
        ({"prompt": "\u202e\u05e9", "answer": "👩\u200d👧"}, [("\u202e\u05e9", "👩\u200d👧")]),
        (b'{"prompt": "q", "answer": "a", "id": ' + b"9" * 5000 + b"}", [("q", "a")]),
        (b'{"prompt": "q", "answer": "a", "score": NaN}', [("q", "a")]),
        ({"Question": "q", "ANSWER": "a"}, [("q", "a")]),
        ({**GOOD, "image": "https://example.com/logo.png", "images": []}, [("q", "a")]),
        ({"Instruction": "q", "Input": "r", "Output": "a"}, [("q\n\nr", "a")]),
        ({"instruction": "q", "context": "r", "response": "a", "category": "qa"}, [("q\n\nr", "a")]),
        ({"question": "q", "context": "r", "answer": "a"}, [("q\n\nr", "a")]),
        ({"question": "q", "context": "", "answer": "a"}, [("q", "a")]),
        ({"question": "q", "context": ["r", "", "s"], "answer": "a"}, [("q\n\nr\n\ns", "a")]),
        ({"question": "q", "answers": ["a", "b"]}, [("q", "a")]),
        ({"question": "q", "answer": None, "answers": ["a", "b"]}, [("q", "a")]),
        ({"question": "q", "answer": "a", "response": None}, [("q", "a")]),
        ({"prompt": None, "question": "q", "answer": "a"}, [("q", "a")]),
        ({"prompt": None, "answer": None, "input": "q", "output": "a"}, [("q", "a")]),
        ({"prompt": None, "answer": None, "instruction": "q", "output": "a"}, [("q", "a")]),
        ({"question": "q", "answers": {"text": ["a", "b"], "answer_start": [3, 7]}}, [("q", "a")]),
        ({"question": "q", "answers": '["a", "b"]'}, [("q", "a")]),
        ({"question": "q", "choices": ["a", "b"], "answer": 1}, [("q\nA. a\nB. b", "b")]),
        ({"question": "q", "choices": ["a", "b"], "answer": "B"}, [("q\nA. a\nB. b", "b")]),
        ({"question": "q", "choices": {"A": "a", "B": "b"}, "answer": "B"}, [("q\nA. a\nB. b", "b")]),
        (
            {"question": "q", "choices": {"text": ["a", "b"], "label": ["1", "2"]}, "answer": "2"},
            [("q\nA. a\nB. b", "b")],
        ),
        ({"question": "q", "choices": ["A", "C", "B"], "answer": "B"}, [("q\nA. A\nB. C\nC. B", "B")]),
        ({"question": "q (A) a (B) b", "choices": ["a", "b"], "answer": "B"}, [("q (A) a (B) b", "B")]),
        (chat(USER, REPLY), [("Hi", "Hello")]),
        (chat({**USER, "weight": 0}, {**REPLY, "weight": 1}), [("Hi", "Hello")]),
        *((chat({**USER, "weight": no}, {**REPLY, "weight": 1}), [("Hi", "Hello")]) for no in (0, 0.0, "0", False)),
        *((chat(USER, {**REPLY, "weight": yes}), [("Hi", "Hello")]) for yes in (1, 1.0, "1", True)),
        *(
            (chat({**USER, name: False}, {**REPLY, name: True}), [("Hi", "Hello")])
            for name in ("train", "training", "loss")
        ),
        (chat(USER, {**REPLY, "prefix": False, "tool_calls": False, "refusal": None}), [("Hi", "Hello")]),
        (chat({**USER, "id": 7, "timestamp": 1.5, "lang": "en"}, {**REPLY, "model": "m"}), [("Hi", "Hello")]),
        (chat(USER, {**REPLY, "tool_calls": [], "name": None, "reasoning_content": ""}), [("Hi", "Hello")]),
        (chat({"role": "developer", "content": "Be brief"}, USER, REPLY), [("Hi", "Hello")]),
        (chat({"role": "user", "content": "a"}, {"role": "user", "content": "b"}, REPLY), [("b", "Hello")]),
        (chat(USER, answer="Hello"), [("Hi", "Hello")]),
        (chat(USER, REPLY, answer="Hello", prompt="Hi"), [("Hi", "Hello")]),
        (chat(USER, REPLY, answer=" Hello\n", prompt="Hi\n"), [("Hi", "Hello")]),
        (chat(USER, FOUR, answer="4"), [("Hi", "The answer is 4.")]),
        (chat(USER, FOUR, answer=4), [("Hi", "The answer is 4.")]),
        (chat(USER, FOUR, answer="I add 2 and 2. The answer is 4."), [("Hi", "The answer is 4.")]),
        (chat(USER, REPLY, answer="", prompt=[]), [("Hi", "Hello")]),
        (chat(USER, REPLY, prompt=[{"role": "user", "content": "Hi\n"}]), [("Hi", "Hello")]),
        *((chat(USER, REPLY, tools=none), [("Hi", "Hello")]) for none in ("[]", "null", "{}", "", [], {})),
        (
            chat(USER, REPLY, {"role": "user", "content": "Bye"}, REPLY, prompt="Hi"),
            [("Hi", "Hello"), ("Bye", "Hello")],
        ),
        (
            chat({"role": "user", "content": [{"type": "text", "text": "H"}, {"type": "text", "text": "i"}]}, REPLY),
            [("Hi", "Hello")],
        ),
    ],
)
def test_a_file_that_people_have_gives_its_rows(tmp_path: Path, content: Any, rows: list[tuple[str, str]]) -> None:
    assert read(tmp_path, content, "data.jsonl") == rows


BAD_LINES = [
    (LINE[:-1] + b"," + b"\n", "not JSON: Extra data at column 31; a comma stands after the object"),
    (LINE.replace(b"\n", b"\r") * 2, "not JSON: a carriage return inside the line"),
    (b'{"prompt": "Gr\xf6\xdfe", "answer": "a"}', "not UTF-8"),
    (b'{"prompt": "q", "prompt": "r", "answer": "a"}', "field 'prompt' stands twice"),
    (b'{"messages": [{"role": "user", "role": "system", "content": "x"}]}', "field 'role' stands twice"),
    ({"messages": '[{"role": "user", "content": "a", "content": "b"}]'}, "field 'content' stands twice"),
    (chat({"role": "system", "content": "x"}, USER, REPLY, system="y"), "has `system` beside another system message"),
    ({"conversations": [{"from": "human", "value": "a"}]}, "the last of conversations is not an assistant message"),
    ({"conversations": [{"from": "narrator", "value": "a"}]}, "message 1 has role 'narrator'"),
    ({"prompt": "q", "answer": None, "response": "a"}, "field 'answer' is empty beside 'response'"),
    ({"instruction": "q", "input": None, "output": None, "solution": "a"}, "field 'output' is empty beside 'solution'"),
    ({"prompt": "q", "messages": None, "answer": None, "response": "a"}, "field 'answer' is empty beside 'response'"),
    ({"prompt": "q", "answer": []}, "answer is not text (list)"),
    ({"prompt": "q", "answer": ["a", " "]}, "item 2 of 'answer' is empty"),
    ({"question": "a", "context": {"title": ["b"]}, "answer": "c"}, "context is not text (dict)"),
    ({"prompt": "q", "answer": None}, "field 'answer' is empty (fields there: prompt)"),
    ({"question": None, "output": "a"}, "field 'question' is empty (fields there: output)"),
    ({"question": "q", "output": None}, "field 'output' is empty (fields there: question)"),
    ({"title": "a", "answer": "b"}, "field 'prompt' is missing (fields there: title, answer)"),
    ({}, "field 'prompt' is missing (fields there: none)"),
    (b'{"prompt": "a", ', "not JSON: "),
    (b"[" * 100_000, "not JSON: "),
    (b"[1, 2]", "not a JSON object"),
    ({**GOOD, "answers": "4"}, "field 'answers' is not a list of texts"),
    ({**GOOD, "fused": ""}, "fused is empty"),
    ({"messages": "hello"}, "field 'messages' is not a list of messages"),
    ({"messages": ["hello"]}, "message 1 is not an object"),
    ({"prompt": "q", "answers": {"text": []}}, "answers is not text (list); it is empty"),
    (
        {"prompt": "q", "endings": ["a", "b", "c"], "answer": 2},
        "answer is not text (int); write it in quotes, or name the choices that it numbers from 0 on with",
    ),
    ({"prompt": "q", "choices": ["a", "b"], "answer": 2}, "'2' is the number of no choice; they count from 0 on"),
    ({"prompt": "q", "answer": "\u200b"}, "answer has nothing but control and zero-width characters"),
    ({"prompt": "q", "answer": "\u00a0\u3000"}, "answer is empty"),
    ({"prompt": "q", "answer": "a", "answers": ["a", "\u200d"]}, "item 2 of 'answers' has nothing but"),
    ({"prompt": "a\0b", "answer": "c"}, "prompt has a NUL character"),
    ({"prompt": "\ud83d", "answer": "x"}, "prompt has half of a surrogate pair"),
    (chat({"role": "system", "content": "x"}, REPLY), "messages have no user message right before"),
    (chat(USER, {**REPLY, "content": ""}), "content of message 2 is empty"),
    (chat(USER, {**REPLY, "content": None}), "content of message 2 is not text"),
    (
        chat(USER, REPLY, answer="other"),
        "messages end with another answer than the one in field 'answer'; remove one, or have the field ignored with "
        "data.columns.answer=NAME, a name that no row has",
    ),
    (chat(USER, FOUR, answer="14"), "messages end with another answer"),
    (chat(USER, FOUR, answer=5), "messages end with another answer"),
    (chat(USER, FOUR, answer=True), "messages end with another answer"),
    (chat(USER, FOUR, answer=["4"]), "messages end with another answer"),
    (chat(USER, REPLY, prompt=[REPLY]), "messages do not hold the question in field 'prompt'"),
    (
        chat(USER, REPLY, prompt="other"),
        "messages do not hold the question in field 'prompt'; remove one, or have the field ignored with "
        "data.columns.prompt=NAME, a name that no row has",
    ),
    (chat(USER, REPLY, tools='[{"type": "function"}]'), "field 'tools' has a tool without a name"),
    ({**GOOD, "tools": [{"type": "function"}]}, "field 'tools' has a tool without a name"),
    (chat(USER, {**REPLY, "content": None, "tool_calls": [{"id": "1"}]}), "the tool call of message 2 has no"),
    (chat(USER, {**REPLY, "refusal": "I cannot"}), "message 2 has a field 'refusal': nothing reads it"),
    (chat(USER, {**REPLY, "annotations": [{"url": "x"}]}), "message 2 has a field 'annotations': nothing reads it"),
    (chat({**USER, "images": ["x.png"]}, REPLY), "message 1 has a field 'images': nothing reads it"),
    (chat({**USER, "content": "<image>What?"}, REPLY, image="x.png"), "has images, which are not trained on"),
    ({**GOOD, "image": {"path": None, "bytes": "x"}}, "has images, which are not trained on"),
    (chat(USER, {**REPLY, "prefix": True}), "message 2 has a field 'prefix': nothing reads it"),
    (chat({"from": "human", "value": "a", "content": "b"}, REPLY), "message 1 has a field 'content': nothing reads it"),
    (chat(USER, {**REPLY, "weight": 0.5}), "message 2 has weight 0.5"),
    (
        chat({**USER, "content": [{"type": "image_url", "image_url": {}}]}, REPLY),
        "part 1 of message 1 is of type 'image",
    ),
    (chat({**USER, "content": [{"type": "text"}]}, REPLY), "part 1 of message 1 has no text"),
    (chat({**USER, "content": [{"type": "text", "text": "a", "x": 1}]}, REPLY), "part 1 of message 1 has a field 'x'"),
    (chat({**USER, "content": ["a"]}, REPLY), "part 1 of message 1 is of type 'str'"),
    (chat({**USER, "content": []}, REPLY), "content of message 1 is not text (list)"),
    (chat(), "field 'messages' is not a list of messages"),
    (chat(REPLY), "messages have no user message right before the answer"),
]


@pytest.mark.parametrize(("content", "reason"), BAD_LINES)
def test_what_no_row_can_honour_is_one_line_with_file_line_and_field(tmp_path: Path, content: Any, reason: str) -> None:
    with pytest.raises(DataError) as caught:
        read(tmp_path, LINE + encoded(content), "data.jsonl")
    assert f"{tmp_path / 'data.jsonl'}: 1 of 2 rows cannot be used (line 2: {reason}" in one_line(str(caught.value))


@pytest.mark.parametrize("split", ["train", "test"])
@pytest.mark.parametrize(
    ("name", "content", "reason"),
    [
        ("missing.jsonl", None, "no such file"),
        ("missing/deeper/still", None, "no such file"),
        ("missing*.jsonl", None, "no file matches"),
        ("table.ods", b"PK", "unknown file type .ods; convert it to .jsonl, .json, .csv, .tsv, .xlsx, .parquet or"),
        ("table.parquet.gz", b"", "unknown file type .parquet.gz; convert it to .jsonl, .json,"),
        ("noending", b"{}", "a file without an ending; convert it to .jsonl, .json,"),
        ("data.parquet", b"no parquet", "data.parquet cannot be read as Parquet"),
        ("data.jsonl", b"{}\n[]\n", "none of its rows can be used (line 1: field 'prompt' is missing"),
        ("data.csv", b"prompt,answer\n", "the data set is empty"),
        ("data.jsonl.gz", LINE, "zlib inflate failed: incorrect header check; make the file readable"),
        ("data.jsonl.gz", gzip.compress(LINE * 9, mtime=0)[:30], "Truncated compressed stream"),
        ("data.json", b"[" + LINE + LINE + b"]", "data.json: line 2: not JSON: no comma between two elements of the"),
        ("data.json", b"[" + LINE + b",\n]", "data.json: line 3: not JSON: a comma stands after the last element"),
        ("data.json", b"[" + LINE, "data.json: line 2: not JSON: the array is not closed"),
        ("data.json", b"[" + LINE + b"]\n\n]", "data.json: line 4: not JSON: there is extra text after the array"),
        ("data.json", b'[\n{"prompt": "q\n', "data.json: line 2: not JSON: Invalid control character"),
        ("data.json", b"[" * 100_000, "data.json: line 1: not JSON: nested too deeply"),
        ("data.json", b"[]", "the data set is empty"),
        ("data.json", b'{\r\n  "data": [{"prompt": "q"]\r\n}', "data.json: line 2: not JSON"),
        ("data.csv", b"", "the data set is empty"),
        ("data.csv", b"prompt,answer,prompt\nq,a,b\n", "data.csv: there are two columns 'prompt'; remove"),
        ("data.csv", b"\xef\xbb\xbfprompt,gr\xf6\xdfe\nq,a\n", "data.csv: line 1: the header is not UTF-8"),
        ("data.jsonl", "{}".encode("utf-16")[:-1], "data.jsonl: not UTF-16, as its first bytes say; save it in UTF-8"),
        ("data.csv", b'prompt,answer\nq,a\n"q,a\nq,a\n', "data.csv: line 3: a quotation mark opens there and is not"),
        ("data.arrow", b"x" * 20, "data.arrow cannot be read as Arrow"),
        ("data.jsonl", b"", "the data set is empty"),
        ("blank.jsonl", b"\n \n", "the data set is empty"),
        ("missing.parquet", None, "no such file"),
        ("missing.csv", None, "no such file"),
    ],
)
def test_a_source_that_cannot_be_used_is_one_line_that_names_key_file_and_fix(
    tmp_path: Path, name: str, content: bytes | None, reason: str, split: Any
) -> None:
    path = tmp_path / name
    if content is not None:
        path.write_bytes(content)
    with pytest.raises(DataError) as caught:
        read_rows(str(path), DataConfig(), split=split)
    assert str(caught.value).startswith(f"data.{split}={path}: {reason}")
    assert "\n" not in str(caught.value)


@pytest.mark.parametrize("field", ["\ud800", "\x1b[31mred\x1b[0m", "a\0b", "[/bold]", "a" * 100_000])
def test_whatever_a_field_is_called_its_row_is_one_line_that_can_be_written(tmp_path: Path, field: str) -> None:
    path = tmp_path / "[x]" / "data.jsonl"
    path.parent.mkdir()
    path.write_bytes(encoded([GOOD, {field: "x"}]))
    _, bad = read_rows(str(path), DataConfig(), split="train")
    assert len(bad[0].reason) <= 500
    assert bad[0].reason.isprintable()
    write_bad_rows(bad, tmp_path / "bad_rows.jsonl")
    assert json.loads((tmp_path / "bad_rows.jsonl").read_text())["line"] == 2


def test_a_huge_text_is_refused_after_counting_its_beginning() -> None:
    counted: list[int] = []

    def count(messages: list[dict[str, str]], answer: str) -> tuple[int, int]:
        counted.append(max(len(answer), *(len(message["content"]) for message in messages)))
        return sum(len(message["content"].split()) for message in messages), len(answer.split())

    check = length_check(DataConfig(max_prompt=10, max_answer=10), count)

    def refused(what: str, row: Row) -> None:
        with pytest.raises(DataError, match=f"^{what} has more than"):
            check(row)

    huge = "word " * 1_000_000
    spaces = "word" + " " * 1_000_000
    short = [{"role": "user", "content": "q"}]
    refused("answer", Row(0, 1, short, huge, []))
    refused("prompt", Row(0, 1, [{"role": "user", "content": huge}], "a", []))
    refused("fused answer", Row(0, 1, short, "a", [], fused=huge))
    refused("one of the answers", Row(0, 1, short, "a", ["a", "b", huge]))
    refused("one of the choices", Row(0, 1, short, "a", ["a"], choices=["a", huge]))
    assert max(counted) < 1000
    check(Row(0, 1, short, spaces, []))  # however long, it has one token
    counted.clear()
    check(Row(0, 1, short, "a", ["a", *"bcdefgh"]))  # as many other names as an encyclopedia has
    assert len(counted) == 1


@pytest.mark.parametrize(
    ("fields", "messages"),
    [
        ({"input": "Hund"}, [{"role": "user", "content": "Translate\n\nHund"}]),
        ({"input": ""}, [{"role": "user", "content": "Translate"}]),
        ({"input": None, "system": " ", "history": []}, [{"role": "user", "content": "Translate"}]),
        *(
            (
                {name: "Be brief."},
                [{"role": "system", "content": "Be brief."}, {"role": "user", "content": "Translate"}],
            )
            for name in ("system", "system_prompt")
        ),
    ],
)
def test_an_instructions_input_and_system_are_used(
    tmp_path: Path, fields: dict[str, Any], messages: list[dict[str, str]]
) -> None:
    path = tmp_path / "data.jsonl"
    path.write_bytes(encoded({"instruction": "Translate", "output": "a dog", **fields}))
    ((row,), bad) = read_rows(str(path), DataConfig(), split="train")
    assert (row.messages, row.answer, bad) == (messages, "a dog", [])
    # Beside a `prompt` nobody expects an input, unless it is named.
    path.write_bytes(encoded({"prompt": "Translate", "answer": "a dog", "input": "Hund"}))
    assert read_rows(str(path), DataConfig(), split="train")[0][0].prompt == "Translate"
    named = DataConfig(columns=ColumnsConfig(input="input"))
    assert read_rows(str(path), named, split="train")[0][0].prompt == "Translate\n\nHund"


def test_a_system_message_may_stand_beside_a_question(tmp_path: Path) -> None:
    path = tmp_path / "data.jsonl"
    path.write_bytes(encoded({"system": "nervous", "question": "Which has the brain?", "chosen": "The nervous one."}))
    ((row,), _) = read_rows(str(path), DataConfig(columns=ColumnsConfig(answer="chosen")), split="train")
    assert [(each["role"], each["content"]) for each in row.messages] == [("system", "nervous"), ("user", row.prompt)]
    # Not where it is something else.
    ((row,), _) = read_rows(str(path), DataConfig(columns=ColumnsConfig(answer="system")), split="train")
    assert ([each["role"] for each in row.messages], row.answer) == (["user"], "nervous")


def test_of_a_list_of_answers_the_first_is_the_gold_answer_and_all_are_right(tmp_path: Path) -> None:
    path = tmp_path / "data.jsonl"
    path.write_bytes(encoded({"prompt": "q", "answer": ["a", "b"], "answers": ["c", "a"]}))
    ((row,), _) = read_rows(str(path), DataConfig(), split="test")
    assert (row.answer, row.answers) == ("a", ["a", "b", "c"])
    path.write_bytes(encoded({"prompt": "q", "answer": "6 * 7 = <<6*7=42>>42\n#### 42"}))  # as GSM8K has them
    ((row,), _) = read_rows(str(path), DataConfig(), split="test")
    assert row.answers == [row.answer, "42"]
    # What looks like a list of JSON is the text that it is.
    path.write_bytes(encoded({"prompt": "q", "answer": '["a"]'}))
    assert read(tmp_path, path.read_bytes(), "data.jsonl") == [("q", '["a"]')]


@pytest.mark.parametrize("field", ["conversations", "messages"])
def test_a_system_message_may_stand_beside_the_chat(tmp_path: Path, field: str) -> None:
    turns = [{"from": "human", "value": "a"}, {"from": "gpt", "value": "b"}, {"from": "human", "value": "c"}]
    path = tmp_path / "data.jsonl"
    path.write_bytes(encoded({field: [*turns, {"from": "gpt", "value": "d"}], "system": "Be brief."}))
    ((_, row), _) = read_rows(str(path), DataConfig(), split="train")
    assert [(each["role"], each["content"]) for each in row.messages] == [
        *(("system", "Be brief."), ("user", "a"), ("assistant", "b"), ("user", "c"))
    ]
    assert row.answer == "d"


@pytest.mark.parametrize("above", ["Our FAQ,", "# Exported today", "```csv"])
def test_a_title_above_a_tables_header_is_skipped(tmp_path: Path, above: str) -> None:
    assert read(tmp_path, f"{above}\nprompt,answer\nq,a\n".encode(), "rows.csv") == [("q", "a")]


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        ({"instruction": None, "input": "passage", "output": "a"}, "field 'instruction' is empty beside 'input'"),
        ({"prompt": "q", "answer": [4, 5]}, "answer is not text (list)"),
        ({"instruction": "a", "input": 4, "output": "c"}, "input is not text (int)"),
        ({"prompt": "q", "answer": 4}, "answer is not text (int); write it in quotes"),
        ({"prompt": "q", "answer": True}, "answer is not text (bool); write it in quotes"),
        (b'{"prompt": ' + b"9" * 5000 + b"}", "prompt is not text"),
        (chat(USER, {**REPLY, "content": [{"text": "4"}]}), "part 1 of message 2 is of type None"),
    ],
)
def test_the_second_reader_refuses_the_rows_that_its_runs_skipped(tmp_path: Path, content: Any, reason: str) -> None:
    path = tmp_path / "data.jsonl"
    path.write_bytes(LINE + encoded(content))
    (bad,) = read_as_release(2, str(path), on_bad_row=OnBadRow.skip).bad
    assert bad.reason.startswith(reason)


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        ({"conversations": [{"from": "observation", "value": "a"}]}, "message 1 has role 'observation'"),
        (
            {"prompt": "q", "completion": [REPLY]},
            "completion is not text (list); a chat belongs in data.columns.messages",
        ),
        ({"instruction": "a", "history": [["b", "c"]], "output": "d"}, "has `history` beside `instruction`"),
        ({"prompt": "a", "history": [["b", "c"]], "answer": "d"}, "has `history` beside `prompt`"),
        (chat(USER, REPLY, REPLY), "messages have no user message right before the answer"),
        (chat(USER, REPLY, USER), "the last of messages is not an assistant message"),
        (chat(USER, REPLY, tools='[{"type": "function"}]'), "field 'tools' offers tools"),
        ({**GOOD, "tools": [{"type": "function"}]}, "field 'tools' offers tools"),
        (chat(USER, {**REPLY, "content": None, "tool_calls": [{"id": "1"}]}), "message 2 has a field 'tool_calls'"),
        (chat(USER, {**REPLY, "function_call": {"name": "f"}}), "message 2 has a field 'function_call'"),
        (chat(USER, {"role": "tool", "content": "x"}, REPLY), "message 2 has role 'tool'"),
        *(
            (chat(USER, {**REPLY, name: False}), f"message 2 has {name} False; an answer counts whole")
            for name in ("train", "training", "loss")
        ),
        (chat(USER, {**REPLY, "weight": 0}), "message 2 has weight 0"),
    ],
)
def test_the_reader_of_stored_runs_refuses_the_rows_that_they_skipped(tmp_path, content, reason):
    path = tmp_path / "data.jsonl"
    path.write_bytes(LINE + encoded(content))
    with pytest.raises(DataError) as caught:
        read_as_release(1, str(path))
    assert f"{path}: 1 of 2 rows cannot be used (line 2: {reason}" in one_line(str(caught.value))
