"""Serves the Python names of earlier releases, each with a `DeprecationWarning`. A later move is one line in `MOVED`.

`raft_ray/__init__.py` installs an import hook. It makes a module that no longer exists, and gives a `__getattr__` to a
module that has lost a name or a submodule.
"""

from __future__ import annotations

import sys
import warnings
from collections.abc import Callable
from functools import partial, wraps
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from pkgutil import resolve_name
from types import ModuleType
from typing import Any, TypeVar, cast

AnyFunction = TypeVar("AnyFunction", bound=Callable[..., Any])


def _all_moved(old: str, new: str, names: str) -> dict[str, str]:
    return {f"{old}.{name}": f"{new}:{name}" for name in names.split()}


def _modules_moved(old: str, new: str, names: str) -> dict[str, str]:
    return {f"{old}.{name}": f"{new}.{name}" for name in names.split()}


MOVED = {
    **_all_moved("raft_ray.losses", "raft_ray.distill.losses", "topk_kl topk_kl_from_hidden sft_loss token_weights"),
    "raft_ray.losses.EmaBalancer": "raft_ray.distill.losses:EmaBalancer",
    "raft_ray.auto.protection.choose_openings": "raft_ray.upgrade.old_functions:choose_openings",
    "raft_ray.refine.added_claims.MIN_SUPPORT": "raft_ray.refine.meaning:MIN_SUPPORT",
    "raft_ray.models.chat.with_thinking": "raft_ray.models.template_defaults:with_thinking",
    "raft_ray.matching.normalise.OPPOSITES": "raft_ray.matching.negation:OPPOSITES",
    "raft_ray.matching.key_facts.negated_parts": "raft_ray.matching.negation:negated_parts",
    "raft_ray.matching.sentences.sentences_of_any_script": "raft_ray.matching.sentences:split_sentences",
    "raft_ray.auto.input_profile.LANGUAGE_ROWS": "raft_ray.data.table_language:LANGUAGE_ROWS",
    "raft_ray.evaluate.grading.is_english_prose": "raft_ray.upgrade.old_functions:is_english_prose",
    "raft_ray.refine.added_claims.adds_foreign_sentence": "raft_ray.upgrade.old_functions:adds_foreign_sentence",
    "raft_ray.prune.fapm": "raft_ray.compare:fapm",
    "raft_ray.pipeline.Capacity": "raft_ray.distill:Capacity",
    **_all_moved("raft_ray.settings", "raft_ray.config.settings", "MISSING configs_dir flatten for_method load"),
    **_all_moved("raft_ray.settings", "raft_ray.config.settings", "presets save to_yaml"),
    **_all_moved("raft_ray.settings", "raft_ray.config.keys", "keys explained"),
    **_all_moved("raft_ray.settings", "raft_ray.checks", "check"),
    "raft_ray.settings.required_resources": "raft_ray.planning.resources:required_resources",
    **_all_moved(
        "raft_ray.checks", "raft_ray.planning.resources", "Processes required_resources gpus_needed stages stage2"
    ),
    **_all_moved("raft_ray.settings", "raft_ray.runs.folders", "check_run_dir local_storage"),
    "raft_ray.settings.check_same_run": "raft_ray.config.resume:check_same_run",
    "raft_ray.settings.load_saved": "raft_ray.config.settings:load",
    "raft_ray.settings.distils": "raft_ray.config:Config.uses_distillation",
    "raft_ray.refine.Generation": "raft_ray.generation.requests:Completion",
    **_all_moved("raft_ray.refine", "raft_ray.refine.refiner", "Refiner unrefined"),
    "raft_ray.refine.check_refine": "raft_ray.refine.roles:check_refine",
    "raft_ray.refine.missing_facts": "raft_ray.matching.key_facts:missing_facts",
    "raft_ray.refine.read_refined": "raft_ray.refine.schema:read_refined",
    "raft_ray.refine.read_summary": "raft_ray.json_files:read_json",
    "raft_ray.refine.prompts.RefinePrompts": "raft_ray.refine.roles:load_templates",
    "raft_ray.domains.load": "raft_ray.data.domains:domain_records",
    "raft_ray.domains.DOMAINS": "raft_ray.data.domains:DOMAINS",
    "raft_ray.domains.chemistry.rows": "raft_ray.data.domains:domain_records",
    "raft_ray.domains.geography.rows": "raft_ray.data.domains:domain_records",
    **{f"raft_ray.cli.stages.{name}": f"raft_ray.cli.{name}:{name}" for name in ("run", "refine", "train", "compare")},
    "raft_ray.cli.stages.evaluate": "raft_ray.cli.evaluate:evaluate",
    "raft_ray.cli.stages.report": "raft_ray.cli.report:report",
    "raft_ray.cli.stages.export_refined": "raft_ray.cli.export:export_run",
    **{
        f"raft_ray.cli.view.{name}": f"raft_ray.cli.{name}:{name}" for name in ("show_config", "show_prompts", "doctor")
    },
    **{f"raft_ray.cli.watch.{name}": f"raft_ray.cli.{name}:{name}" for name in ("status", "scale")},
    "raft_ray.preflight.target_of": "raft_ray.config:Config.target",
    **_all_moved("raft_ray.preflight", "raft_ray.distill.encoding", "encode encode_rewordings"),
    **_all_moved("raft_ray.checks.preflight", "raft_ray.distill.encoding", "encode encode_rewordings"),
    "raft_ray.prompts.EncodedRow": "raft_ray.models.prompts:EncodedRow",
    "raft_ray.step.train_step": "raft_ray.distill.step:train_step",
    "raft_ray.compat.old_fields.upgrade_evaluation": "raft_ray.report.inputs:upgrade_evaluation",
    "raft_ray.refine.rewording.MAX_WORDS": "raft_ray.synthesis.subjects:MAX_WORDS",
    "actors.refine.reworded_rows.SPARE_TOKENS": "raft_ray.synthesis.rewording:SPARE_TOKENS",
    **_all_moved("actors.refine.rehearsal_prompts", "raft_ray.synthesis.rehearsal_writer", "TURN_TOKENS PATIENCE"),
    **_all_moved("actors.run", "actors.upgrade", "complete_config prepare"),
    "actors.training_rows.encode_training_rows": "actors.upgrade:encode_training_rows",
    "raft_ray.api.command_configs.joined_machine": "actors.settle:joined_machine",
    "raft_ray.api.command_configs.print_choices": "raft_ray.auto:print_choices",
    "raft_ray.cli.app.print_choices": "raft_ray.auto:print_choices",
    "raft_ray.api.given_rows.FOLDER": "raft_ray.files:ROWS_FOLDER",
    **_all_moved("actors.refine.rehearsal_prompts", "actors.upgrade", "rehearsal_prompts original_model"),
    "actors.refine.reworded_rows.training_rewordings": "actors.upgrade:training_rewordings",
    "actors.run.trained": "actors.stage2:train_method",
    "actors.engine.Engine": "actors.engine.vllm_engine:Engine",
    "actors.refine_engine.RefineEngine": "actors.generation.engines:RefineEngine",
    "actors.rollout.RolloutActor": "actors.distill.rollout:RolloutActor",
    "actors.teacher.TeacherActor": "actors.distill.teacher_actor:TeacherActor",
    "actors.pipeline.PipelineActor": "actors.distill.pipeline:PipelineActor",
    **_all_moved("raft_ray.refine.roles", "raft_ray.generation.named_models", "is_local_model model_config"),
    **_all_moved("raft_ray.refine.rewrite_prompts", "raft_ray.generation.few_shot", "load_examples rewording_chat"),
    "raft_ray.checks.notes.rounded_serving": "raft_ray.upgrade.old_functions:rounded_serving",
    "raft_ray.refine.meaning.changed_meaning": "raft_ray.upgrade.old_functions:changed_meaning",
    "raft_ray.refine.added_claims.added_claim": "raft_ray.upgrade.old_functions:added_claim",
    "raft_ray.synthesis.rehearsal.write_prompts": "raft_ray.upgrade.old_functions:write_prompts",
    "raft_ray.synthesis.rewording.write_rewordings": "raft_ray.upgrade.old_functions:write_rewordings",
    "actors.compare.TOGETHER": "actors.compare:MODELS_PER_EVALUATION",
    "actors.distill.learner.PASSED_OVER": "actors.distill.learner:MAX_NONFINITE_STEPS",
    "actors.distill.metrics.RECENT": "actors.distill.metrics:RECENT_STEPS",
    "actors.refine.engines.USED": "actors.generation.engines:GPU_MEMORY_FRACTION",
    "actors.runtime.cluster.STARTS": "actors.runtime.cluster:MAX_START_ATTEMPTS",
    "actors.runtime.downloads.LONGEST": "actors.runtime.downloads:DOWNLOAD_TIMEOUT",
    "actors.runtime.room.PLENTY": "actors.runtime.room:UNLIMITED_SLOTS",
    "actors.runtime.room.ASKED": "actors.runtime.room:AUTOSCALER_REQUEST_SECONDS",
    "raft_ray.data.table.MOST": "raft_ray.data.row_table:MAX_SLICES",
    "raft_ray.data.rows.LONG": "raft_ray.data.rows:MAX_VERBATIM_WORDS",
    "raft_ray.data.rows.LOOKED_AT": "raft_ray.data.rows:UNREAD_SAMPLE_ROWS",
    "raft_ray.models.architectures.TAKEN_WHOLE": "raft_ray.models.architectures:LOADED_AS_MULTIMODAL",
    "raft_ray.models.token_cache.SHARE": "raft_ray.models.token_cache:MAX_DISK_FRACTION",
    "raft_ray.synthesis.rehearsal.LEAST_WORDS": "raft_ray.synthesis.rehearsal:MIN_PROMPT_WORDS",
    "raft_ray.synthesis.rehearsal.LEAST_PAIRS": "raft_ray.synthesis.rehearsal:MIN_WORD_PAIRS",
    "raft_ray.synthesis.rehearsal.REPETITIVE": "raft_ray.synthesis.rehearsal:MIN_DISTINCT_SHARE",
    "raft_ray.synthesis.rehearsal.NEAR": "raft_ray.synthesis.rehearsal:DUPLICATE_COSINE",
    "raft_ray.auto.placement.MAX_LEARNERS": "raft_ray.planning.gpu_layouts:MAX_LEARNERS",
    "raft_ray.auto.placement.USABLE": "raft_ray.planning.memory:USABLE_HOST_SHARE",
}
"""The successor of each old name. Where it is called differently, `raft_ray.upgrade.old_calls` has an adapter."""

