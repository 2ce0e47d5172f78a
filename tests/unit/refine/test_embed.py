"""Embeddings of texts, of which nothing is left out, the semantic filter on them, and the prompt files."""

import math
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from hypothesis.extra.numpy import arrays

from raft_ray.errors import ConfigError
from raft_ray.generation.embed import Embed, make_embedder, semantic_filter
from raft_ray.models.templates import fill, load_prompt

SENTENCE = "Gold is a chemical element, and in its pure form it is a soft and malleable metal. "
LAST = "Penguins on skates sing in the opera."


def install(monkeypatch: pytest.MonkeyPatch, model: Any, version: str = "6.0.0") -> None:
    """A package that makes such models."""
    module = SimpleNamespace(SentenceTransformer=model, __version__=version)
    monkeypatch.setitem(sys.modules, "sentence_transformers", module)


@pytest.fixture(scope="module")
def library() -> Iterator[None]:
    """sentence-transformers, which `make env` installs beside the environment (`.venv/extras`)."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sys, "path", [*sys.path, str(Path(sys.prefix) / "extras")])
        yield


@pytest.fixture(scope="module")
def folder(library: None, tiny_model: Path, tmp_path_factory: pytest.TempPathFactory) -> str:
    """A sentence-transformers model that reads 64 tokens, an instruction among them, and leaves out what follows."""
    from sentence_transformers import SentenceTransformer
    from sentence_transformers.sentence_transformer.modules import Pooling, Transformer

    path = str(tmp_path_factory.mktemp("embedder"))
    reader = Transformer(str(tiny_model), max_seq_length=64)
    prompts = {"query": "Find: "}
    modules = [reader, Pooling(reader.get_embedding_dimension())]
    SentenceTransformer(modules=modules, prompts=prompts, default_prompt_name="query", device="cpu").save(path)
    return path


@pytest.fixture
def transformer(folder: str, monkeypatch: pytest.MonkeyPatch) -> tuple[Embed, Any, list[str]]:
    """An embedder with that model, the model, and what it reads from now on."""
    embedder: Any = make_embedder(folder)
    model, read = embedder._model, list[str]()
    encode = model.encode
    monkeypatch.setattr(model, "encode", lambda texts, **how: read.extend(texts) or encode(texts, **how))
    return embedder, model, read


def tokens(model: Any, text: str) -> int:
    return len(model.tokenizer(text, add_special_tokens=False)["input_ids"])


def cosine(a: np.ndarray, b: np.ndarray) -> float:
    return float(a @ b / (np.linalg.norm(a) * np.linalg.norm(b)))


def test_a_model_that_reads_the_beginning_only_reads_all_in_windows(transformer: tuple[Embed, Any, list[str]]) -> None:
    embedder, model, _ = transformer
    texts = [SENTENCE * 4 + LAST, SENTENCE * 4 + "It is Au."]
    same = model.encode(texts)
    assert (same[0] == same[1]).all()
    other = embedder(texts)
    assert cosine(other[0], other[1]) < 0.999


def test_the_last_sentence_of_a_long_text_changes_its_static_vector_and_its_neighbours_do_not() -> None:
    embedder = make_embedder("wordllama")
    long = SENTENCE * 100
    vectors = embedder([long, long + LAST, long + LAST * 20, LAST])
    assert cosine(vectors[0], vectors[1]) < 1 - 1e-6
    assert cosine(vectors[0], vectors[2]) < cosine(vectors[0], vectors[1])
    np.testing.assert_array_equal(vectors[3:], embedder([LAST]))


def test_a_short_text_is_embedded_as_it_is_and_one_call_embeds_all(transformer: tuple[Embed, Any, list[str]]) -> None:
    embedder, model, read = transformer
    vectors = embedder(["", " a b\n", SENTENCE * 9, "c"])
    assert vectors.dtype == np.float32
    assert vectors.shape == (4, 64)
    assert read[:2] == ["", " a b\n"]
    assert read[-1] == "c"
    np.testing.assert_allclose(vectors[[0, 1, 3]], model.encode(["", " a b\n", "c"]), atol=1e-5)


def test_a_model_leaves_gpus_to_engines_and_learners(transformer: tuple[Embed, Any, list[str]]) -> None:
    assert transformer[1].device.type == "cpu"


def test_windows_count_by_their_lengths(transformer: tuple[Embed, Any, list[str]]) -> None:
    embedder, model, read = transformer
    (vector,) = embedder([" a" * 70])
    windows = list(read)
    lengths = [tokens(model, piece) for piece in windows]
    assert lengths[0] == 64 - tokens(model, "Find: ") - 2  # two tokens to spare
    np.testing.assert_allclose(vector, np.average(model.encode(windows), axis=0, weights=lengths), atol=1e-5)


@pytest.mark.parametrize("text", [SENTENCE * 30, "金是一种化学元素，" * 60, "🥇👩‍🔬" * 100, "x" * 3000, " a\n" * 400])
def test_windows_are_within_the_limit_and_together_the_text(
    transformer: tuple[Embed, Any, list[str]], text: str
) -> None:
    embedder, model, read = transformer
    embedder([text])
    assert len(read) > 3
    assert all(tokens(model, piece) <= 64 for piece in read)
    whole, place = "".join(text.split()), 0  # up to where the windows have told the text, white space left out
    for piece in ("".join(piece.split()) for piece in read):
        begin = whole.rfind(piece, 0, place + len(piece))
        assert 0 <= begin <= place
        place = max(place, begin + len(piece))
    assert place == len(whole)


@pytest.mark.parametrize("limit", [None, math.inf])  # of static vectors
def test_a_model_without_a_limit_reads_a_text_at_once(monkeypatch: pytest.MonkeyPatch, limit: float | None) -> None:
    read: list[str] = []
    static = SimpleNamespace(
        max_seq_length=limit, tokenizer=None, encode=lambda texts, **_: read.extend(texts) or [[1.0]]
    )
    install(monkeypatch, lambda name, **_: static)
    make_embedder("static")([SENTENCE * 30])
    assert read[-1] == SENTENCE * 30


def test_the_package_of_static_vectors_lets_no_library_write_into_the_terminal() -> None:
    """It would let all tell of what they do, such as each request to a hub."""
    code = (
        "import logging; from raft_ray.generation import embed; embed.make_embedder('wordllama'); print(logging.root)"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True, timeout=300)
    assert done.stdout == "<RootLogger root (WARNING)>\n"


@pytest.mark.parametrize("fault", ["places", "padding"])
def test_a_model_that_is_loaded_and_cannot_embed_is_refused_before_a_run(
    transformer: tuple[Embed, Any, list[str]], fault: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A tokenizer may not know where tokens are in a text, and that of a language model may have none for padding."""

    def fails(*_: object, **__: object) -> None:
        raise NotImplementedError(f"no {fault}")

    model = transformer[1]
    monkeypatch.setattr(*((model, "encode") if fault == "padding" else (type(model.tokenizer), "__call__")), fails)
    install(monkeypatch, lambda name, **_: model)
    with pytest.raises(ConfigError, match=rf"refine\.embedder=other: no such .*; name one .* wordllama \(no {fault}\)"):
        make_embedder("other")


