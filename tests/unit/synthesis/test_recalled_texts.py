"""The evaluation takes the plain texts that were written for the training from the run's cache."""

from actors.synthesis.written_texts import with_written_texts
from raft_ray.config import settings
from raft_ray.generation.cache import CachedGenerate, CompletionStore
from raft_ray.generation.named_models import generator_identity
from raft_ray.generation.requests import Completion, Request

SAMPLING = {"temperature": 0.9, "max_new_tokens": 8, "seed": 0}


def saying(text):
    return lambda requests, **sampling: [Completion(text) for _ in requests]


def test_known_plain_texts_are_recalled_and_nothing_is_added(tiny_model, tmp_path):
    config = settings.load("raft", [f"run.dir={tmp_path}", f"model.path={tiny_model}"])
    known, new = Request([], text="Peru,"), Request([], text="Chad,")
    chat = Request([{"role": "user", "content": "Where is Peru?"}])

    store, who = CompletionStore(tmp_path / "texts.sqlite"), generator_identity(config, "self")

    def asked(requests, says):
        return [each.text for each in with_written_texts(saying(says), who, store)(requests, **SAMPLING)]

    assert asked([known], "first") == ["first"]
    assert store.stored_keys() == []
    CachedGenerate(saying("stored"), who, store, "x", "rehearsal")([known, chat], **SAMPLING)

    assert asked([known, new], "second") == ["stored", "second"]
    assert asked([new], "third") == asked([chat], "third") == ["third"]
    store.close()