MOVED_MODULES = {
    **_modules_moved("raft_ray.data", "raft_ray.matching", "code formulas languages normalise number_words options"),
    **_modules_moved("raft_ray.distill", "raft_ray.planning", "graph_room learner_memory live_memory memory"),
    **_modules_moved("raft_ray", "raft_ray.checks", "preflight notes"),
    "raft_ray.data.sentences": "raft_ray.matching.sentences",
    "raft_ray.distill.rehearsal": "raft_ray.synthesis.rehearsal",
    "raft_ray.refine.rewording": "raft_ray.synthesis.rewording",
    "raft_ray.compat.tolerated": "raft_ray.checks.tolerated",
    "raft_ray.compat.old_calls": "raft_ray.upgrade.old_calls",
    **_modules_moved("raft_ray.compat", "actors.migration", "format1 format1_checkpoints"),
    "raft_ray.compat.migration": "actors.migration",
    **_modules_moved("raft_ray.data", "raft_ray.data.files", "sources readers data_sets workbooks cell_formats"),
    **_modules_moved("raft_ray.data", "raft_ray.data.files", "headers json_tables squad text_encodings"),
    **_modules_moved("raft_ray.data", "raft_ray.data.chats", "messages turns tools chat_markers"),
    **_modules_moved("raft_ray.data", "raft_ray.data.tables", "record examples shapes column_names column_roles"),
    **_modules_moved("raft_ray.data", "raft_ray.data.tables", "answer_values answer_leaks shown_choices chat_formats"),
    **_modules_moved("raft_ray.data", "raft_ray.data.tables", "python_literals arrow_records null_padding"),
    "raft_ray.data.table": "raft_ray.data.row_table",
    **_modules_moved("raft_ray.auto", "raft_ray.planning", "placement layout_search gpu_layouts open_models"),
    "raft_ray.auto.choices": "raft_ray.config.choices",
    **_modules_moved("raft_ray.refine", "raft_ray.generation", "cache embed endpoint"),
    **_modules_moved("actors.refine", "actors.generation", "engines shared_cache"),
    "raft_ray.refine.generation": "raft_ray.generation.requests",
    "raft_ray.refine.key_facts": "raft_ray.matching.key_facts",
    "actors.refine.written_texts": "actors.synthesis.written_texts",
    **_modules_moved("raft_ray.upgrade", "actors.migration", "format1 format1_checkpoints"),
    "raft_ray.upgrade.migration": "actors.migration",
}
"""Modules that have moved with all their names."""

