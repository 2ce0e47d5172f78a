"""Answers that a program reads: which they are, how they are scored, and that stage 1 leaves them whole."""

import json
from pathlib import Path

import pytest

from raft_ray.config import DataConfig, RefineConfig
from raft_ray.data import Row, read_table
from raft_ray.evaluate.domain import contains, exact
from raft_ray.matching.code import has_bare_code, marked_results
from raft_ray.refine.guards import fired_guard
from raft_ray.refine.judges import Case
from raft_ray.refine.refiner import Refiner, unrefined
from raft_ray.refine.schema import describe_summary, summarise

# An answer, a part of it, and what makes it wrong in that part's place.
CODE = [
    ('{"name": "Ann", "paid": true}', "}", ""),
    ('{"name": "Ann", "paid": true}', "true", "1"),
    ('{"name": "Ann"}', '{"name": "Ann"}', '{"not": {"name": "Ann"}}'),
    ('["Ann"]', "]", ', "Bob"]'),
    ("[1, 2]", "]", ")"),
    ("[('Bob', 'PER')]", ")", "), ('Rome', 'PER')"),
    ("SELECT name FROM users", "users", "users\nWHERE age > 30"),
    ("select name from users order by age;", ";", " DESC"),
    ("SELECT name FROM users WHERE town = 'Rome'", "Rome", "rome"),
    ("SELECT name FROM users WHERE age > 3", "3", "3.5"),
    ("def rest(x): \r\n  print(x[1:])", "1:", ":1"),
    ("import re\nx = y[1:]", "1:", ":1"),
    ("    x = a / b\n    return x", "return x", "return x + 1"),
    ("int half(int a) {\n  a /= 2;\n}", "/", "*"),
    ("let xs = [1, 2];", "[1, 2]", "(1, 2)"),
    ('[get_weather(city="Paris")]', '"', ""),
    ("rest = items[1:]", "1:", ":1"),
    ("ls -R", "R", "r"),
    ("rm -rf /tmp/a", "/t", "/ t"),
    ("cat notes.txt | sort", "sort", "sort -r"),
    ("<person><name>Ann</name></person>", "</name", "<name"),
    ("name: Ann\nage: 30", ":", ""),
]


@pytest.mark.parametrize(("answer", "part", "wrong"), CODE)
def test_code_is_right_only_whole(answer: str, part: str, wrong: str) -> None:
    for frame, alone in {
        "{}": True,
        "```x\n{}\n```": True,
        "Use {}\nThat is all.": False,
        "It is **{}**.": False,
    }.items():
        assert contains(frame.format(answer), [answer])
        assert exact(frame.format(answer), [answer]) == alone
        changed = frame.format(answer.replace(part, wrong))
        assert not contains(changed, [answer])
        assert not exact(changed, [answer])


@pytest.mark.parametrize(
    ("answer", "response"),
    [
        ('{"a": "é", "n": 1}', '{\n  "n": 1.0,\n  "a": "\\u00e9"\n}'),
        ("```json\n[]\n```", "[ ]"),
        ("[2,5]", r"$\left[2, 5\right]$"),
        ('SELECT count(*) FROM t WHERE a  =  "B"', "select COUNT(*)\nfrom t where a='B';"),
    ],
)
def test_layout_does_not_count(answer: str, response: str) -> None:
    assert contains(response, [answer])
    assert exact(response, [answer])


@pytest.mark.parametrize(
    "text",
    [
        *("Select a card from your wallet.", "insert into the genome", "delete from playlist", " return policy"),
        *("the suffix -ing", "import duties", "find my card", "doctor(s)", "Ca(OH)2", "sin(x)", "x = 5", "42", "true"),
        *("Run `ls -l`.", "Like this:\n```python\ndef f():\n    return 1\n```", "Steps:\n  - one\n  - two", "[1] Bohr"),
    ],
)
def test_prose_is_no_code(text: str) -> None:
    assert not has_bare_code(text)


def test_stage_1_asks_no_model_to_reword_code(tmp_path: Path) -> None:
    chat = [{"role": "user", "content": "q"}]
    rows = [unrefined(Row(index=0, line=1, messages=chat, answer=answer, answers=[answer])) for answer, *_ in CODE]
    refiner = Refiner(RefineConfig(), 0, lambda _: pytest.fail("embedded"), {}, lambda *_: pytest.fail("asked"))
    refiner.rewrite(rows)
    refiner.fuse(rows)
    assert [row["fused"] for row in rows] == [answer for answer, *_ in CODE]
    assert f"(code {len(CODE)}); code and JSON are not reworded" in describe_summary(summarise(rows), tmp_path)


@pytest.mark.parametrize(
    ("end", "changed"),
    [
        ("\n#### 7", " So 7."),
        ("\n#### 7", "\n#### 7 apples"),
        ("\n#### 7", "\n#### 7\nThat is all."),
        (r" So $\boxed{7}$.", r" So $\boxed{7 apples}$."),
        (" So <grade>enough</grade>", " So enough."),
        ("\n```\n3 + 4\n```", "\n3 + 4"),
    ],
)
def test_a_rewrite_keeps_the_marks_of_its_result(end: str, changed: str) -> None:
    gold, said = f"She has 3 and 4, so 7 apples in all.{end}", "With 3 and 4 she has 7 apples in all."
    assert fired_guard(Case("q", gold, said + end), RefineConfig()) is None
    assert fired_guard(Case("q", gold, said + changed), RefineConfig()) == "marks"


@pytest.mark.parametrize(
    ("answer", "short"),
    [
        ("Add.\n#### 7\n", ["7"]),
        (r"So $\boxed{\frac{1}{\sqrt{2}}}$.", [r"\frac{1}{\sqrt{2}}"]),
        (r"So $\boxed 7$, or by counting $\boxed{7}$.", ["7"]),
        (r"So $\boxed{1}$ and $\boxed{2}$.", []),
        (r"Fill in $\boxed{ }$.", []),
    ],
)
def test_a_marked_result_counts_as_right(tmp_path: Path, answer: str, short: list[str]) -> None:
    (tmp_path / "train.jsonl").write_text(json.dumps({"prompt": "q", "answer": answer}))
    (row,) = read_table(str(tmp_path), DataConfig(), split="train")
    assert row.answers == [answer.strip(), *short]


@pytest.mark.parametrize("loop", ["[" * 5000, '{"a":' * 5000, "[1e" + "9" * 99 + "]", "\\boxed{" * 5000], ids=len)
def test_a_model_that_loops_is_wrong(loop: str) -> None:
    assert not contains(loop, [answer for answer, *_ in CODE])
    assert not marked_results(loop)
