"""What `raft-ray status` shows of a run."""

from io import StringIO
from typing import Any

from rich.console import Console

from raft_ray.runs.status import status_view

ACTOR = ("name", "node", "state", "seconds", "version", "rows", "restarts")


def shown(**changes: Any) -> str:
    status: dict[str, Any] = {
        "step": 7,
        "steps": 60,
        "version": 7,
        "last": {"staleness": 0.5, "staleness_max": 1},
        "error": None,
        "actors": [
            dict(zip(ACTOR, ("rollout-0", "a", "generate", 3.4, 7, 56, 0), strict=True)),
            dict(zip(ACTOR, ("teacher-0", "b", "idle", 0.2, None, 48, 2), strict=True)),
        ],
        "learners": 2,
        "ranks": [{"name": "learner-0", "state": "trains step 7", "seconds": 12.0}],
        "waits_for_room": None,
        "queue": {"in_flight": 8, "ready": 16, "limit": 32, "came_back": 0, "quarantined": 0},
        "rates": {"steps_per_minute": 8.25, "rows_per_second": 2.2, "tokens_per_second": 91.0},
        "advice": "Rollouts are the bottleneck",
        **changes,
    }
    console = Console(width=160, record=True, file=StringIO())
    console.print(status_view(status))
    return console.export_text()


def test_it_shows_progress_actors_queue_rates_and_advice() -> None:
    text = shown()
    assert "step 7 of 60, weights of version 7, 2 learners: 8.2 steps/min, 2.20 rows/s, 91 tokens/s" in text
    assert "staleness 0.5 (most 1)" in text
    assert "rehearsal" not in text
    assert "rehearsal KL 0.013" in shown(last={"rehearsal_kl": 0.0125})
    rows = [[cell.strip() for cell in line.strip("│").split("│")] for line in text.splitlines() if line[0] == "│"]
    assert rows == [
        ["rollout-0", "a", "generate", "3", "7", "56", "0"],
        ["teacher-0", "b", "idle", "0", "-", "48", "2"],
        ["learner-0", "-", "trains step 7", "12", *"---"],
    ]
    assert "8 in flight, 16 ready, 24 of 32 slots taken\n" in text
    assert "Rollouts are the bottleneck" in text
    assert "stopped" not in text


def test_it_shows_what_went_wrong() -> None:
    queue = {"in_flight": 8, "ready": 0, "limit": 32, "came_back": 4, "quarantined": 1}
    text = shown(error="rollout-0 on a died", queue=queue, waits_for_room="42 of 50 wait for room")
    assert "rollout actors: 42 of 50 wait for room" in text
    assert "stopped: rollout-0 on a died" in text
    assert "4 came back from a lost actor, 1 quarantined (quarantined.jsonl)" in text


def test_it_shows_the_last_evaluation_and_the_one_that_goes_on() -> None:
    line = {"step": 40, "accuracy": 0.61, "drift": 0.123, "of_base": {"accuracy": 1.7, "words": 0.98, "ifeval": None}}
    text = shown(evaluation=line, evaluating={"step": 60, "done": 32, "total": 188})
    assert "evaluation of step 40: accuracy 61.0%, drift 0.123 (of the base's: accuracy 170%, words 98%)" in text
    assert "evaluates step 60: 32 of 188 answers" in text
    assert "evaluat" not in shown(evaluation=None, evaluating=None)


def test_a_run_that_has_just_begun_and_one_without_actors_can_be_shown() -> None:
    assert "1 learner\n" in shown(last=None, rates={}, advice=None, learners=1)
    assert "slots" not in shown(actors=[], ranks=[], advice=None)