REMOVED = {
    "raft_ray.losses.FixedBalancer": "raft_ray.distill.losses.Balancer",
    "raft_ray.settings.ranges.RANGES": "the types in raft_ray.config.kinds",
    "actors.weight_publish.Publisher": "actors.engine.weight_sync.Publisher, which takes other arguments",
    "actors.weight_receive.Receiver": "actors.engine.weight_sync.WeightReceiver, which takes other arguments",
    "actors.weight_source.DeepSpeedSource": "actors.engine.weight_push.WeightPush",
}
"""Names that cannot be served, each with its successor."""

SCRIPTS = {"raft_ray.report.__main__": "from raft_ray.upgrade.old_calls import report_main; report_main()"}
"""Modules that `python -m` ran, each with its code."""

_MODULES = {name.rpartition(".")[0] for name in (*MOVED, *REMOVED)} | MOVED_MODULES.keys()
_PACKAGES = {name.rpartition(".")[0] for name in _MODULES}


def deprecate(old: str, new: str) -> None:
    """Issues a `DeprecationWarning` for the caller of the function that calls this."""
    warnings.warn(f"{old} is deprecated; use {new}", DeprecationWarning, stacklevel=3)


def moved_from(module: str) -> Callable[[str], Any]:
    """Returns a module-level `__getattr__` that keeps names which were moved out of `module` importable from it.

    Using such a name issues a `DeprecationWarning`.
    """
    return partial(_old_attribute, module)


