"""Programs that were written against the first release compute what they did, with a `DeprecationWarning`."""

import math
import pickle
from dataclasses import replace
from importlib import import_module
from types import SimpleNamespace

import pytest
import torch
from fake_models import letters
from raft_ray.data.messages import read_chat

from raft_ray.compat.old_fields import with_old_fields
from raft_ray.compat.old_names import MOVED, MOVED_MODULES, REMOVED
from raft_ray.config import DataConfig, Graphs, LearnerConfig, RefineConfig
from raft_ray.data import Row

pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning")


def old(name):
    module, _, attribute = name.rpartition(".")
    return getattr(import_module(module), attribute)


@pytest.mark.parametrize("name", sorted(MOVED))
def test_a_moved_name_warns_its_caller_of_its_successor(name):
    with pytest.warns(DeprecationWarning, match=f"use {MOVED[name].replace(':', '.')}") as warned:
        old(name)
    assert __file__ in [each.filename for each in warned]


@pytest.mark.parametrize("name", REMOVED)
def test_a_name_that_cannot_be_served_names_its_successor(name):
    with pytest.raises(ImportError, match=REMOVED[name]):
        old(name)


def test_the_contracts_keep_their_keywords_and_members():
    from raft_ray.losses import EmaBalancer, sft_loss
    from raft_ray.pipeline import Capacity

    from raft_ray.refine import key_facts, semantic_filter

    loss = sft_loss(torch.zeros(1, 8), torch.ones(4, 8), torch.tensor([3]), torch.ones(1), chunk=1)
    assert float(loss) == pytest.approx(math.log(4))
    balancer = pickle.loads(pickle.dumps(EmaBalancer()))
    assert (balancer.max_lambda, balancer.update(2.0, 0.5)) == (None, pytest.approx(4))
    assert Capacity(batch=4, max_staleness=2).oldest_version(5) == 3
    assert semantic_filter(gold_embeddings=[[1, 0]], rewrite_embeddings=[[4, 3]], tau=0.8)[0].tolist() == [0.8]
    assert key_facts("Paris") == key_facts.key_facts("Paris")


def test_sections_and_settings_keep_their_old_fields():
    from raft_ray import settings

    data = DataConfig()
    assert (replace(data, prompt_field="q").columns.prompt, data.prompt_field) == ("q", "prompt")
    assert LearnerConfig(batch=2, graphs=Graphs.hold) == LearnerConfig(global_batch_size=2, graphs=Graphs.keep_graph)
    config = settings.load("smoke")
    config.learner.workers = 2
    settings.check(config, trains=False)
    assert settings.flatten(config)["learner.workers"] == config.learner.num_workers == 2
    assert settings.required_resources(config) == (5, 0)
    assert settings.distils(config)


def test_the_old_refiner_takes_models_and_judges_and_returns_rows():
    from raft_ray.refine.prompts import RefinePrompts

    from raft_ray.refine import Generation, Refiner
    from raft_ray.refine.judges import make_judges

    def model(asks, **_):
        return [Generation("Its symbol is Au." if ask.draw else "The symbol is Au.") for ask in asks]

    embedder, prompts = SimpleNamespace(embed=letters), RefinePrompts("{prompt} {answer}", "{prompt} {rewrite}")
    roles = {"rewriter": model, "fuser": model, "judges": make_judges(["key_facts"], embedder)}
    refiner = Refiner(RefineConfig(tau=0, candidate_rewrite=False), seed=0, embedder=embedder, prompts=prompts, **roles)
    (row,) = refiner.refine([Row(0, 1, [{"role": "user", "content": "Gold?"}], "Au", ["Au"])])

    assert (row["rewrite"], row["fused"]) == ("The symbol is Au.", "Its symbol is Au.")


def test_domains_give_their_rows_by_split():
    from raft_ray import domains

    assert domains.DOMAINS["chemistry"]("test") == domains.chemistry.rows("test") == domains.load("chemistry", "test")


def test_status_has_the_old_field_beside_the_new():
    assert with_old_fields({"queue": {"quarantined": 3}}) == {"queue": {"quarantined": 3, "set_aside": 3}}


@pytest.mark.parametrize("field", ["name", "reasoning_content"])
def test_a_field_of_a_message_that_was_dropped_is_dropped_with_a_warning(field, capsys):
    assert read_chat([{"role": "user", "content": "Hi", field: "x"}], "messages") == [{"role": "user", "content": "Hi"}]
    assert f"'{field}', which is left out" in capsys.readouterr().err


@pytest.mark.parametrize(("before", "now"), MOVED_MODULES.items())
def test_a_moved_module_serves_all_its_names(before, now):
    names = {name: value for name, value in vars(import_module(now)).items() if not name.startswith("_")}
    with pytest.warns(DeprecationWarning, match=f"use {now}"):
        assert all(old(f"{before}.{name}") is value for name, value in names.items())
    assert names.keys() <= set(import_module(before).__all__)


@pytest.mark.parametrize("name", sorted({name.rpartition(".")[0] for name in MOVED} | MOVED_MODULES.keys()))
def test_an_old_module_is_an_attribute_of_its_package_without_an_import(name, monkeypatch):
    package, _, attribute = name.rpartition(".")
    monkeypatch.delitem(vars(import_module(package)), attribute, raising=False)
    assert old(name) is import_module(name)
