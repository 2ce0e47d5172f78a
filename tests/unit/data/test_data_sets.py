"""A row as each of many well-known data sets has it, and what it becomes."""

from pathlib import Path
from typing import Any

import pytest
from rows_fixture import read_rows, write_jsonl

from raft_ray.config import ColumnsConfig, DataConfig, OnBadRow
from raft_ray.errors import DataError

USER, REPLY, SYSTEM = ({"role": role, "content": role[0]} for role in ("user", "assistant", "system"))
HUMAN, GPT = {"from": "human", "value": "u"}, {"from": "gpt", "value": "a"}
FOUR = {"A": "a", "B": "b", "C": "c", "D": "d"}

DATA_SETS: list[tuple[str, dict[str, Any], str, str, dict[str, Any]]] = [
    # Instructions
    ("Alpaca", {"instruction": "u", "input": "", "output": "a", "text": "Below is .. u .. a"}, "u", "a", {}),
    (
        "with its whole text",
        {"instruction": "u", "input": "i", "output": "a", "prompt": "# u # i # a"},
        "u\n\ni",
        "a",
        {},
    ),
    ("Dolly", {"instruction": "u", "context": "c", "response": "a", "category": "closed_qa"}, "u\n\nc", "a", {}),
    ("OpenOrca", {"id": "1", "system_prompt": "s", "question": "u", "response": "a"}, "s|u", "a", {}),
    ("MetaMathQA", {"type": "GSM_SV", "query": "u", "original_question": "x", "response": "a"}, "u", "a", {}),
    ("MATH", {"problem": "u", "level": "Level 5", "type": "Algebra", "solution": "a"}, "u", "a", {}),
    ("DeepScaleR", {"problem": "u", "answer": "a", "solution": "x"}, "u", "a", {}),
    ("BIG-Bench Hard", {"input": "u", "target": "a"}, "u", "a", {"answer": "target"}),
    (
        "WMT",
        {"translation": {"en": "u", "de": "a"}},
        "u",
        "a",
        {"prompt": "translation.en", "answer": "translation.de"},
    ),
    # Chats
    ("UltraChat", {"prompt": "u", "prompt_id": "1", "messages": [USER, REPLY]}, "u", "a", {}),
    ("Tulu", {"id": "1", "messages": [SYSTEM, USER, REPLY], "source": "x"}, "s|u", "a", {}),
    ("OpenHermes", {"conversations": [HUMAN, GPT], "system_prompt": None, "id": "1"}, "u", "a", {}),
    ("SlimOrca", {"conversations": [{**HUMAN, "weight": 0}, {**GPT, "weight": 1}]}, "u", "a", {}),
    ("LMSYS-Chat", {"conversation_id": "1", "model": "m", "conversation": [USER, REPLY], "turn": 1}, "u", "a", {}),
    ("Magpie", {"instruction": "u", "response": "a", "conversations": [HUMAN, GPT]}, "u", "a", {}),
    ("TRL", {"prompt": [USER], "completion": [REPLY]}, "u", "a", {}),
    ("TRL, longer", {"prompt": [SYSTEM, USER, REPLY, USER], "completion": [REPLY]}, "s|u|a|u", "a", {}),
    ("TRL, preferences", {"prompt": [USER], "chosen": [REPLY], "rejected": [SYSTEM]}, "u", "a", {"answer": "chosen"}),
    ("TRL, whole chat", {"prompt": [USER, REPLY], "answer": "a"}, "u", "a", {}),
    ("TRL, unpaired", {"prompt": [USER], "completion": [REPLY], "label": True}, "u", "a", {}),
    ("UltraFeedback", {"prompt": "u", "chosen": [USER, REPLY], "rejected": []}, "u", "a", {"messages": "chosen"}),
    ("Nemotron", {"input": [USER], "output": "a", "category": "math", "system_prompt": "s"}, "s|u", "a", {}),
    (
        *("verl", {"prompt": [USER], "reward_model": {"ground_truth": "a", "style": "rule"}}, "u", "a"),
        {"answer": "reward_model.ground_truth"},
    ),
    # Questions
    (
        "SQuAD",
        {"context": "c", "question": "u", "answers": {"text": ["a", "b"], "answer_start": [1, 2]}},
        "u\n\nc",
        "a|b",
        {},
    ),
    (
        "with small letters",
        {"question": "u", "option_a": "x", "option_b": "a", "answer": "b"},
        "u\nA. x\nB. a",
        "a",
        {},
    ),
    ("Natural Questions", {"question": "u", "answer": ["a", "b"]}, "u", "a|b", {"answers": "answer"}),
    ("WebQuestions", {"url": "x", "question": "u", "answers": ["a", "b"]}, "u", "a|b", {}),
    ("TriviaQA", {"question": "u", "answer": {"aliases": ["b", "a"], "type": "x", "value": "a"}}, "u", "a|b", {}),
    ("LongBench", {"input": "u", "context": "c", "answers": ["a", "b"]}, "u\n\nc", "a|b", {}),
    (
        *("TruthfulQA", {"question": "u", "best_answer": "a", "correct_answers": ["a", "b"]}, "u", "a|b"),
        {"answer": "best_answer", "answers": "correct_answers"},
    ),
    (
        "PubMedQA",
        {
            "question": "u",
            "context": {"contexts": ["c", "d"], "labels": ["x"]},
            "long_answer": "x",
            "final_decision": "a",
        },
        *("u\n\nc\nd", "a", {"input": "context.contexts", "answer": "final_decision"}),
    ),
    (
        *("HotpotQA", {"question": "u", "answer": "a", "context": {"title": ["x"], "sentences": [["c", "d"], ["e"]]}}),
        *("u\n\nc\nd\ne", "a", {"input": "context.sentences"}),
    ),
]
"""Name, row, contents of the messages before the answer, all right answers, and what `data.columns` must name."""

