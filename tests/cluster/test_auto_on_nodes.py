"""The preset `auto` plans for the nodes of the cluster that it joins, from a head that has no GPU."""

import ray
from nodes import running_nodes
from ray.util.placement_group import placement_group

from actors.runtime.cluster import cluster
from raft_ray.api.command_configs import ready
from raft_ray.planning.resources import stage2


def test_a_job_plans_for_the_gpus_that_workers_declare_and_ray_places_its_roles(forks, tmp_path, capsys):
    rows = tmp_path / "train.csv"
    rows.write_text("question,answer\n" + "".join(f"Where is item {n}?,Room {n}\n" for n in range(16)))
    with running_nodes(0) as (nodes, _):
        for _ in range(2):
            nodes.add_node(num_cpus=3, num_gpus=2)
        ray.shutdown()  # A submitted job knows the cluster by RAY_ADDRESS alone.

        keys = ["model.path=random:tiny", f"data.train={rows}"]
        default = ready("run", "auto", keys, False, str(tmp_path / "run"))
        config = ready("run", "auto", [*keys, "distill.balance=ema"], False, str(tmp_path / "run"))

        assert not ray.is_initialized()
        assert "Of the cluster's 4 GPUs, the run uses 4 and trains on 2" in capsys.readouterr().out
        assert not default.plan.uses_engines
        assert default.learner.num_workers >= config.learner.num_workers
        with cluster(config):
            bundles = [
                {"CPU": group.cpus, "GPU": group.gpus} for group in stage2(config.plan) for _ in range(group.count)
            ]
            assert placement_group(bundles).wait(120)
