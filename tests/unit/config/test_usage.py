"""Keys of parts that are off. That they change no training is shown by resumed runs, in `tests/faults`."""

import pytest
from own_config import fine, other_values, with_unused_changed

from raft_ray.checks.notes import idle_keys, unlike_presets
from raft_ray.config import Config, settings
from raft_ray.config.keys import keys
from raft_ray.config.resume import model_settings
from raft_ray.config.usage import _parts, unused

SFT, REHEARSAL = "distill.method=sft", "distill.rehearsal.rows=4"


def test_every_part_names_keys_that_are_there() -> None:
    starts = [start for _, _, starts in _parts(Config()) for start in starts.split()]
    assert len(set(starts)) == len(starts)
    assert [start for start in starts if not any(key.startswith(start) for key in keys())] == []


@pytest.mark.parametrize(
    "method",
    [
        SFT,
        f"{SFT} {REHEARSAL}",
        "distill.method=sdft refine.fuser=none",
        "distill.balance=fixed distill.fixed_lambda=0 refine.enabled=false",
    ],
)
def test_no_unused_key_turns_a_part_on_so_that_a_resumed_run_would_not_see_it(method: str) -> None:
    config = fine(*method.split())
    idle = unused(config).keys()
    assert [key for key in idle if any(unused(made).keys() != idle for made in other_values(config, key))] == []
    changed = with_unused_changed(config)
    assert changed != config
    assert model_settings(changed) == model_settings(config)


@pytest.mark.parametrize(
    ("off", "key", "on"),
    [
        ("", "distill.fixed_lambda=0.3", "distill.balance=fixed"),
        (f"{SFT} {REHEARSAL}", "distill.balance=fixed", "distill.method=raft"),
        ("", "distill.rehearsal.max_drift=0.02", REHEARSAL),
        ("", "distill.rehearsal.front_load=0.5", REHEARSAL),
        ("distill.balance=fixed", "distill.max_lambda=0.5", "distill.balance=ema"),
        (SFT, "distill.temperature=2.0", REHEARSAL),
        (f"{SFT} refine.gap=false", "teacher.path=acme/other", "distill.method=opd"),
        ("distill.method=opd refine.gap=false", "teacher.template=mine.txt", "refine.gap=true"),
        (f"{SFT} {REHEARSAL}", "rollout.max_new_tokens=77", "distill.method=raft"),
        (f"{SFT} {REHEARSAL} distill.rehearsal.kind=replay", "rollout.top_p=0.5", "distill.rehearsal.kind=rollout"),
        (SFT, "rollout.actors=7", "eval.every=5"),
        (f"{SFT} refine.enabled=false", "refine.tau=0.1", "refine.enabled=true"),
        ("refine.enabled=false", "refine.embedder=acme/embedder", REHEARSAL),
        ("refine.fuser=none", "refine.candidates=7", "refine.fuser=self"),
        ("distill.method=sdft refine.gap=false", "teacher.path=acme/other", "refine.gap=true"),
        (SFT, "sync.max_staleness=2", f"{REHEARSAL} distill.rehearsal.kind=replay_kl"),
        ("", "eval.validation_rows=7", "eval.every=5"),
        ("", "eval.task_rows=7", "eval.tasks=[mmlu]"),
        ("", "eval.judge_max_new_tokens=7", "eval.judges=[self]"),
    ],
)
def test_a_key_of_a_part_that_no_method_has_is_told(off: str, key: str, on: str) -> None:
    without, having = (settings.load("raft", f"{off} {key} {more}".split()) for more in ("", on))
    (note,) = idle_keys([without, without])
    assert note.startswith(f"{key}: without effect; needs ")
    assert not list(idle_keys([without, having]))


@pytest.mark.parametrize(
    ("off", "key", "advice"),
    [
        ("distill.balance=fixed distill.fixed_lambda=0", "distill.temperature=2.0", "distill.fixed_lambda above 0"),
        ("distill.balance=fixed distill.fixed_lambda=0", "rollout.top_p=0.5", "distill.fixed_lambda above 0"),
        ("refine.enabled=false", "refine.candidates=7", "stage 1 (refine.enabled=true)"),
    ],
)
def test_the_advice_is_not_what_is_set_already(off: str, key: str, advice: str) -> None:
    (note,) = idle_keys([settings.load("raft", f"{off} {key}".split())])
    assert note.startswith(f"{key}: without effect; needs {advice}")


def test_nothing_is_told_of_what_a_preset_brings_nor_of_what_an_evaluation_takes() -> None:
    for preset in settings.presets():
        assert not list(idle_keys([settings.load(preset, [SFT, "rollout.threads=1", "teacher.tokens=77"])])), preset


def test_a_value_of_one_row_that_it_does_not_read_is_told_though_another_row_reads_its_own() -> None:
    raft = settings.load("raft", ["distill.rehearsal.rows=4"])
    replay = settings.for_method(raft, "sft", {"distill": {"rehearsal": {"kind": "replay"}}})
    (note,) = idle_keys([raft, replay])
    assert note.startswith("distill.rehearsal.kind=replay: without effect; needs rehearsal")


def test_a_method_that_lacks_what_its_own_preset_sets_gets_a_note() -> None:
    def noted(*methods: Config) -> list[str]:
        return [note.partition(":")[0] for note in unlike_presets(list(methods))]

    raft = fine()
    opd, sdft = (settings.for_method(raft, name) for name in ("opd", "sdft"))
    assert noted(raft, opd, sdft) == ["distill.max_lambda=null"]
    assert noted(sdft) == ["refine.fuser=self"]
    assert [name for name in settings.presets() if noted(settings.load(name))] == []