def _old_attribute(module: str, name: str) -> Any:
    old = f"{module}.{name}"
    if old in REMOVED:
        raise ImportError(f"{old} was removed; use {REMOVED[old]}")
    if old in _MODULES:
        return resolve_name(f"{old}:")
    if old not in MOVED and module in MOVED_MODULES and not name.startswith("__"):
        value = resolve_name(f"{MOVED_MODULES[module]}:{name}")
        deprecate(old, f"{MOVED_MODULES[module]}.{name}")
        return value
    if old not in MOVED:
        raise AttributeError(f"module {module!r} has no attribute {name!r}")
    deprecate(old, MOVED[old].replace(":", "."))
    successor = resolve_name(MOVED[old])
    return resolve_name("raft_ray.upgrade.old_calls:adapted_successor")(old, successor)


def old_keywords(**renamed: str) -> Callable[[AnyFunction], AnyFunction]:
    """Returns a decorator that lets a function accept renamed keyword arguments, with a `DeprecationWarning`.

    Each renaming is given as `old_name="new_name"`.
    """

    def decorate(function: AnyFunction) -> AnyFunction:
        @wraps(function)
        def call(*arguments: Any, **keywords: Any) -> Any:
            moved = {}
            for old in renamed.keys() & keywords.keys():
                deprecate(f"{function.__name__}({old}=)", f"{renamed[old]}=")
                moved[renamed[old]] = keywords.pop(old)
            return function(*arguments, **keywords, **moved)

        vars(call)["old_keywords"] = renamed
        return cast(AnyFunction, call)

    return decorate


def also_names_first(function: AnyFunction) -> AnyFunction:
    """Decorates `make_judges` so that it also accepts the deprecated signature `make_judges(names, embedder)`.

    Such a call issues a `DeprecationWarning` and returns answer scorers in the first release's form.
    """

    @wraps(function)
    def call(*arguments: Any, **keywords: Any) -> Any:
        if "names" not in keywords and not (arguments and isinstance(arguments[0], list | tuple)):
            return function(*arguments, **keywords)
        deprecate("make_judges(names, embedder)", "make_judges(refine, embed, template, generate)")
        return resolve_name("raft_ray.upgrade.old_calls:named_judges")(*arguments, **keywords)

    return cast(AnyFunction, call)


class _CallableModule(ModuleType):
    def __call__(self, *arguments: Any, **keywords: Any) -> Any:
        name = self.__name__.rpartition(".")[2]
        deprecate(f"calling {self.__name__}", f"{self.__name__}.{name}")
        return getattr(self, name)(*arguments, **keywords)


def call_as_function(module: str) -> None:
    """Lets a module be called in place of its function of the same name, which its package used to offer."""
    sys.modules[module].__class__ = _CallableModule


class _WithOldNames(SourceFileLoader):
    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        vars(module).setdefault("__getattr__", moved_from(module.__name__))


class OldModules(MetaPathFinder, Loader):
    """An import hook that forwards the old names of raft-ray's modules, and of removed ones, to their new locations."""

    def find_spec(self, fullname: str, path: Any = None, target: Any = None) -> ModuleSpec | None:
        if path is None or not any(fullname in names for names in (_MODULES, _PACKAGES, SCRIPTS)):
            return None
        # A removed package may have left a folder of bytecode, which has no origin.
        if (spec := PathFinder.find_spec(fullname, path)) and spec.origin:
            spec.loader = _WithOldNames(fullname, spec.origin)
            return spec
        return ModuleSpec(fullname, self, is_package=fullname not in SCRIPTS)

    def exec_module(self, module: ModuleType) -> None:
        names = [name for place, _, name in (old.rpartition(".") for old in MOVED) if place == module.__name__]
        if successor := MOVED_MODULES.get(module.__name__):
            names += [name for name in vars(resolve_name(f"{successor}:")) if not name.startswith("_")]
        vars(module).update(__getattr__=moved_from(module.__name__), __all__=names)
        if module.__name__ == "raft_ray.refine.key_facts":
            call_as_function(module.__name__)

    def get_code(self, fullname: str) -> Any:
        """Returns the compiled stand-in script that lets `python -m` still run the removed module `fullname`."""
        return compile(SCRIPTS[fullname], fullname, "exec")


def install_old_modules() -> None:
    """Registers the import hook that keeps removed raft-ray modules importable, unless it is already registered."""
    if not any(isinstance(finder, OldModules) for finder in sys.meta_path):
        sys.meta_path.insert(0, OldModules())
