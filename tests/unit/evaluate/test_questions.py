"""Open questions and MMLU's, read from every form that they come in, and every way in which a line is none."""

import json
from pathlib import Path
from typing import Any

import pytest

from raft_ray.errors import ConfigError, DataError
from raft_ray.evaluate.mmlu import MmluQuestion, load_mmlu, scores
from raft_ray.evaluate.questions import OpenQuestion, load_open_questions


def test_both_forms_are_read_in_order(tmp_path: Path) -> None:
    path = tmp_path / "open.jsonl"
    path.write_text(
        '{"prompt": "Name a fruit."}\n'
        "\n"
        '{"prompt": "And now?", "reference": "Pear.", "category": "things", "id": 7}\n'
        '{"question_id": 81, "category": "writing", "turns": ["Write.", "Rewrite."]}\n'
        '{"question_id": 101, "category": "math", "turns": ["1+1?", "Why?"], "reference": ["2", ""]}\n'
        '{"question_id": 102, "category": "math", "turns": ["1+2?", "Why?"], "reference": ["3"]}\n'
        '{"turns": ["Once."], "reference": ["Yes."]}\n'
    )
    assert load_open_questions(str(path)) == [
        OpenQuestion(("Name a fruit.",), (None,), None),
        OpenQuestion(("And now?",), ("Pear.",), "things"),
        OpenQuestion(("Write.", "Rewrite."), (None, None), "writing"),
        OpenQuestion(("1+1?", "Why?"), ("2", None), "math"),
        OpenQuestion(("1+2?", "Why?"), ("3", None), "math"),
        OpenQuestion(("Once.",), ("Yes.",), None),
    ]


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("{not json", "not JSON"),
        ("[1]", "not a JSON object"),
        ('{"question": "?"}', "neither `prompt` nor `turns`"),
        ('{"prompt": "?", "turns": ["?"]}', "both `prompt` and `turns`"),
        ('{"prompt": " "}', "`prompt` is empty"),
        ('{"prompt": 3}', "`prompt` is not text"),
        ('{"prompt": "?", "reference": ["a"]}', "`reference` is not text"),
        ('{"prompt": "?", "category": 3}', "`category` is not text"),
        (r'{"prompt": "\ud800"}', "`prompt` has half of a surrogate pair"),
        (r'{"prompt": "?", "reference": "\ud800"}', "`reference` has half of a surrogate pair"),
        ('{"turns": []}', "list of 1 to 2 texts"),
        ('{"turns": ["a", "b", "c"]}', "list of 1 to 2 texts"),
        ('{"turns": "a"}', "list of 1 to 2 texts"),
        ('{"turns": ["a", ""]}', "`turns` is empty"),
        ('{"turns": ["a"], "reference": "b"}', "at most one text per turn"),
        ('{"turns": ["a"], "reference": ["b", "c"]}', "at most one text per turn"),
        ('{"turns": ["a"], "reference": [1]}', "`reference` is not text"),
    ],
)
def test_a_line_that_is_no_question_is_named(tmp_path: Path, line: str, words: str) -> None:
    path = tmp_path / "open.jsonl"
    path.write_text(f'{{"prompt": "Fine."}}\n{line}\n')
    with pytest.raises(DataError, match=rf"eval\.open={path}, line 2: .*{words}"):
        load_open_questions(str(path))


def test_a_file_that_is_missing_or_empty_is_named(tmp_path: Path) -> None:
    with pytest.raises(DataError, match=r"eval\.open=none\.jsonl: no such file"):
        load_open_questions("none.jsonl")
    path = tmp_path / "open.jsonl"
    path.write_text("\n")
    with pytest.raises(DataError, match="no questions in it"):
        load_open_questions(str(path))


ROW = {"question": " How many? ", "choices": ["0", "1", "2", "3"], "answer": 2, "subject": "high_school_counting"}


def _write(path: Path, *rows: Any) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text("".join(json.dumps(row) + "\n" for row in rows))


def test_a_prompt_is_lm_evals(tmp_path: Path) -> None:
    _write(tmp_path / "test.jsonl", ROW)
    _write(tmp_path / "dev.jsonl", {**ROW, "question": "First?"}, {**ROW, "question": "Second?", "answer": 0})
    mmlu = load_mmlu(str(tmp_path), None, 0, [0, 1])
    head = "The following are multiple choice questions (with answers) about high school counting.\n\n"
    options = "\nA. 0\nB. 1\nC. 2\nD. 3\nAnswer:"
    assert mmlu.prompt(mmlu.test[0], 0) == f"{head}How many?{options}"
    assert mmlu.prompt(mmlu.test[0], 1) == f"{head}First?{options} C\n\nHow many?{options}"
    assert mmlu.prompt(mmlu.test[0], 2) == f"{head}First?{options} C\n\nSecond?{options} A\n\nHow many?{options}"


@pytest.mark.parametrize(
    "answer",
    [
        {"answer": 1},
        {"answer": "B"},
        {"answer": "one"},
        # The text of another choice, or even its letter, beside a label that says more.
        {"answer": "A", "label": "B"},
    ],
)
def test_every_form_of_the_right_answer(tmp_path: Path, answer: dict[str, Any]) -> None:
    # A choice that looks like its own letter, or none, is that choice.
    own = ({**ROW, "choices": ["O", "B", "E"], "answer": letter} for letter in "BE")
    _write(tmp_path / "test.jsonl", {**ROW, "choices": ["A", "one", "two"], **answer}, *own)
    assert [one.right for one in load_mmlu(str(tmp_path), None, 0, [0]).test] == [1, 1, 2]