CHOICES: list[tuple[str, dict[str, Any], dict[str, Any]]] = [
    ("MMLU", {"question": "u", "subject": "x", "choices": [*"abcd"], "answer": 1}, {}),
    ("MMLU-Pro, RACE", {"question": "u", "options": [*"abcd"], "answer": "B", "answer_index": 1}, {}),
    ("MMMLU, C-Eval", {"Question": "u", **FOUR, "Answer": "B", "Subject": "x"}, {}),
    ("Global-MMLU", {"question": "u", **{f"option_{each}": each for each in "abcd"}, "answer": "B"}, {}),
    ("spreadsheets", {"question": "u", **{f"Option {n}": each for n, each in enumerate("abcd", 1)}, "answer": "2"}, {}),
    ("ARC", {"question": "u", "choices": {"text": [*"abcd"], "label": [*"ABCD"]}, "answerKey": "B"}, {}),
    ("ARC of New York", {"question": "u", "choices": {"text": [*"abcd"], "label": [*"1234"]}, "answerKey": "2"}, {}),
    ("MedQA", {"question": "u", "answer": "b", "options": FOUR, "answer_idx": "B"}, {}),
    (
        *("MedMCQA", {"question": "u", **{f"op{each}": each for each in "abcd"}, "cop": 1, "exp": "x"}),
        {"answer": "cop", "choices": ["opa", "opb", "opc", "opd"]},
    ),
    (
        *("HellaSwag", {"ctx": "u", "ctx_a": "x", "endings": [*"abcd"], "label": "1"}),
        {"prompt": "ctx", "answer": "label", "choices": "endings"},
    ),
    ("ReClor", {"question": "u", "answers": [*"abcd"], "label": 1}, {"answer": "label", "choices": "answers"}),
    (
        *("PIQA", {"goal": "u", "sol1": "a", "sol2": "b", "label": 1}),
        {"prompt": "goal", "answer": "label", "choices": ["sol1", "sol2"]},
    ),
    ("WinoGrande", {"sentence": "u", "option1": "a", "option2": "b", "answer": "2"}, {"prompt": "sentence"}),
    (
        *("SciQ", {"question": "u", "distractor1": "a", "distractor2": "c", "correct_answer": "b"}),
        {"answer": "correct_answer", "choices": ["distractor1", "correct_answer", "distractor2"]},
    ),
    (
        *("MMLU's auxiliary questions", {"train": {"question": "u", "choices": [*"abcd"], "answer": 1}}),
        {"prompt": "train.question", "answer": "train.answer", "choices": "train.choices"},
    ),
]
"""Name, row and `data.columns` of questions whose answer is `b`, the second choice."""

REFUSED: list[tuple[dict[str, Any], dict[str, Any], str]] = [
    ({"question": "u", "answers": [*"abcd"], "label": 1}, {}, "`answers` beside a `label` may be choices"),
    ({"question": "u", "context": {"title": ["x"]}, "answer": "a"}, {}, "context is not text (dict); data.columns can"),
    # Counted from 1, which shows at the last of them; from 0, where the columns say from 1
    ({"question": "u", "choices": [*"abc"], "answer": "3"}, {}, "'3' is the number of no choice"),
    (
        {"question": "u", "sol1": "x", "sol2": "y", "answer": "0"},
        {"choices": ["sol1", "sol2"]},
        "'0' is the number of no",
    ),
    ({"question": "u", "choices": ["1 kg", "2 kg"], "answer": "1"}, {}, "'1' is the number of no choice"),
    # A number counts from 0 on, whatever the fields are called.
    ({"question": "u", "option1": "a", "option2": "b", "answer": 2}, {}, "'2' is the number of no choice"),
    ({"question": "u", **FOUR, "C": None, "answer": "C"}, {}, "'C' names a choice that is missing"),
    ({"question": "u", **FOUR, "A": None, "answer": 0}, {}, "'0' names a choice that is missing"),
    ({"question": "u", **FOUR, "answer": "E"}, {}, "'E' names a choice that is missing"),
    ({"question": "Vitamin?", "A": "C", "B": "A", "answer": "A"}, {}, "'A' is the label of one choice and the text"),
    ({"question": "3 + 3?", "option1": "2", "option2": "6", "answer": "2"}, {}, "'2' is the label of one choice and"),
    ({"prompt": str([USER])[:-1], "completion": str([REPLY])}, {}, "field 'prompt' is a chat as Python prints it"),
]


