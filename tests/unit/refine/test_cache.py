"""The cache of generations: what decides a text is in its key, and a death loses nothing that was answered."""

import subprocess
import sys
from collections.abc import Sequence
from itertools import count, islice
from pathlib import Path
from typing import Any

import pytest
from fake_models import FakeModel, ask

from raft_ray.config import RefineModelConfig
from raft_ray.errors import RaftError
from raft_ray.generation.cache import CachedGenerate, CompletionStore, usage
from raft_ray.generation.requests import Completion, Request, request_seed


class Model(FakeModel):
    """Writes what it was asked and how often it has been called."""

    def __init__(self, identity: str = "m", failing: Sequence[str] = ()) -> None:
        super().__init__(self._one)
        self.identity, self.failing = identity, failing

    def _one(self, text: str) -> Completion:
        if text in self.failing:
            return Completion("", failed="503")
        return Completion(f"{text} {len(self.asked)}", input_tokens=3, output_tokens=2)


OPTIONS: dict[str, Any] = {"temperature": 0.5, "max_new_tokens": 8, "seed": 1}


def texts(generations: list[Completion]) -> list[str]:
    return [one.text for one in generations]


@pytest.fixture
def store(tmp_path: Path) -> CompletionStore:
    return CompletionStore(tmp_path / "cache.sqlite")


def cached(model: Model, store: CompletionStore, scope: str = "0") -> CachedGenerate:
    return CachedGenerate(model, model.identity, store, "rewriter m", scope)


def test_a_text_is_generated_once_and_the_missing_ones_of_a_call_together(store: CompletionStore) -> None:
    model = Model()
    generate = cached(model, store)
    assert texts(generate([ask("a"), ask("b"), ask("a")], **OPTIONS)) == ["a 1", "b 1", "a 1"]
    assert texts(generate([ask("c"), ask("b"), ask("d"), ask("a")], **OPTIONS)) == ["c 2", "b 1", "d 2", "a 1"]
    assert model.asked == [["a", "b"], ["c", "d"]]
    assert store.counts() == {
        ("rewriter m", "hits"): 2.0,
        ("rewriter m", "misses"): 4.0,
        ("rewriter m", "input_tokens"): 12.0,
        ("rewriter m", "output_tokens"): 8.0,
        ("rewriter m", "seconds"): pytest.approx(0.0, abs=5.0),
    }
    price = RefineModelConfig(input_cost=2.0, output_cost=50.0)
    assert usage(generate.spent, price) == {"asks": 4, "input_tokens": 12, "output_tokens": 8, "cost": 0.000424}


@pytest.mark.parametrize(
    "other",
    [
        {"temperature": 0.6},
        {"max_new_tokens": 9},
        {"seed": 2},
        {"schema": {"type": "object"}},
        {"sample_index": 1},
        {"scope": "64"},
        {"identity": "n"},
        {"text": "b"},
    ],
)
def test_whatever_decides_a_text_tells_it_apart(store: CompletionStore, other: dict[str, Any]) -> None:
    cached(Model(), store)([ask("a")], **OPTIONS)
    model = Model(identity=other.pop("identity", "m"))
    asked = ask(other.pop("text", "a"), other.pop("sample_index", 0))
    cached(model, store, other.pop("scope", "0"))([asked], **(OPTIONS | other))
    assert len(model.calls) == 1


def test_the_seed_of_a_text_comes_from_its_own_request_scope_and_the_runs_seed(tmp_path: Path) -> None:
    numbers = count()

    def seeds(*calls: list[Request], seed: int = 1, scope: str = "0") -> dict[tuple[str, int], int]:
        model = FakeModel(lambda _: "")
        generate = CachedGenerate(model, "m", CompletionStore(tmp_path / f"{next(numbers)}"), "", scope)
        for requests in calls:
            generate(requests, **(OPTIONS | {"seed": seed}))
        return {
            (text, index): request_seed(call["seed"], ask(text, index))
            for texts, call in zip(model.asked, model.calls, strict=True)
            for text, index in zip(texts, call["sample_indices"], strict=True)
        }

    together = seeds([ask("a"), ask("b"), ask("a", 1)])
    assert seeds([ask("a", 1)], [ask("b")], [ask("c"), ask("a")]).items() >= together.items()
    others = [*seeds([ask("a")], seed=2).values(), *seeds([ask("a")], scope="64").values()]
    assert len({*together.values(), *others}) == 5
    assert all(0 <= seed < 2**31 for seed in [*together.values(), *others])


