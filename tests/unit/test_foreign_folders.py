"""Runs and models of other people get at none of the user's files and secrets."""

import json
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from actors.runtime import cluster
from raft_ray.checks.preflight import preflight
from raft_ray.cli.app import named_config
from raft_ray.cli.export import export_run
from raft_ray.config import ModelConfig, settings
from raft_ray.config.scope import Scope
from raft_ray.data import BadRow, write_bad_rows
from raft_ray.errors import ConfigError, ModelError, RaftError
from raft_ray.generation.cache import CompletionStore
from raft_ray.models import check_weights
from raft_ray.models.locations import copy_files
from raft_ray.storage.files import write_whole
from raft_ray.storage.json_files import append_lines, drop_steps


@pytest.fixture
def secret(tmp_path: Path) -> Path:
    (tmp_path / "private").mkdir()
    (file := tmp_path / "private/keys.json").write_text("secret")
    return file


@pytest.fixture
def model(tiny_model: str, tmp_path: Path) -> Path:
    return Path(shutil.copytree(tiny_model, tmp_path / "model"))


@pytest.mark.parametrize("opens", ["${oc.create:", r"\${oc.create:", "${ oc.decode :", "${oc.${data.train}:"])
def test_no_endpoint_hides_in_a_text(opens: str) -> None:
    hidden = json.dumps({"refine": {"models": {"e": opens + "{base_url:'http://h/v1',model:m}}"}}})
    with pytest.raises(ConfigError, match=r"models\.e: write \$\{oc\.env:NAME\}"):
        settings.load("smoke", ["data.train=create", f"run.overrides.sft={hidden}"])


def test_a_copied_section_keeps_its_references(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("NAME", "made-up-secret")
    config = settings.load("smoke", ["refine.models.a.model=${oc.env:NAME}", "refine.models.b=${refine.models.a}"])
    assert config.refine.models["b"].model == "made-up-secret"
    assert "made-up-secret" not in settings.to_yaml(config)


@pytest.mark.parametrize(
    "override",
    [
        "run.storage=abfs://c@a/p?account_key=SECRET",
        "run.storage=s3://b/p?endpoint_override=https://u:SECRET@h",
        "refine.models.e.base_url=https://h/v1?key=SECRET",
        "refine.models.e={base_url: 'https://u:SECRET@h/v1'",
        "https://u:SECRET@h/a.jsonl",
    ],
)
def test_credentials_are_refused_and_not_repeated(override: str) -> None:
    with pytest.raises(ConfigError) as refused:
        settings.load("smoke", [override])
    assert "SECRET" not in str(refused.value)


def test_a_run_is_one_also_by_a_tilde(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path.parent))
    (tmp_path / "config.yaml").write_text("model: {trust_remote_code: true}")
    with pytest.raises(ConfigError, match="may be another person's"):
        named_config(f"~/{tmp_path.name}", [])


@pytest.mark.parametrize("link", ["report.html", "report.html.new"])
def test_nothing_is_written_through_a_link(tmp_path: Path, secret: Path, link: str) -> None:
    (tmp_path / link).symlink_to(secret)
    write_whole(tmp_path / "report.html", "page")
    assert (secret.read_text(), (tmp_path / "report.html").read_text()) == ("secret", "page")


IN_PLACE: dict[str, Callable[[Path], object]] = {
    "events.jsonl": lambda path: append_lines(path, [{"step": 0}]),
    "metrics.jsonl": lambda path: drop_steps(path, 0),
    "refine_cache.sqlite": lambda path: CompletionStore(path).counts(),
    "logs/driver.log": lambda path: cluster.notices_logged(path.parents[1]).__enter__(),
    "logs/learner-0.log": lambda path: cluster.log_to_file(path.parents[1], "learner-0"),
}
"""Every way in which a run changes a file in place."""


@pytest.mark.parametrize("link", IN_PLACE)
def test_no_file_is_changed_in_place_through_a_link(tmp_path: Path, secret: Path, link: str) -> None:
    for folder in ("run", "elsewhere"):
        (tmp_path / folder).mkdir()
    (tmp_path / "run/logs").symlink_to(tmp_path / "elsewhere")  # Folders may lie on other disks.
    (path := tmp_path / "run" / link).symlink_to(secret)
    with pytest.raises(RaftError, match=rf"{link}: is a link to .*keys\.json; .* put a copy there"):
        IN_PLACE[link](path)
    assert secret.read_text() == "secret"


def test_the_list_of_bad_rows_replaces_a_link_and_takes_any_files_name(tmp_path: Path, secret: Path) -> None:
    (path := tmp_path / "bad_rows.jsonl").symlink_to(secret)
    write_bad_rows([BadRow(3, file="caf\udce9.csv", reason="is empty")], path)
    assert secret.read_text() == "secret"
    assert json.loads(path.read_text()) == {"file": "caf\udce9.csv", "line": 3, "reason": "is empty"}


@pytest.mark.parametrize("link", ["keys.json", "vocab_extra", "additional_chat_templates/a.jinja"])
def test_no_linked_secret_goes_into_a_trained_model(model: Path, secret: Path, tmp_path: Path, link: str) -> None:
    (model / link).parent.mkdir(exist_ok=True)
    (model / link).symlink_to(secret if "." in link else secret.parent)
    with pytest.raises(ModelError, match=f"{link}: a link to"):
        preflight(settings.load("smoke", [f"model.path={model}"]), Scope.TRAIN)
    with pytest.raises(ModelError, match=f"{link}: a link to"):
        copy_files(model.iterdir(), tmp_path / "out")


def test_no_linked_secret_goes_into_an_exported_adapter(secret: Path, tmp_path: Path) -> None:
    (tmp_path / "config.yaml").write_text("extends: smoke\nlearner: {lora: {rank: 2}}")
    (tmp_path / "adapter").mkdir()
    (tmp_path / "adapter/README.md").symlink_to(secret)
    with pytest.raises(ModelError, match=r"README\.md: a link to"):
        export_run(tmp_path, tmp_path / "out", form="adapter")


@pytest.mark.parametrize("hashed", [False, True])
def test_a_model_may_consist_of_links(model: Path, tmp_path: Path, hashed: bool) -> None:
    (links := tmp_path / "links").mkdir()
    for number, file in enumerate(sorted(model.iterdir())):
        (links / file.name).symlink_to(file.rename(model / f"{number:040x}") if hashed else file)
    copy_files(links.iterdir(), tmp_path / "out")
    check_weights(str(tmp_path / "out"), ModelConfig())


def test_neither_index_nor_config_leads_to_a_pickle(model: Path) -> None:
    (index := model / "model.safetensors.index.json").write_text('{"weight_map": {"lm_head.weight": "w.bin"}}')
    with pytest.raises(ModelError, match="would open as a pickle"):
        check_weights(str(model), ModelConfig())
    index.unlink()
    config = json.loads((model / "config.json").read_text()) | {"transformers_weights": "adapter_model.bin"}
    (model / "config.json").write_text(json.dumps(config))
    with pytest.raises(ModelError, match="transformers_weights"):
        check_weights(str(model), ModelConfig())
