"""A whole run on chats with tools is the same when its learner is killed and the run is resumed."""

import json

import pytest
from chat_fixture import reply, tool_chat, user, with_template
from listener import Listener, once
from rows_fixture import write_jsonl
from run_files import cut_back, lines, outcome

from actors.run import run

pytestmark = pytest.mark.usefixtures("ray_cluster")


def test_chats_with_tools_are_trained_killed_and_resumed_exactly(
    make_config, tiny_model, tmp_path, socket_path, capsys
):
    plain = {"messages": [user("Is it cold?"), reply("A little.")]}
    file = write_jsonl(tmp_path / "chats.jsonl", tool_chat(), plain, tool_chat("cellar"), tool_chat("porch"))
    keys = [f"model.path={with_template(tiny_model, tmp_path / 'model', 'qwen2_5')}", "model.context=1024"]
    keys += [f"data.train={file}", f"data.test={file}", "refine.enabled=true", "distill.target=fused"]
    keys += ["learner.global_batch_size=2", "learner.checkpoint_every=2", "refine.fuser=none", "refine.gap=false"]
    keys += ["eval.enabled=true", "eval.ifeval_rows=0", "eval.domain_rows=null"]
    whole = run(make_config(tmp_path / "whole", *keys)).parent

    assert "4 chats gave 10 examples" in capsys.readouterr().out
    assert json.loads((whole / "refined" / "_summary.json").read_text())["refused"]["tool_call"] == 3
    assert sorted(line["rows"] for line in lines(whole / "metrics.jsonl")) == [4, 4, 6, 6]
    assert json.loads((whole / "eval.json").read_text())["data"]["test_rows"] == 10

    resumed = cut_back(whole, tmp_path / "resumed", 2)
    with Listener(socket_path, once("learner-0", "backward", 3)) as listener:
        run(make_config(resumed, *keys, "run.resume=true"))
    assert len(listener.killed) == 1
    assert outcome(resumed) == outcome(whole)
