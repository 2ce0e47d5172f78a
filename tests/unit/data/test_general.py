"""The general prompts: those that are shipped, and a file in their place."""

from pathlib import Path

import pytest
from rows_fixture import write_jsonl

from raft_ray.data.general import general_prompts
from raft_ray.errors import DataError


def test_sixty_different_general_prompts_are_shipped() -> None:
    prompts = general_prompts()
    assert len(prompts) == len(set(prompts)) == 60
    assert all(prompt == prompt.strip() for prompt in prompts)


@pytest.mark.parametrize("name", ["own.jsonl", "own.txt"])
def test_a_file_of_ones_own_takes_the_place_of_the_general_prompts(name: str, tmp_path: Path) -> None:
    source = write_jsonl(tmp_path / name, {"prompt": "One?", "id": 1}, b"", {"prompt": "Two?"})
    assert general_prompts(source) == ["One?", "Two?"]


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (b"", "no prompts in it"),
        (b'{"prompt": "a"}\nnope\n', "line 2: not JSON"),
        (b'{"question": "a"}\n', "line 1: its `prompt` is not text"),
        (b'{"prompt": " "}\n', "line 1: its `prompt` is empty"),
        (b'["a"]\n', "row 1: not a JSON object"),
    ],
)
def test_unusable_general_prompts_are_named_with_the_line(tmp_path: Path, content: bytes, message: str) -> None:
    path = tmp_path / "own.jsonl"
    path.write_bytes(content)
    with pytest.raises(DataError) as caught:
        general_prompts(str(path))
    assert str(caught.value).startswith(f"eval.general={path}")
    assert message in str(caught.value)
