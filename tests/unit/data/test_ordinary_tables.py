"""Ordinary tables are read without `data.columns`, and the user is told what was inferred or converted."""

import json
from itertools import product

import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from chat_fixture import reply, user
from datasets import ClassLabel, Dataset, Features, List, Value
from openpyxl import Workbook
from rows_fixture import read_as_release

from raft_ray.checks.notes import unread_passages
from raft_ray.checks.preflight import preflight
from raft_ray.config import ColumnsConfig, DataConfig, OnBadRow, settings
from raft_ray.data import read_table
from raft_ray.data.chats.tools import split_calls
from raft_ray.data.tables.record import USUAL_FIELDS
from raft_ray.data.tally import Tally
from raft_ray.errors import DataError

ROW = {"question": "Who bakes?", "answer": "Ines"}
PAIR = ("Who bakes?", "Ines")
CHAT = [user("Who bakes?"), reply("Ines")]
FILLER = "The ovens are lit before dawn and the dough rests for a long while. " * 2


@pytest.fixture
def read(tmp_path):
    def table(content, name=None, split="train", **keys):
        path = tmp_path / (name or ("rows.csv" if isinstance(content, str) else "rows.jsonl"))
        if path.suffix == ".parquet":
            pq.write_table(pa.Table.from_pylist(content), path)
        else:
            path.write_text(content if isinstance(content, str) else "\n".join(map(json.dumps, content)))
        return read_table(str(path), DataConfig(**keys), split=split)

    return table


def pairs(table):
    return [(row.prompt, row.answer) for row in table]


def tool(name, *arguments):
    return {"name": name, "parameters": {"properties": {each: {"type": "string"} for each in arguments}}}


def calling(name, **arguments):
    call = reply("", tool_calls=[{"name": name, "arguments": arguments}])
    return {"messages": [user(name), call], "tools": [tool(name, *arguments)]}


def arguments_of(table):
    return [call["arguments"] for row in table for call in split_calls(row.answer)[1]]


@pytest.mark.parametrize(
    "content",
    [
        "text,label\nWho bakes?,Ines",
        "label,text,label_text\n3,Who bakes?,Ines",
        "A,Q\nInes,Who bakes?",
        "Questions,Answers,Topic\nWho bakes?,Ines,staff",
        "Tema;Respuesta;Pregunta\nstaff;Ines;Who bakes?",
        ",ticket_id,customer,agent,\n0,17,Who bakes?,Ines,",
        "agent,customer\nInes,Who bakes?",
        "Context,Response\nWho bakes?,Ines",
        "question,baker\nWho bakes?,Ines",
        "v1,v2\nInes,Who bakes?\nInes,Kneads\nOle,Sells\nOle,Sweeps",
        "Who bakes?,Ines\nWho sells?,Ole",
        [{"id": 4, "translation": {"en": "Who bakes?", "xx": "Ines"}}],
    ],
)
def test_question_and_answer_are_inferred_and_the_first_row_is_shown(read, content):
    table = read(content)

    assert pairs(table)[0] == PAIR
    assert '"Who bakes?" -> "Ines"' in table.notices[0]


@pytest.mark.parametrize(
    ("content", "said"),
    [
        ("title,text,url\nRye,Rye is a grain.,rye.html", "plain document"),
        ("premise,hypothesis,label\nIt rains.,It is wet.,yes", "data.columns.prompt=NAME"),
        ("question,context\nWho bakes?,Ines bakes.", "'answer' is missing"),
        ([{"question": "Next?", "endings": ["rest", "bake"], "label": 1}], "data.columns.choices"),
        ([{"train": [ROW], "test": [ROW]}], r"several lists of rows \(train, test\)"),
    ],
)
def test_a_table_that_leaves_its_roles_in_doubt_is_refused(read, content, said):
    with pytest.raises(DataError, match=said):
        read(content)


@pytest.mark.parametrize("title", ["Bakery\n", "Questions;\n;\n", "Bakery, spring\nInternal\n\n"])
@pytest.mark.parametrize("header", ["question;answer", "customer;agent"])
def test_a_header_is_found_below_a_title(read, tmp_path, title, header):
    content = f"{title}{header}\nWho bakes?;Ines\nWhich grade?;A"
    book = Workbook()
    for line in content.splitlines():
        book.active.append(line.split(";"))
    book.create_sheet("Cover", 0).append(["Spring edition"])
    book.save(tmp_path / "rows.xlsx")

    for table in (read(content), read_table(str(tmp_path / "rows.xlsx"), DataConfig(), split="train")):
        assert pairs(table) == [PAIR, ("Which grade?", "A")]
        assert table[0].line == title.count("\n") + 2


