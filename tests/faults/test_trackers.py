"""Trackers have every step once, after their process was killed and the run resumed."""

import signal
from pathlib import Path

import pytest
from tracker_process import KEY, TRACKERS, done, expected, process, stored


@pytest.mark.parametrize("tracker", TRACKERS)
def test_a_store_has_the_numbers_of_metrics_jsonl_once_after_a_kill_and_a_resumption(
    tracker: str, tmp_path: Path
) -> None:
    run = tmp_path / "study"
    assert process(run, tracker, "write:0:5:kill").returncode == -signal.SIGKILL
    points, found = stored(run, tracker, "write:3:8:close")
    metrics = expected(run, tracker)
    assert {step for _, step in metrics} == set(range(10))
    assert {at: metrics[at] for at in metrics if at[0].startswith("evaluation/accuracy")}.keys() == {
        ("evaluation/accuracy", step) for step in (3, 6, 9)
    }
    assert metrics["seconds/wait", 8] == 2.0
    assert points == metrics
    assert str(found["config"]["run.seed"]) == "3"
    assert float(found["config"]["learner.lr"]) == 1e-5
    assert found.get("names", [["study-raft-seed3", "study"]]) == [["study-raft-seed3", "study"]]

    done(run, tracker, "evaluate")
    points, _ = stored(run, tracker, "evaluate")  # as a run does that is resumed after its end
    scores = {key: value for (key, _), value in points.items() if key.startswith("eval/")}
    assert scores == pytest.approx(
        {
            "eval/domain/accuracy": 0.75,
            "eval/mmlu/5-shot/accuracy": 1 / 3,
            "eval/base/domain/accuracy": 0.25,
            "eval/base/ifeval/prompt_strict": 0.5,
        }
    )
    assert {at: value for at, value in points.items() if at[0] not in scores} == metrics

    written = [path for path in tmp_path.rglob("*") if path.is_file() and KEY.encode() in path.read_bytes()]
    assert written == []
