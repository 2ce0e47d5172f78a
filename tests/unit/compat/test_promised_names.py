"""The Python names that the manual and the examples show keep their places and their parameters."""

import inspect
from pkgutil import resolve_name

import pytest

PROMISED = {
    "api:run": "config overrides train test run_dir resume from_run",
    "api:refine": "config overrides train run_dir resume",
    "api:train": "config overrides train run_dir resume",
    "api:compare": "config overrides train test run_dir resume",
    "api:evaluate": "target overrides test model base run_dir resume",
    "api:ask": "run questions overrides base max_new_tokens",
    "api:load_config": "config overrides",
    **dict.fromkeys(("api:grade", "api:check_rewrite", "api:check_rewording", "api:RunResult"), ""),
    **dict.fromkeys(("errors:RaftError", "errors:ConfigError", "errors:DataError", "errors:ModelError"), ""),
    "config:Config": "",
    "config.settings:load": "preset_or_path overrides",
    "data:read_table": "source config split",
    **dict.fromkeys(("distill.balancers:EmaBalancer", "distill.losses:topk_kl", "generation.embed:make_embedder"), ""),
    **dict.fromkeys(("generation.requests:Completion", "generation.requests:Request", "models.chat:Chat"), ""),
    **{f"models.prompts:{name}": "" for name in ("EncodedRow", "PromptEncoder", "load_teacher_template")},
    **dict.fromkeys(("refine.refiner:Refiner", "refine.refiner:unrefined", "refine.roles:load_templates"), ""),
    "synthesis.interface:Synthesis": "rows",
    "refine.judges:Case": "question gold candidate",
}


@pytest.mark.parametrize(("name", "parameters"), PROMISED.items())
def test_a_documented_name_takes_its_documented_parameters(name, parameters):
    value = resolve_name(f"raft_ray.{name}")

    assert callable(value)
    if parameters:
        assert [
            each for each in inspect.signature(value).parameters if each in parameters.split()
        ] == parameters.split()