def test_parquet_files_in_a_folder_a_subject(tmp_path: Path) -> None:
    import pyarrow as pa
    import pyarrow.parquet as pq

    for subject in ("anatomy", "botany"):
        for split in ("test", "dev", "validation"):
            path = tmp_path / subject / f"{split}-00000-of-00001.parquet"
            path.parent.mkdir(exist_ok=True)
            rows = [{"question": split, "subject": "", "choices": ["a", "b"], "answer": 1}]
            pq.write_table(pa.Table.from_pylist(rows), path)
    mmlu = load_mmlu(str(tmp_path), None, 0, [1])
    found = [(one.subject, one.question, one.right) for one in mmlu.test]
    assert found == [("anatomy", "test", 1), ("botany", "test", 1)]
    assert mmlu.examples["botany"] == [MmluQuestion("botany", "dev", ["a", "b"], 1)]


def test_a_data_set_with_its_subjects_again_in_one_file_has_each_question_once(tmp_path: Path) -> None:
    """As the hub's has them: a folder for each subject, and `all`."""
    rows = {
        subject: [{**ROW, "subject": subject, "question": text} for text in ("One?", "Two?", "Two?")]
        for subject in ("abstract_algebra", "anatomy", "virology")
    }
    for split in ("test", "dev"):
        for subject, some in rows.items():
            _write(tmp_path / subject / f"{split}.jsonl", *some)
        _write(tmp_path / "all" / f"{split}.jsonl", *(row for some in rows.values() for row in some))
    mmlu = load_mmlu(str(tmp_path), None, 0, [3])
    # What a file itself has twice is asked twice, as by lm-eval.
    assert [(one.subject, one.question) for one in mmlu.test] == [
        (subject, text) for subject in rows for text in ("One?", "Two?", "Two?")
    ]
    assert {subject: len(some) for subject, some in mmlu.examples.items()} == dict.fromkeys(rows, 3)


def test_a_hand_worked_score() -> None:
    questions = [MmluQuestion(subject, "?", ["a", "b"], 1) for subject in ("x", "x", "x", "y")]
    assert scores(questions, [1, 0, 0, 1]) == {
        "accuracy": 0.5,
        "n": 4,
        "correct": [True, False, False, True],
        "subjects": {"x": pytest.approx(1 / 3), "y": 1.0},
    }
    with pytest.raises(ValueError, match="at least one data point"):
        scores([], [])
    with pytest.raises(ValueError, match="shorter"):
        scores(questions, [1])


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"answer": 4}, "answer 4 is neither an index, a letter nor one of the choices"),
        ({"answer": "E"}, "answer 'E' is neither"),
        ({"choices": ["O", "A", "B"], "answer": "A"}, "answer 'A' is a letter and the text of another choice"),
        ({"answer": None}, "answer is missing"),
        ({"choices": ["one"]}, "choices is no list of 2 to 10 texts"),
        ({"subject": None}, "subject is missing"),
        ({"question": "\ud800"}, "question has half of a surrogate pair"),
        ({"choices": ["a", "\udfff", "c"]}, "choice 2 has half of a surrogate pair"),
    ],
)
def test_a_row_that_is_no_question_is_named(tmp_path: Path, change: dict[str, Any], message: str) -> None:
    _write(tmp_path / "test.jsonl", ROW, {**ROW, **change})
    with pytest.raises(DataError, match=rf"test\.jsonl, line 2: {message}"):
        load_mmlu(str(tmp_path), None, 0, [0])


def test_what_is_missing_is_named(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=r"eval\.mmlu=.*absent: no such folder"):
        load_mmlu(str(tmp_path / "absent"), None, 0, [0])
    with pytest.raises(ConfigError, match=r"no questions in test\*\.jsonl"):
        load_mmlu(str(tmp_path), None, 0, [0])
    _write(tmp_path / "test.jsonl", ROW)
    with pytest.raises(ConfigError, match=r"eval\.mmlu_rows=2: .* has 1 questions"):
        load_mmlu(str(tmp_path), 2, 0, [0])
    with pytest.raises(ConfigError, match=r"eval\.mmlu_shots=\[0, 5\]: .* has 0 examples of high_school_counting"):
        load_mmlu(str(tmp_path), None, 0, [0, 5])
    (tmp_path / "test.jsonl").write_text("{]\n")
    with pytest.raises(DataError, match=r"test\.jsonl, line 1: not JSON"):
        load_mmlu(str(tmp_path), None, 0, [0])


def test_a_subset_is_drawn_by_the_seed_and_keeps_the_order(tmp_path: Path) -> None:
    _write(tmp_path / "test.jsonl", *({**ROW, "question": f"{i:02}"} for i in range(50)))
    drawn, again, other = ([one.question for one in load_mmlu(str(tmp_path), 10, seed, [0]).test] for seed in (1, 1, 2))
    assert len(set(drawn)) == 10
    assert sorted(drawn) == drawn == again != other