def test_an_embedder_may_lie_in_the_home_folder(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    def model(name: str, **_: Any) -> None:
        raise OSError(f"looked for {name}")

    install(monkeypatch, model)
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / "mine").mkdir()
    with pytest.raises(ConfigError, match=rf"refine\.embedder=~/mine: .* \(looked for {tmp_path}/mine\)"):
        make_embedder("~/mine")


def test_an_embedder_that_cannot_be_had_is_named_whatever_is_raised(monkeypatch: pytest.MonkeyPatch) -> None:
    def load(name: str, **_: Any) -> None:
        raise RuntimeError("no connection\nto the hub")

    install(monkeypatch, load)
    with pytest.raises(ConfigError, match=r"\Arefine\.embedder=mine: no such model .*\(no connection\)\Z"):
        make_embedder("mine")
    monkeypatch.setitem(sys.modules, "sentence_transformers", None)
    with pytest.raises(ConfigError, match=r"refine\.embedder=all-MiniLM.*sentence-transformers"):
        make_embedder("all-MiniLM-L6-v2")


def test_a_package_that_runs_code_of_a_models_folder_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    install(monkeypatch, pytest.fail, version="5.7.0")
    with pytest.raises(ConfigError, match=r"refine\.embedder=folder: .* 5\.7\.0 runs code .*transformers>=6"):
        make_embedder("folder")


