"""The stage that writes the rows of documents reserves only its writer, and keeps unchecked rows apart."""

from dataclasses import replace

from document_files import passage

from actors.synthesis import document_rows
from raft_ray.config import settings
from raft_ray.config.scope import Scope
from raft_ray.documents.collection import Collection
from raft_ray.documents.excerpts import DocumentAnswer
from raft_ray.errors import ModelError
from raft_ray.planning.resources import gpus_needed, stages
from raft_ray.runs.stage_inputs import document_inputs
from raft_ray.storage.hashing import joint_hash
from raft_ray.system.machine import GIB, Machine

KEYS = ["model.path=random:tiny", "data.train=notes.md"]


def test_a_local_writer_has_the_only_gpu_to_itself():
    writer = ["data.documents.writer=large", "refine.models.large={path: 'random:tiny', num_gpus: 1}"]
    config = document_rows._writer_config(settings.load("auto", [*KEYS, *writer]), Machine(64 * GIB, [24 * GIB]))

    assert max(map(gpus_needed, stages(config, Scope.REFINE))) == 1


def test_rows_that_a_model_could_not_check_are_not_cached_as_checked(monkeypatch, capsys):
    config, collection = settings.load("auto", KEYS), Collection()

    def cached_as():
        return document_inputs(config, [], document_rows._reader(config.refine, collection))

    def unavailable(name):
        raise ModelError(f"{name}: the hub does not answer")

    checked = cached_as()
    monkeypatch.setattr(document_rows, "reader_folder", unavailable)

    assert cached_as() != checked
    assert "the hub does not answer" in " ".join("".join(capsys.readouterr()).split())


def test_cached_rows_are_renewed_if_the_same_text_gives_other_answers():
    config, whole = settings.load("auto", KEYS), passage("Not included:\n- Lunch")
    cut = replace(whole, answers=(DocumentAnswer("Lunch"),))

    assert joint_hash(document_inputs(config, [whole], None)) != joint_hash(document_inputs(config, [cut], None))
