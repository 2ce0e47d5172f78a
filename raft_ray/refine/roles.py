"""Resolves and validates the models and prompt files of stage 1's roles.

A run records the prompt files with their hashes. `refine.rewriter`, `refine.fuser` and `refine.judges` take these
names:

| name | who |
|---|---|
| `self` | the original model, `model.path`, on engines of this run |
| a key of `refine.models` | a model on engines of this run (`path`), or behind an endpoint (`base_url`) |
| `embedding`, `key_facts`, `exact` | a judge that is no model |
| `module:function` | a judge of the user's own |
| `none` | nobody: no fusion |
"""

from collections.abc import Sequence
from dataclasses import replace

from raft_ray.config import Config, RefineConfig, RefineModelConfig
from raft_ray.config.import_paths import is_import_path
from raft_ray.config.keys import nearest
from raft_ray.config.refine import FALLBACK, SELF
from raft_ray.errors import ConfigError
from raft_ray.generation.few_shot import load_examples
from raft_ray.generation.named_models import api_key
from raft_ray.models.templates import load_prompt
from raft_ray.refine.imported_judges import import_judge
from raft_ray.refine.judges import JUDGE_FIELDS, JUDGES
from raft_ray.refine.rewrite_prompts import EXAMPLES
from raft_ray.storage.files import split_uri

NONE = "none"
FALLBACK_CONTEXT = 2048
"""The context of `refine.fallback_model`. A row that does not fit keeps its gold answer."""


def check_refine(refine: RefineConfig) -> None:
    """Validates the rewriter, fuser, judges, models and prompt files configured for answer refinement (stage 1).

    Raises `ConfigError`.
    """
    check_models(refine, models_used(refine))
    models = [SELF, *refine.models]
    _check_names("refine.rewriter", [refine.rewriter], models)
    _check_names("refine.fuser", [refine.fuser], [*models, NONE])
    if not refine.judges and refine.fuser != NONE:
        raise ConfigError(f"refine.judges: none named; take one or more of {', '.join([*JUDGES, *models])}")
    imported = list(filter(is_import_path, refine.judges))
    _check_names("refine.judges", refine.judges, [*JUDGES, *models, *imported])
    for path in imported:
        import_judge(path)
    if refine.grader is not None:
        import_judge(refine.grader, "refine.grader")
    load_templates(refine)


def check_models(refine: RefineConfig, used: Sequence[str]) -> None:
    """Validates the entries of `refine.models`.

    Raises:
        ConfigError: if an entry is incomplete or contradictory, or an endpoint in `used` has no API key in the
            environment.
    """
    for name, model in refine.models.items():
        key = f"refine.models.{name}"
        here, remote = model.path is not None, model.base_url is not None
        both = "both are set" if here else "neither is set"
        extra = "model" if model.model is not None else "api_key_env"
        parallel, address = model.tensor_parallel, split_uri(model.base_url or "")
        wrong = {
            f": the name {name} is taken; choose another": name in (SELF, NONE, *JUDGES),
            f": needs path (engines of this run) or base_url (an endpoint), and {both}": here == remote,
            f".{extra}: is for endpoints, and the model runs here (path); leave it out": (
                here and (model.model is not None or model.api_key_env is not None)
            ),
            ".thinking: is for models that run here (path); an endpoint has its own settings": (
                remote and model.thinking
            ),
            f".tensor_parallel={parallel}: needs as many GPUs per engine; set {key}.num_gpus={parallel}": (
                max(parallel, model.num_gpus) > 1 and model.num_gpus != parallel
            ),
            ".base_url: must be an address such as http://localhost:8000/v1": (
                remote and not (address and address.scheme in ("http", "https") and address.hostname)
            ),
            f".base_url: must hold no query; name the key with {key}.api_key_env": bool(address and address.query),
            ".model: not set; it is the model's name at the endpoint": remote and not model.model,
        }
        for message, earned in wrong.items():
            if earned:
                raise ConfigError(f"{key}{message}")
        if remote and name in used:
            api_key(key, model)


def check_model_judges(key: str, judges: Sequence[str], refine: RefineConfig) -> None:
    """Raises `ConfigError`, naming the config `key`, unless each judge is `self` or a valid entry of
    `refine.models`.
    """
    check_models(refine, judges)
    _check_names(key, judges, [SELF, *refine.models])


def models_used(refine: RefineConfig) -> list[str]:
    """Returns the distinct names of the language models that rewrite, merge or judge answers before training.

    The list is empty if answer refinement (stage 1) is disabled.
    """
    return [name for name in refine.roles if name not in JUDGES and not is_import_path(name)]


def local_models(refine: RefineConfig) -> list[str]:
    """Returns the names of the answer refinement models that run on this run's vLLM engines, not behind an API."""
    return refine.local_models


def with_fallback_rewriter(config: Config) -> Config:
    """Returns a copy of `config` in which `refine.fallback_model` rewrites, on the resources of the original model."""
    refine = config.refine
    engine = config.refining_engine
    model = RefineModelConfig(
        path=refine.fallback_model,
        actors=refine.actors,
        num_cpus=engine.num_cpus,
        num_gpus=min(1.0, engine.num_gpus),
        context=FALLBACK_CONTEXT,
    )
    return replace(config, refine=replace(refine, rewriter=FALLBACK, models={**refine.models, FALLBACK: model}))


def load_templates(refine: RefineConfig) -> dict[str, str]:
    """Loads the unfilled prompt templates that stage 1 needs.

    Returns:
        The texts by name: `rewrite`, plus `fuse` if there is a fuser, `judge` if a judge is a language model, `solve`
            with `refine.solve`, and `examples` with `refine.by_kind`.

    Raises:
        ConfigError: if a prompt file is missing or invalid. It names the config key.
    """
    fields: dict[str, tuple[str, ...]] = {"rewrite": ("prompt", "answer")}
    if refine.solve:
        fields["solve"] = ("prompt", "answer")
    if refine.fuser != NONE:
        fields["fuse"] = ("prompt", "answer", "rewrite")
        if not all(name in JUDGES or is_import_path(name) for name in refine.judges):
            fields["judge"] = JUDGE_FIELDS
    keys = {name: f"{name}_prompt" for name in fields}
    texts = {name: load_prompt(getattr(refine, key), fields[name], f"refine.{key}") for name, key in keys.items()}
    if refine.by_kind and refine.rewrite_prompt == RefineConfig.rewrite_prompt:
        texts[EXAMPLES] = load_examples()
    return texts


def _check_names(key: str, names: Sequence[str], known: list[str]) -> None:
    for name in names:
        if name not in known:
            hint = f"there are {', '.join(known)}; a model of your own is named in refine.models"
            raise ConfigError(f"{key}={name}: unknown name ({hint}){nearest(name, known)}")
    if len(set(names)) < len(names):
        raise ConfigError(f"{key}={list(names)}: a judge is named twice; each name counts once")