def read(folder: Path, record: dict[str, Any], columns: dict[str, Any], split: Any) -> Any:
    source = write_jsonl(folder / "rows.jsonl", record)
    config = DataConfig(train=source, test=source, columns=ColumnsConfig(**columns))
    return read_rows(source, config, split=split)[0][0]


@pytest.mark.parametrize(
    ("record", "chat", "answers", "columns"), [each[1:] for each in DATA_SETS], ids=[each[0] for each in DATA_SETS]
)
def test_a_row_of_a_known_data_set_is_its_chat_and_answers(
    tmp_path: Path, record: dict[str, Any], chat: str, answers: str, columns: dict[str, Any]
) -> None:
    row = read(tmp_path, record, columns, "train")
    assert "|".join(message["content"] for message in row.messages) == chat
    assert (row.messages[0]["role"] == "system") == chat.startswith("s")
    assert row.answers == answers.split("|")


@pytest.mark.parametrize("split", ["train", "test"])
@pytest.mark.parametrize(("record", "columns"), [each[1:] for each in CHOICES], ids=[each[0] for each in CHOICES])
def test_a_question_of_a_known_data_set_has_the_text_of_its_right_choice(
    tmp_path: Path, record: dict[str, Any], columns: dict[str, Any], split: str
) -> None:
    row = read(tmp_path, record, columns, split)
    assert row.prompt.startswith("u\nA. a\nB. b")
    assert row.answers == ["b"]
    assert split == "train" or row.choices in (["a", "b"], [*"abc"], [*"abcd"])


@pytest.mark.parametrize(("record", "columns", "reason"), REFUSED)
def test_a_row_that_may_say_something_else_is_refused(
    tmp_path: Path, record: dict[str, Any], columns: dict[str, Any], reason: str
) -> None:
    with pytest.raises(DataError) as caught:
        read(tmp_path, record, columns, "train")
    assert f"(line 1: {reason}" in str(caught.value)


@pytest.mark.parametrize(
    ("record", "columns", "answer"),
    [
        ({"question": "u", **FOUR, "B": None, "answer": 2}, {}, "c"),
        ({"question": "u", "A": None, "B": None, "option1": "x", "option2": "y", "answer": 1}, {}, "y"),
        ({"question": "Vitamin?", "A": "C", "B": "A", "answer": "(A)"}, {}, "C"),
        ({"question": "How far is A from B?", "A": "6", "B": "9", "answer": "B"}, {}, "9"),
        ({"question": "How far?\nA. 6\nB. 9", "A": "6", "B": "9", "answer": "B"}, {}, "B"),
        ({"question": "How far? (A) 6 (B) 9", "options": ["A)6", "B)9"], "answer": "B"}, {}, "B"),
        ({"question": "u\nA. a\nC. c", "A": "a", "B": None, "C": "c", "answer": "C"}, {}, "C"),
        ({"question": "u", "choices": {"text": [*"23"], "label": [*"12"]}, "answerKey": "2"}, {}, "3"),
        ({"question": "u", "options": {"B": "C", "C": "D"}, "answer": "C", "answer_idx": "B"}, {}, "C"),
        ({"question": "A: Shall we?\nB: I am tired.", "choices": ["yes", "no"], "answer": "B"}, {}, "no"),
        ({"prompt": "u", "answer": "[{'role': 'CEO'}]"}, {}, "[{'role': 'CEO'}]"),
        ({"messages": [USER, REPLY], "short": " "}, {"answer": "short"}, "a"),
        ({"messages": [USER, REPLY | {"content": "It is Paris."}], "answer": "Paris"}, {"answer": "answer"}, "Paris"),
        ({"messages": [USER, REPLY | {"content": "It is Paris."}], "short": "Paris"}, {"answer": "short"}, "Paris"),
    ],
)
def test_the_gold_answer_is_the_one_that_a_row_means(
    tmp_path: Path, record: dict[str, Any], columns: dict[str, Any], answer: str
) -> None:
    assert read(tmp_path, record, columns, "test").answer == answer


@pytest.mark.parametrize("last", [3, "3"])
def test_choices_that_are_counted_from_1_are_refused_also_where_bad_rows_are_left_out(
    tmp_path: Path, last: Any
) -> None:
    rows = [{"question": "u", "choices": [*"abc"], "answer": answer} for answer in (type(last)(1), last)]
    config = DataConfig(train=write_jsonl(tmp_path / "rows.jsonl", *rows), on_bad_row=OnBadRow.skip)
    with pytest.raises(
        DataError, match=r"\(line 2: '3' is the number of no choice; .*\); fix the numbering in all rows$"
    ):
        read_rows(config.train, config, split="train")
