"""Weight distance: relative l2 per layer, from safetensors folders."""

import json
import shutil
from pathlib import Path

import pytest
import torch
from safetensors.torch import save_file

from actors.evaluate.evaluation import _distance
from raft_ray.config import ModelConfig
from raft_ray.errors import ModelError
from raft_ray.evaluate.drift import weight_distance

State = dict[str, torch.Tensor]


def _folder(path: Path, state: State, tied: bool = False, shards: int = 1) -> str:
    path.mkdir()
    (path / "config.json").write_text(json.dumps({"tie_word_embeddings": tied}))
    names = sorted(state)
    if shards == 1:
        save_file(state, path / "model.safetensors")
        return str(path)
    weight_map = {name: f"model-{index % shards + 1:05}.safetensors" for index, name in enumerate(names)}
    for file in set(weight_map.values()):
        save_file({name: state[name] for name in names if weight_map[name] == file}, path / file)
    (path / "model.safetensors.index.json").write_text(json.dumps({"weight_map": weight_map}))
    return str(path)


def _state() -> State:
    return {
        "model.embed_tokens.weight": torch.tensor([[3.0, 4.0]]),
        "model.layers.0.mlp.up_proj.weight": torch.tensor([[3.0, 0.0]]),
        "model.layers.0.self_attn.q_proj.weight": torch.tensor([[4.0]]),
        "model.layers.10.mlp.up_proj.weight": torch.tensor([[2.0]]),
        "model.layers.2.mlp.up_proj.weight": torch.tensor([[1.0]]),
        "model.norm.weight": torch.tensor([1.0]),
    }


def _moved() -> State:
    state = {name: tensor.clone() for name, tensor in _state().items()}
    state["model.layers.0.self_attn.q_proj.weight"] += 1.0
    state["model.layers.2.mlp.up_proj.weight"] += 0.5
    return state


def test_a_hand_worked_distance_which_shards_and_data_types_do_not_change(tmp_path: Path) -> None:
    result = weight_distance(_folder(tmp_path / "base", _state()), _folder(tmp_path / "tuned", _moved()))
    # Layer 0: moved by 1 from a norm of sqrt(9 + 16); all: sqrt(1 + 0.25) of sqrt(25 + 25 + 4 + 1 + 1).
    assert result["layers"] == {"0": pytest.approx(0.2), "2": 0.5, "10": 0.0, "embed": 0.0, "other": 0.0}
    assert list(result["layers"]) == ["0", "2", "10", "embed", "other"]
    assert result["total"] == pytest.approx((1.25 / 56) ** 0.5)
    half = {name: tensor.bfloat16() for name, tensor in _moved().items()}
    assert weight_distance(str(tmp_path / "base"), _folder(tmp_path / "sharded", half, shards=3)) == result


def test_a_head_counts_once_also_where_it_is_tied_and_stored(tmp_path: Path) -> None:
    moved = _moved()
    moved["lm_head.weight"] = moved["model.embed_tokens.weight"].clone()
    tied = [_folder(tmp_path / name, state, tied=True) for name, state in (("base", _state()), ("tuned", moved))]
    assert weight_distance(*tied)["total"] == pytest.approx((1.25 / 56) ** 0.5)
    Path(tied[0], "config.json").write_text('{"model_type": "gemma2"}')  # whose class ties it
    assert weight_distance(*tied)["total"] == pytest.approx((1.25 / 56) ** 0.5)
    untied = ({**_state(), "lm_head.weight": torch.tensor([[size]])} for size in (1.0, 2.0))
    heads = [_folder(tmp_path / str(number), state) for number, state in enumerate(untied)]
    assert weight_distance(*heads)["layers"]["other"] == pytest.approx((1 / 2) ** 0.5)
    # Its class ties it, but not its language model.
    Path(heads[0], "config.json").write_text('{"model_type": "internvl", "text_config": {"model_type": "qwen2"}}')
    assert weight_distance(*heads)["layers"]["other"] == pytest.approx((1 / 2) ** 0.5)


def test_a_head_that_the_training_has_untied_is_measured_from_the_embeddings(tmp_path: Path) -> None:
    base = _folder(tmp_path / "base", _state(), tied=True)
    tuned = _folder(tmp_path / "tuned", _state() | {"lm_head.weight": torch.tensor([[3.0, 7.0]])})
    assert weight_distance(base, tuned)["total"] == pytest.approx((9 / (56 + 25)) ** 0.5)


def test_other_names_or_shapes_and_weights_that_are_not_finite_are_an_error(tmp_path: Path) -> None:
    base = _folder(tmp_path / "base", _state())
    fewer = {name: tensor for name, tensor in _state().items() if "norm" not in name}
    with pytest.raises(ModelError, match=r"model\.norm\.weight"):
        weight_distance(base, _folder(tmp_path / "fewer", fewer))
    wider = {**_state(), "model.norm.weight": torch.ones(2)}
    with pytest.raises(ModelError, match=r"model\.norm\.weight is \(2,\).*\(1,\)"):
        weight_distance(base, _folder(tmp_path / "wider", wider))
    broken = {**_state(), "model.norm.weight": torch.tensor([torch.nan])}
    with pytest.raises(ModelError, match="broken: its weights are not finite numbers; train it again with a lower"):
        weight_distance(base, _folder(tmp_path / "broken", broken))


def test_a_model_that_reads_token_ids_as_other_words_is_not_measured_beside_a_base(
    tiny_model: Path, tmp_path: Path
) -> None:
    other = Path(shutil.copytree(tiny_model, tmp_path / "other"))
    assert _distance(str(tiny_model), str(other), ModelConfig(), None) == weight_distance(str(tiny_model), str(other))
    tokenizer = json.loads((other / "tokenizer.json").read_text())
    words = tokenizer["model"]["vocab"]
    first, second = list(words)[-2:]
    words[first], words[second] = words[second], words[first]
    (other / "tokenizer.json").write_text(json.dumps(tokenizer))
    with pytest.raises(ModelError, match=r"other: its vocabulary \(.*\) is not that of model\.path"):
        _distance(str(tiny_model), str(other), ModelConfig(), None)


@pytest.mark.parametrize("shape", [(), (1000, 700)])
def test_a_scalar_and_a_tensor_of_several_parts_count_whole(tmp_path: Path, shape: tuple[int, ...]) -> None:
    old, new = torch.randn(2, *shape, generator=torch.Generator().manual_seed(0))
    folders = [_folder(tmp_path / name, {"w": each.clone()}) for name, each in (("base", old), ("tuned", new))]
    expected = (new.double() - old).norm() / old.double().norm()
    assert weight_distance(*folders)["total"] == pytest.approx(float(expected), rel=1e-12)
