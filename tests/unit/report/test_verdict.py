"""The report's figures in words: its verdict, and where the time went."""

from pathlib import Path
from typing import Any

import pytest

from raft_ray.config import Config
from raft_ray.report import timing
from raft_ray.report.inputs import Run
from raft_ray.report.next_commands import next_commands
from raft_ray.report.verdict import verdict


def measured(accuracy: float, drift: float, words: float = 100.0, n: int = 200) -> dict[str, Any]:
    """A method that is right on the first `accuracy * n` of the questions."""
    correct = [i < accuracy * n for i in range(n)]
    return {
        "domain": {"accuracy": accuracy, "n": n, "correct": correct},
        "drift": {"kl": drift},
        "length": {"words_mean": words},
    }


def test_a_loss_is_called_a_loss() -> None:
    methods = {"base": measured(0.2, 0), "sft": measured(0.6, 0.1), "raft": measured(0.3, 0.4, words=20)}
    found = verdict("raft", methods)
    assert found.headline == "RAFT learned the domain: 30% right (base 20%, SFT 60%)."
    assert [claim.tone for claim in found.claims] == ["bad", "bad", "bad", "even"]
    assert "30.0 points below SFT" in found.claims[0].text
    assert "4 times more than SFT" in found.claims[1].text
    assert "keep 20% of the base's length" in found.claims[2].text


@pytest.mark.parametrize(("accuracy", "did"), [(0.21, "did not clearly learn"), (0.1, "got worse on")])
def test_the_domain_counts_as_learned_only_beyond_chance(accuracy: float, did: str) -> None:
    methods = {"base": measured(0.2, 0), "sft": measured(0.2, 0.4), "raft": measured(accuracy, 0.05)}
    assert verdict("raft", methods).headline.startswith(f"RAFT {did} the domain")


def test_a_difference_within_chance_is_no_difference() -> None:
    def claim(accuracy: float, sft: dict[str, Any]) -> tuple[str, str]:
        first = verdict("raft", {"sft": sft, "raft": measured(accuracy, 0)}).claims[0]
        return first.tone, first.text.rpartition(". ")[2]

    assert claim(0.5, measured(0.4, 0)) == ("good", "10.0 points above SFT (p < 0.001).")
    # Two of 200 questions answered by one alone: p = 0.5 by the sign test.
    assert claim(0.41, measured(0.4, 0)) == ("even", "1.0 points above SFT (within chance, p = 0.5).")
    assert claim(0.5, {"domain": None}) == ("even", "Domain accuracy 50% on 200 questions.")


def trained(seconds: dict[str, float], **config: Any) -> Run:
    """A run of one step."""
    return Run(Path(), "raft", config, {"raft": [{"step": 0, "seconds": seconds}]})


def wall(run: Run) -> dict[str, float]:
    """The step's wall time by phase, without those that took none."""
    found = timing.times(run, "raft")[1].loc[0]
    return found[found != 0].to_dict()


def test_wall_time_counts_hidden_work_only_as_far_as_the_learner_waited() -> None:
    seconds = {"rollout": 3.0, "teacher": 1.0, "wait": 2.0, "forward_backward": 4.0, "total": 6.5}
    split = wall(trained(seconds))
    assert split == {"rollout": 1.5, "teacher": 0.5, "forward_backward": 4.0, "other": 0.5}
    assert sum(split.values()) == 6.5


def test_the_teachers_work_in_the_learners_is_no_part_of_their_wait() -> None:
    seconds = {"rollout": 3.0, "teacher": 1.0, "wait": 2.0, "forward_backward": 4.0, "total": 7.5}
    run = trained(seconds, teacher={"place": "learner"}, run={"overrides": {"opd": {"teacher": {}}}})
    assert wall(run) == pytest.approx({"rollout": 2.0, "teacher": 1.0, "forward_backward": 4.0, "other": 0.5})
    said = timing.time_parts(run)[-1][1]
    assert said.startswith("Rollout and loading weights run beside the learner.")
    assert said.endswith("Hidden behind other work: RAFT 33%.")
    assert timing.remote_phases(run, "opd") == timing.remote_phases(run, "raft") == ["rollout", "load"]
    run.config["run"]["overrides"]["opd"] = {"teacher": {"place": "own"}}
    assert timing.remote_phases(run, "opd") == [*timing.REMOTE_PHASES]


def test_wall_time_without_overlap_is_what_was_recorded() -> None:
    seconds = {"wait": 0.5, "forward_backward": 4.0}
    assert wall(trained(seconds | {"total": 5.0})) == {**seconds, "other": 0.5}
    # The total is a sum in another order.
    rounded = {"wait": 0.3, "forward_backward": 0.2, "optimizer": 0.1}
    assert wall(trained(rounded | {"total": 0.1 + 0.2 + 0.3})) == rounded


@pytest.mark.parametrize(
    ("questions", "before", "after", "tone"), [(5, 0.8, 0, "bad"), (40, 0.75, 0.5, "bad"), (5, 0.8, 0.6, "even")]
)
def test_a_model_that_got_worse_on_the_domain_is_red(questions, before, after, tone):
    methods = {"base": measured(before, 0, n=questions), "raft": measured(after, 0.01, n=questions)}
    found = verdict("raft", methods)

    assert found.tone == tone
    assert ("got worse" in found.headline) == (tone == "bad")


def on_faq(recalled, right=0.85, n=30):
    """A model's scores on a table without real questions."""
    recall = {"accuracy": recalled, "n": n, "correct": [i < recalled * n for i in range(n)], "missed": []}
    written = {"recall": recall, "search": measured(0.9, 0)["domain"], "questions": {"source": "reworded", "n": 200}}
    return measured(right, 0.01) | written


def test_without_real_questions_the_headline_has_the_rows_as_written_and_the_difference_from_search():
    found = verdict("raft", {"base": on_faq(0, right=0.02), "raft": on_faq(1.0)})

    assert all(figure in found.headline for figure in ("100%", "5 points below search"))
    assert "85%" not in found.headline
    assert found.claims[0].text.startswith("Accuracy on model-written messages 85%")
    assert found.tone == "even"


@pytest.mark.parametrize(("recalled", "n", "tone"), [(0.44, 30, "bad"), (0.8, 30, "even"), (0.5, 2, "even")])
def test_a_table_that_is_far_from_learned_is_red_and_gets_no_command_to_serve_it(recalled, n, tone):
    found = verdict("raft", {"base": on_faq(0, right=0.02, n=n), "raft": on_faq(recalled, n=n)})

    assert found.tone == tone
    assert ("raft-ray serve" in "".join(next_commands(Config(), Path("run"), found))) == (tone == "even")


def test_lengths_that_were_all_cut_off_get_no_green_mark():
    def tones(cut):
        methods = {name: measured(0.2, 0.1) | {"truncated": {"general": cut}} for name in ("base", "raft")}
        return [claim.tone for claim in verdict("raft", methods).claims if "general questions" in claim.text]

    assert (tones(0.0), tones(1.0)) == (["good"], ["even"])