@pytest.mark.parametrize("indent", [None, 2])
@pytest.mark.parametrize(
    "objects",
    [
        [{"summary": "Staff", "faq": {"questions": [ROW, ROW]}, "authors": [{"name": "Ole"}]}],
        [{"first": ROW, "second": ROW}],
        [pd.DataFrame([ROW, ROW]).to_dict()],
        [pd.DataFrame([ROW, ROW]).to_dict("list")],
        [ROW, {"messages": CHAT}],
    ],
)
def test_rows_are_found_in_json_objects(read, objects, indent):
    assert pairs(read("\n".join(json.dumps(each, indent=indent) for each in objects), "rows.json")) == [PAIR, PAIR]


@pytest.mark.parametrize(
    ("fields", "answers", "counted"),
    [
        ({"answer": 10.0}, ["10"], None),
        ({"answer": 0}, ["0"], None),
        ({"answer": 0.00001}, ["0.00001"], None),
        ({"label": False}, ["false"], None),
        ({"output": ["rye", "oat", 3]}, ["rye, oat, 3"], Tally.whole_list),
        ({"output": ["Mix, then rest", "Bake"]}, ["Mix, then rest\nBake"], Tally.whole_list),
        ({"answer": ["Tuesday", "Sunday"]}, ["Tuesday, Sunday"], Tally.whole_list),
        ({"answer": ["two", 2]}, ["two", "2"], Tally.alternatives),
        ({"answers": {"text": ["two", "2"], "answer_start": [0, 9]}}, ["two", "2"], Tally.alternatives),
        ({"answer": {"value": 2, "unit": "µg"}}, ['{"value": 2, "unit": "µg"}'], Tally.json_answer),
        ({"output": [{"name": "Ines", "role": "baker"}]}, ['[{"name": "Ines", "role": "baker"}]'], Tally.json_answer),
    ],
)
def test_answers_of_any_type_become_text(read, fields, answers, counted):
    table = read([{"question": "Which?", **fields}])

    assert table[0].answers == answers
    assert list(+table.tally) == ([counted] if counted else [])


@pytest.mark.parametrize("field", ["output", "answer"])
def test_a_list_holds_accepted_answers_if_the_config_says_so(read, field):
    table = read([{"question": "Which?", field: ["rye", "oat"]}], columns=ColumnsConfig(answers=field))
    assert table[0].answers == ["rye", "oat"]


def test_class_numbers_take_their_names(tmp_path):
    classes = ClassLabel(names=["stale", "fresh"])
    features = Features({"text": Value("string"), "label": classes, "tags": List(classes)})
    data = Dataset.from_dict({"text": ["Warm", "Hard", "New"], "label": [1, 0, -1], "tags": [[0, 1]] * 3}, features)
    data.to_parquet(tmp_path / "rows.parquet")
    data.save_to_disk(tmp_path / "saved")

    for source in (str(tmp_path / "saved"), str(tmp_path / "rows.parquet")):
        table = read_table(source, DataConfig(on_bad_row=OnBadRow.skip), split="train")
        assert pairs(table) == [("Warm", "fresh"), ("Hard", "stale")]
        assert "the number of no class" in table.bad[0].reason
        tagged = read_table(source, DataConfig(columns=ColumnsConfig(answer="tags")), split="train")
        assert tagged[0].answer == "stale, fresh"


@pytest.mark.parametrize("split", ["train", "test"])
@pytest.mark.parametrize(
    "content",
    [
        "question,A,B,C,answer\nWhich?,rye,salt,oat,B",
        "answer,C,B,A,question\nB,oat,salt,rye,Which?",
        "Q,A,B,C,Correct\nWhich?,rye,salt,oat,B",
        "question,answer_a,answer_b,answer_c,answer\nWhich?,rye,salt,oat,b",
        "question,options,answer\nWhich?,['rye' 'salt' 'oat'],1",
        [{"question": "Which?", "choices": ["rye", "salt", "oat"], "label": 1}],
        [{"question": "Which?\nA. rye\nB. salt\nC. oat", "choices": ["rye", "salt", "oat"], "answer": "salt"}],
    ],
)
def test_the_prompt_shows_the_choices_once(read, content, split):
    assert pairs(read(content, split=split)) == [("Which?\nA. rye\nB. salt\nC. oat", "salt")]