def test_what_failed_is_not_kept(store: CompletionStore) -> None:
    model = Model(failing=["b"])
    generate = cached(model, store)
    assert [one.failed for one in generate([ask("a"), ask("b")], **OPTIONS)] == [None, "503"]
    model.failing = []
    assert texts(generate([ask("a"), ask("b")], **OPTIONS)) == ["a 1", "b 2"]
    assert store.counts()["rewriter m", "failed"] == 1


def test_what_was_too_long_for_a_server_is_asked_again(store: CompletionStore) -> None:
    for answer in (Completion("", too_long=True), Completion("of a server with a longer context")):
        generate = CachedGenerate(FakeModel(lambda _, answer=answer: answer), "http://a/v1 m", store, "judge m", "0")
        assert generate([ask("a")], **OPTIONS) == [answer]


def test_all_of_a_generation_comes_back_also_from_the_file(tmp_path: Path) -> None:
    odd = Completion("ž\ud800\x00\n", truncated=True, too_long=True, input_tokens=7, output_tokens=9)
    first = CompletionStore(tmp_path / "cache.sqlite")
    first.put({bytes([i]) * 32: odd for i in range(256)}, {("a", "b"): 1.5})
    first.put({}, {("a", "b"): 1.0, ("a", "c"): 2.0})
    first.close()
    assert [path.name for path in tmp_path.iterdir()] == ["cache.sqlite"]
    second = CompletionStore(tmp_path / "cache.sqlite")
    keys = [bytes([i % 256]) * 32 for i in range(1200)]
    assert second.get(keys) == dict.fromkeys(keys, odd)
    assert second.get([b"x" * 31]) == {}
    assert second.counts() == {("a", "b"): 2.5, ("a", "c"): 2.0}


def test_a_sigkill_loses_nothing_that_was_kept(tmp_path: Path) -> None:
    path = tmp_path / "cache.sqlite"
    program = f"""
from pathlib import Path
from raft_ray.generation.cache import CompletionStore
from raft_ray.generation.requests import Completion
store = CompletionStore(Path({str(path)!r}))
for number in range(1000000):
    store.put({{b"%d a" % number: Completion("a"), b"%d b" % number: Completion("b")}}, {{("x", "calls"): 1}})
    print(number, flush=True)
"""
    with subprocess.Popen([sys.executable, "-c", program], stdout=subprocess.PIPE, text=True) as process:
        said = list(islice(process.stdout, 20))
        process.kill()
        said += process.stdout.read().splitlines()[:-1]  # the last may be cut off
    store = CompletionStore(path)
    calls = int(store.counts()["x", "calls"])
    assert calls > int(said[-1])
    assert len(store.get([b"%d %s" % (n, end) for n in range(calls + 5) for end in (b"a", b"b")])) == 2 * calls


@pytest.mark.parametrize("damage", ["head", "middle", "text", "keys"])
def test_a_damaged_store_is_named_with_the_fix(tmp_path: Path, damage: str) -> None:
    path = tmp_path / "cache.sqlite"
    store = CompletionStore(path)
    store.put({bytes([n]) * 32: Completion("text " * 200) for n in range(100)}, {})
    if damage in ("text", "keys"):
        with store._base:
            broken = "{" if damage == "text" else '{"other": 1}'
            store._base.execute("UPDATE generations SET generation = ?", (broken,))
    store.close()
    content = bytearray(path.read_bytes())
    if damage == "head":
        content[:16] = b"no SQLite at all"
    elif damage == "middle":
        content[4096:-4096] = b"\xff" * (len(content) - 8192)
    path.write_bytes(content)

    with pytest.raises(RaftError, match=r"cache\.sqlite: cannot be read or written \(.*\); .* or delete it"):
        CompletionStore(path).get([bytes([n]) * 32 for n in range(100)])
