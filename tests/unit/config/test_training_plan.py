"""The plan of a training: its streams, the roles that follow from them, and the name of what it trains."""

from dataclasses import FrozenInstanceError

import pytest

from raft_ray.config import Response, plan_training, settings
from raft_ray.config.references import shown
from raft_ray.config.streams import TABLE, Stream, training_label
from raft_ray.report.words import method_label, shown_name

NO_KL = "distill.balance=fixed distill.fixed_lambda=0"
REHEARSAL = "distill.rehearsal.rows=2"


@pytest.mark.parametrize(
    ("response", "roles"),
    [(Response.none, (False, False)), (Response.stored, (True, False)), (Response.sampled, (True, True))],
)
@pytest.mark.parametrize("preset", ["sft", "raft"])
def test_the_roles_follow_from_the_streams_whatever_the_method_is(preset, response, roles):
    plan = plan_training(settings.load(preset), [TABLE, Stream(name="other", rows=1, response=response)])

    assert (plan.uses_teachers, plan.uses_engines) == roles


def test_a_plan_neither_changes_nor_follows_its_config():
    config = settings.load("raft")
    plan = config.plan
    config.learner.lr, config.learner.lora.rank, config.distill.top_k = 1.0, 4, 7

    assert plan == settings.load("raft").plan
    with pytest.raises(FrozenInstanceError):
        plan.seed = 1


@pytest.mark.parametrize(
    ("keys", "label"),
    [
        ("", "RAFT"),
        (REHEARSAL, "RAFT+"),
        (f"{REHEARSAL} distill.target=gold", "RAFT stage 2"),
        (NO_KL, "RAFT stage 1"),
        (f"{REHEARSAL} {NO_KL}", "SDFT+"),
        (f"{REHEARSAL} {NO_KL} distill.target=gold", "SFT+"),
        ("distill.method=sdft_plus", "SDFT+"),
        ("distill.method=sft_plus", "SFT+"),
    ],
)
def test_only_a_run_with_both_stages_is_called_raft_and_all_keep_its_key(keys, label):
    config = settings.load("raft", keys.split())
    name = shown_name(config.distill.method.value, shown(config))

    assert (name, method_label(name), training_label(shown(config.distill))) == ("raft", label, label)


def test_a_recipe_of_auto_keeps_its_additions_as_the_row_raft_and_gives_none_to_sft():
    config = settings.load("raft", ["distill.method=sft_plus", REHEARSAL, "run.baselines=[raft,sft]"])

    assert config.run.baselines == ["sft"]
    assert settings.for_method(config, "raft").plan == config.plan
    assert len(settings.for_method(config, "sft").plan.streams) == 1