def test_the_position_of_a_choice_does_not_give_it_away(read):
    columns = ColumnsConfig(answer="right", choices=["right", "wrong"])
    table = read("question,right,wrong\nGrain?,oat,salt\nSpice?,salt,oat", columns=columns)
    assert [row.prompt for row in table] == ["Grain?\nA. oat\nB. salt", "Spice?\nA. oat\nB. salt"]


@pytest.mark.parametrize("name", ["rows.parquet", "exported.jsonl"])
def test_calls_and_definitions_have_only_their_own_keys(read, name):
    records = [calling("bake", loaf="rye"), calling("heat", oven="left")]
    table = read(pa.Table.from_pylist(records).to_pylist(), name)

    assert arguments_of(table) == [{"loaf": "rye"}, {"oven": "left"}]
    assert list(table) == list(read(records))


def test_a_null_argument_that_was_written_on_purpose_stays(read):
    assert arguments_of(read([calling("bake", loaf=None)])) == [{"loaf": None}]


def test_calls_in_an_answer_field_and_in_gemini_parts_are_tool_calls(read):
    tools = [tool("bake", "loaf")]
    calls = [{"name": "bake", "arguments": {"loaf": "rye"}}]
    contents = [
        {"role": "user", "parts": [{"text": "bake"}]},
        {"role": "model", "parts": [{"functionCall": {"name": "bake", "args": {"loaf": "rye"}}}]},
    ]
    expected = list(read([calling("bake", loaf="rye")]))

    assert list(read([{"query": "bake", "answers": json.dumps(calls), "tools": json.dumps(tools)}])) == expected
    assert list(read([{"contents": contents, "tools": [{"functionDeclarations": tools}]}])) == expected


@pytest.mark.parametrize(
    "record",
    [
        {"text": "### System: Be brief.### Human: Who bakes?### Assistant: Ines"},
        {"text": "Be brief.\n\n### Instruction:\nWho bakes?\n\n### Input:\n\n### Response:\nInes</s>"},
        {"text": "<s>[INST] <<SYS>>\nBe brief.\n<</SYS>>\n\nWho bakes? [/INST] Ines </s>"},
        {"text": "<|im_start|>user\nWho bakes?<|im_end|>\n<|im_start|>assistant\nInes", "system": "Be brief."},
        {"messages": str(CHAT), "system": "Be brief."},
        {"dialog": str(pd.Series(CHAT).to_numpy()), "system": "Be brief."},
        {"instruction": " ", "input": "Who bakes?", "output": "Ines", "system": "Be brief."},
        {
            "systemInstruction": {"parts": [{"text": "Be brief."}]},
            "contents": [{"role": "user", "parts": [{"text": "Who bakes?"}]}, {"role": "model", "parts": ["Ines"]}],
        },
    ],
)
def test_other_notations_give_the_same_chat(read, record):
    (row,) = read([record])
    assert (row.messages, row.answer) == ([{"role": "system", "content": "Be brief."}, CHAT[0]], "Ines")


def test_the_checks_before_a_run_pass_the_notices_on(tmp_path):
    (tmp_path / "rows.csv").write_text("customer,agent\nWho bakes?,Ines\nWho bakes?,Ole")
    keys = [f"data.train={tmp_path}/rows.csv", "eval.enabled=false", "refine.enabled=false", "distill.target=gold"]
    notes = "\n".join(preflight(settings.load("smoke", keys)).notes)

    assert "'customer' is read as the question" in notes
    assert "(line 2 and line 3)" in notes


def test_a_transcript_beside_a_label_is_the_question(read):
    assert pairs(read([{"text": "User: Hi\nBot: Go", "label": "rude"}])) == [("User: Hi\nBot: Go", "rude")]


def test_rows_that_contradict_each_other_are_named(read):
    rows = [ROW, {"question": "Who sells?", "answer": "Ole"}, ROW | {"answer": "ines."}]

    assert read(rows).notices == []
    assert "(line 2 and line 4)" in read([*rows, {"question": "who sells", "answer": "Ines"}]).notices[0]


def test_a_context_that_is_the_answer_is_left_out_but_a_passage_stays(read):
    repeated = ROW | {"Context": "Ines."}
    passage = ROW | {"Context": f"Ines bakes. {FILLER}"}

    assert pairs(read([repeated])) == [PAIR]
    assert "repeats the answer is left out" in read([repeated]).notices[0]
    assert read([repeated], columns=ColumnsConfig(input="Context"))[0].prompt.endswith("Ines.")
    mixed = read([repeated, passage])
    assert all("Ines" in row.prompt for row in mixed)
    assert mixed.tally[Tally.context_is_answer] == 1


