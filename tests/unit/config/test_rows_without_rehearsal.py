"""A baseline or a row of a comparison may turn rehearsal off, whatever `auto` has built on it."""

from raft_ray.config import settings


def test_neighbours_and_damping_go_with_the_rehearsal():
    config = settings.load("raft", ["distill.rehearsal.rows=1", "distill.neighbours.rows=6", "distill.damping.rank=8"])

    for rows, expected in ((0, (0, 0)), (2, (6, 8))):
        distill = settings.for_method(config, "raft", {"distill": {"rehearsal": {"rows": rows}}}).distill
        assert (distill.neighbours.rows, distill.damping.rank) == expected