finite = st.floats(-1e6, 1e6, allow_nan=False, width=32)
pairs = st.tuples(st.integers(0, 6), st.integers(1, 5)).flatmap(
    lambda shape: st.tuples(arrays(np.float32, shape, elements=finite), arrays(np.float32, shape, elements=finite))
)


@given(pairs, st.floats(-1, 1))
@settings(deadline=None)
def test_similarity_is_the_cosine_and_accepted_is_similarity_at_least_tau(
    pair: tuple[np.ndarray, np.ndarray], tau: float
) -> None:
    gold, rewrite = pair
    similarity, accepted = semantic_filter(gold, rewrite, tau)
    assert similarity.shape == accepted.shape == (len(gold),)
    assert accepted.dtype == np.bool_
    assert (accepted == (similarity >= tau)).all()
    for g, r, s in zip(gold.astype(np.float64), rewrite.astype(np.float64), similarity, strict=True):
        norms = math.sqrt(math.fsum(g * g)) * math.sqrt(math.fsum(r * r))
        expected = math.fsum(g * r) / norms if norms > 1e-200 else None
        if expected is not None:
            assert s == pytest.approx(expected, abs=1e-9)
        assert -1 <= s <= 1


def test_the_same_direction_passes_tau_one_and_a_zero_vector_has_similarity_zero() -> None:
    vectors = np.random.default_rng(0).normal(size=(200, 256)).astype(np.float32)
    similarity, accepted = semantic_filter(vectors, vectors, 1.0)
    assert accepted.all()
    assert (similarity == 1.0).all()
    similarity, accepted = semantic_filter([[0.0, 0.0], [0.0, 0.0], [1.0, 2.0]], [[1.0, 0.0], *[[0.0, 0.0]] * 2], 0.1)
    assert similarity.tolist() == [0.0, 0.0, 0.0]
    assert not accepted.any()


@pytest.mark.parametrize(
    ("gold", "rewrite"),
    [
        (np.ones((2, 3)), np.ones((3, 3))),
        (np.ones((2, 3)), np.ones((2, 4))),
        (np.ones(3), np.ones(3)),
        (np.array([[1.0, np.nan]]), np.ones((1, 2))),
        (np.ones((1, 2)), np.array([[np.inf, 1.0]])),
    ],
)
def test_what_has_no_cosine_is_an_error(gold: np.ndarray, rewrite: np.ndarray) -> None:
    with pytest.raises(ValueError, match="embeddings must"):
        semantic_filter(gold, rewrite, 0.8)


def test_fields_are_replaced_literally_and_once() -> None:
    template = "{prompt} {other} {{x}} {answer} {prompt}"
    filled = fill(template, prompt="a {answer} b", answer="{prompt}")
    assert filled == "a {answer} b {other} {{x}} {prompt} a {answer} b"


def test_a_prompt_file_is_shipped_or_anywhere_and_has_its_fields(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    assert "{rewrite}" in load_prompt("fuse", ("prompt", "answer", "rewrite"), "refine.fuse_prompt")
    file = Path("mine.md")
    file.write_text("Q {prompt}\n", encoding="utf-8-sig")  # with a mark, as Windows writes it
    assert load_prompt(str(file), ("prompt",), "refine.fuse_prompt") == "Q {prompt}"
    with pytest.raises(ConfigError, match=r"refine\.fuse_prompt=.*lacks \{answer\} and \{rewrite\}"):
        load_prompt(str(file), ("prompt", "answer", "rewrite"), "refine.fuse_prompt")
    with pytest.raises(ConfigError, match=r"refine\.rewrite_prompt=rewriet: no such prompt file.*rewrite"):
        load_prompt("rewriet", ("prompt",), "refine.rewrite_prompt")


def test_values_whose_squares_overflow_or_vanish_still_have_a_cosine() -> None:
    similarity, _ = semantic_filter([[1e200, 1e200], [1e-200, 0.0]], [[1e200, 0.0], [1e-200, 1e-200]], 0.0)
    assert similarity == pytest.approx([0.5**0.5] * 2)
    assert semantic_filter([[-2.0]], [[3.0]], 0.0)[0] == [-1.0]


def test_a_threshold_that_is_no_number_is_an_error() -> None:
    with pytest.raises(ValueError, match="tau must be a number"):
        semantic_filter([[1.0]], [[1.0]], np.nan)