@pytest.mark.parametrize("solution", [{"solution": FILLER}, {"notes": f"{FILLER} So it is Ines."}])
def test_advice_puts_a_passage_into_the_question_but_never_a_solution(read, solution):
    assert "columns.input" not in unread_passages("rows", read([ROW | solution]))
    advice = unread_passages("rows", read([ROW | solution | {"page": f"Ines bakes. {FILLER}"}]))
    assert advice.endswith("data.columns.input=page")


def test_whatever_a_field_holds_the_other_rows_are_read(read):
    values = [None, True, 0, float("nan"), "", "[", "{1}", [], {}, [None, "a"], [[]], [{}], {"a": 1}, [1, 2], CHAT]
    values += [[{"role": each, "parts": each}] for each in values]
    shapes = [ROW, calling("bake", loaf="rye"), {"question": "Which?", "choices": ["a", "b"], "answer": "a"}, {}]
    records = [shape | {name: value} for shape, name, value in product(shapes, sorted(USUAL_FIELDS), values)]

    table = read([ROW, *records, ROW], on_bad_row=OnBadRow.skip)
    assert table[len(table) - 1].line == len(records) + 2


def test_a_stored_run_resumes_with_the_rows_that_it_began_with(tmp_path):
    records = [
        {"question": "Grains?", "output": ["rye", "oat"]},
        {"question": "Which?", "choices": ["rye", "salt"], "answer": 1},
        {"question": "How many?", "answer": 3},
        ROW | {"context": "Ines"},
    ]
    (tmp_path / "rows1.jsonl").write_text("\n".join(map(json.dumps, records)))
    (tmp_path / "rows2.csv").write_text("Bakery,\nquestion,answer\nWho sells?,Ole")
    (tmp_path / "rows3.json").write_text(json.dumps({"data": [ROW]}))
    calls = pa.Table.from_pylist([calling("bake", loaf="rye"), calling("heat", oven="left")])
    pq.write_table(calls, tmp_path / "rows4.parquet")
    table = read_as_release(2, f"{tmp_path}/rows*", on_bad_row=OnBadRow.skip)

    assert pairs(table)[:-2] == [("Grains?", "rye"), ("Which?", "salt"), ("Who bakes?\n\nInes", "Ines")]
    assert arguments_of(table) == [{"loaf": "rye", "oven": None}, {"loaf": None, "oven": "left"}]
    assert len(read_table(f"{tmp_path}/rows*", DataConfig(on_bad_row=OnBadRow.skip), split="train")) == 8


ARTICLE = "Guests may leave their bags at the desk until the evening, and the porter brings them to the station. "


@pytest.mark.parametrize(
    ("record", "keys"),
    [
        ({"QUESTION": "Is {n} late?", "LABELS": "AIM", "LONG_ANSWER": "It is {n}."}, {"answer": "LONG_ANSWER"}),
        ({"Frage": "Wann {n}?", "Antwort": "Um {n}.", "final reply": "Nach {n}."}, {"answer": "final reply"}),
        ({"topic": "Bags {n}", "content": ARTICLE + "{n}"}, {"prompt": "topic", "answer": "content"}),
        ({"article": ARTICLE + "{n}", "headline": "Bags {n}"}, {"prompt": "headline", "answer": "article"}),
    ],
)
def test_columns_that_could_be_read_in_two_ways_are_asked_for(tmp_path, record, keys):
    rows = [{name: text.format(n=f"no. {n}") for name, text in record.items()} for n in range(5)]
    (file := tmp_path / "rows.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))

    with pytest.raises(DataError, match=rf"data\.columns\.answer={keys['answer']}"):
        read_table(str(file), DataConfig(), split="train")
    named = read_table(str(file), DataConfig(columns=ColumnsConfig(**keys)), split="train")
    assert [row.answer for row in named] == [row[keys["answer"]] for row in rows]


def test_long_texts_with_repeated_labels_are_in_no_doubt(tmp_path):
    rows = [{"content": f"{ARTICLE}{n}", "desk": ("Porter", "Front")[n % 2]} for n in range(6)]
    (file := tmp_path / "rows.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))

    assert {row.answer for row in read_table(str(file), DataConfig(), split="train")} == {"Porter", "Front"}
