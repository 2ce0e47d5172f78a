"""A damped LoRA adapter under ZeRO-3 on two ranks: resumed, and exported as an ordinary adapter."""

import pytest
import torch
from rehearsal_fixture import OWN, given
from run_files import cut_back, lines, outcome, run
from safetensors.torch import load_file

from actors.distill.adapter_export import export_adapter

pytestmark = [pytest.mark.usefixtures("ray_cluster"), pytest.mark.timeout(1200)]


def test_a_damped_adapter_is_sharded_resumed_and_exported(make_config, tmp_path, tiny_model):
    keys = [*OWN, given(tmp_path), "distill.damping.rank=8", "learner.lora.rank=2", "learner.lora.alpha=2"]
    keys += ["learner.lora.target_modules=[down_proj]", "learner.zero_stage=3", "learner.num_workers=2"]
    keys += ["teacher.place=learner", "sync.adapter=hot", "learner.max_steps=3", "learner.checkpoint_every=2"]
    keys += ["distill.neighbours.rows=1", "distill.neighbours.count=0", "distill.neighbours.general=4"]
    config = make_config(tmp_path / "whole", *keys)
    whole = run(config)
    resumed = run(make_config(cut_back(whole, tmp_path / "resumed", 2), *keys, "run.resume=true"))

    assert outcome(resumed) == outcome(whole)
    assert [line["neighbours_rows"] for line in lines(whole / "metrics.jsonl")] == [1, 1, 1]
    export_adapter(config, tmp_path / "exported", merged=False, step=3)
    adapter = load_file(whole / "adapter/adapter_model.safetensors")
    torch.testing.assert_close(load_file(tmp_path / "exported/adapter_model.safetensors"), adapter)
    layer = "model.layers.1.mlp.down_proj"
    before, after = (load_file(each / "model.safetensors")[f"{layer}.weight"] for each in (tiny_model, whole / "model"))
    down, up = (adapter[f"base_model.model.{layer}.lora_{part}.weight"] for part in "AB")
    assert not torch.allclose(after, before.float(), atol=1e-4)
    torch.testing.assert_close(after, before + up @ down)
