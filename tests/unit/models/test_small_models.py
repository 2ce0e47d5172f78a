"""Small models compute where their host says, and give the same results there."""

import pickle
from types import SimpleNamespace
from unittest.mock import Mock

import numpy as np
import pytest
import torch

from raft_ray.config import DEFAULT_NLI_MODEL
from raft_ray.generation.embed import WORDLLAMA
from raft_ray.generation.sentence_encoder import message_embedder
from raft_ray.models import small_models
from raft_ray.models.entailment import NliModel, judged_together
from raft_ray.models.small_models import CALL_ITEMS, GPU_SPARE_BYTES, computed, forward, hosted_by, placed
from raft_ray.models.span_reader import ENGLISH_READER, SpanReader

SENTENCE = "Ada built the mill."


@pytest.mark.parametrize(
    "use",
    [
        lambda: NliModel(DEFAULT_NLI_MODEL).entailments([(SENTENCE, "Ada built something.")]),
        lambda: message_embedder(WORDLLAMA, english=True)([SENTENCE, "mill"]),
        lambda: [span.probability for span in SpanReader(ENGLISH_READER).read([("Who built it?", "", [SENTENCE])])],
    ],
)
def test_each_small_model_sends_a_host_work_that_another_process_can_do(use):
    sent = []

    def host(work):
        sent.append(pickle.dumps(work))
        return pickle.loads(sent[-1])()

    with hosted_by(host):
        there = use()

    assert np.array_equal(there, use())
    assert len(sent) == 1
    assert len(sent[0]) < 1000  # It holds no weights.


def test_a_long_list_is_sent_in_parts_and_computed_here_if_the_host_has_no_process():
    host = Mock(return_value=None)
    with hosted_by(host):
        assert computed(list, range(CALL_ITEMS + 1)) == list(range(CALL_ITEMS + 1))

    assert host.call_count == 2


@pytest.mark.parametrize(("owns_gpu", "free", "moves"), [(True, 2, True), (True, 1, False), (False, 2, False)])
def test_a_small_model_takes_only_the_spare_memory_of_its_own_engines_gpu(monkeypatch, owns_gpu, free, moves):
    monkeypatch.setattr(small_models, "_owns_gpu", owns_gpu)
    monkeypatch.setattr(torch.cuda, "is_available", lambda: True)
    monkeypatch.setattr(torch.cuda, "mem_get_info", lambda: (free * GPU_SPARE_BYTES, 0))
    model = Mock(parameters=lambda: [torch.zeros(4)])
    placed(model)

    assert model.cuda.called == moves


def test_a_small_model_goes_on_on_the_cpu_if_its_gpu_is_full():
    on_cpu = Mock(device=torch.device("cpu"), return_value="output")
    on_gpu = Mock(device=torch.device("cuda"), side_effect=torch.OutOfMemoryError, cpu=lambda: on_cpu)

    assert forward(on_gpu, SimpleNamespace(to=lambda device: {})) == "output"


def test_pairs_that_are_judged_one_by_one_are_classified_in_one_call_with_the_same_results():
    claims = ["Ada built something.", "Ada built nothing.", "The mill is red."]
    alone, model = NliModel(DEFAULT_NLI_MODEL), NliModel(DEFAULT_NLI_MODEL)
    host = Mock(return_value=None)
    with hosted_by(host):
        together = judged_together(lambda: [model.relation(SENTENCE, claim) for claim in claims])

    assert together == [alone.relation(SENTENCE, claim) for claim in claims]
    assert (together, host.call_count) == (["entailment", "contradiction", "neutral"], 1)
