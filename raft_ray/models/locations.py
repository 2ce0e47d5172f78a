"""Parses and locates model names: a folder, a built-in model, a Hub name, or a base with a peft adapter.

A base with an adapter is the single string `BASE + ADAPTER`, which is passed to actors like a folder name. Each node
merges the two once (`raft_ray.models.loading.resolve`). The merged model uses the base's config, and the adapter's
tokenizer if it has one.
"""

import hashlib
import re
import shutil
from collections.abc import Iterable
from contextlib import suppress
from functools import cache
from pathlib import Path

import xxhash

from raft_ray.config import ModelConfig, Sections, TrainingPlan
from raft_ray.config.training_plan import Teacher, is_url
from raft_ray.errors import ModelError
from raft_ray.models.adapter_folder import adapter_folder, base_name, is_adapter
from raft_ray.models.builtin import BUILT_IN, builtin_folder
from raft_ray.storage.files import home
from raft_ray.storage.hashing import text_hash
from raft_ray.system.hub import split_revision

_AND = " + "
FILES = {".json", ".model", ".txt", ".jinja", ".py"}
"""Endings of a model's files other than weights."""
_MODEL_FILES = {*FILES, ".safetensors", ".bin", ".pt"}
_WEIGHTS = {".safetensors"}
_TOKENIZERS = ("tokenizer", "chat_template", "special", "added", "vocab", "merges", "spiece", "tekken", "additional")
_WEIGHT_RECORD_SUFFIXES = (".index.json", "trainer_state.json", "_results.json", "raft_ray.json")
"""Suffixes of files that describe one specific set of weights: the shard index and training records."""
_HASH = re.compile(r"[0-9a-f]{30}")
_SAMPLE, _SAMPLES = 1 << 20, 32


def adapted(base: str, adapter: str | None) -> str:
    """Returns the model name `BASE + ADAPTER`, or `base` if there is no adapter.

    Raises `ModelError` if the adapter's path contains the separator.
    """
    if adapter is None:
        return base
    if _AND in adapter:
        raise ModelError(f'model.adapter={adapter}: "{_AND}" stands between base and adapter; rename the folder')
    return f"{base}{_AND}{adapter}"


def split(name: str) -> tuple[str, str | None]:
    """Splits a model name into its base and its adapter folder, which is None for a full model.

    A bare adapter folder is paired with the base in its config. Raises `ModelError` if that is not on this machine.
    """
    if is_adapter(name):
        base = base_name(name) or "BASE"
        if not is_here(base):
            raise ModelError(
                f"model.path={name}: holds an adapter (adapter_config.json), whose base {base} is not on this machine; "
                f"set model.path={base} model.adapter={name} (for eval: --base {base})"
            )
        return base, name
    if _AND not in name or home(name).exists():
        return name, None
    base, _, adapter = name.rpartition(_AND)
    return base, adapter


def source(config: ModelConfig) -> str:
    """Returns the configured model's name, combining `model.path` and `model.adapter`."""
    return adapted(config.path, config.adapter)


def given(name: str, config: ModelConfig) -> str:
    """Returns the full name of a model to evaluate, adding a base if `name` is an adapter folder.

    The adapter is applied to `model.path`. If that is another adapter of the same base, it is applied to that base.
    """
    if not is_adapter(name) or name == config.path:
        return name
    siblings = is_adapter(config.path) and base_name(name) == base_name(config.path)
    return adapted(split(config.path)[0] if siblings else config.path, name)


def settled(name: str) -> str:
    """Resolves a model name to the form that is passed to actors.

    A local model becomes its folder. A built-in name is kept, since each node builds its own copy. A base with an
    adapter gets absolute paths, since learners have their own working directories. Raises as `split` and `base_folder`
    do.
    """
    base, adapter = split(name)
    if adapter is None:
        return base if builtin_folder(base) else base_folder(base)
    return adapted(whole_path(settled(base)), whole_path(adapter))


def whole_path(name: str) -> str:
    """Returns the absolute path if `name` is a folder, otherwise `name` unchanged."""
    return str(home(name).absolute()) if home(name).is_dir() else name


def base_folder(name: str) -> str:
    """The local folder, or hub name, of a model without its adapters: all that config and tokenizer need. Makes
    built-in models where they are missing. Raises `ModelError` for an unknown built-in name, a folder that does not
    exist, or a file."""
    base, adapter = split(name)
    if adapter is not None:
        return base_folder(base)
    if (builtin := builtin_folder(base)) is not None:
        return builtin
    folder = home(base)
    if folder.is_dir():
        return str(folder) if base.startswith("~") else base
    # transformers would read a file as the config of a model.
    if folder.exists():
        raise ModelError(f"model.path={base}: a file, not a folder; name the folder of a Hugging Face model")
    if base.startswith(("/", "./", "../", "~")) or split_revision(base)[0].count("/") > 1:
        raise ModelError(f"model.path={base}: no such folder")
    return base


def tokenizer_folder(name: str) -> str:
    """Returns the folder or Hub name from which to load a model's tokenizer and chat template.

    This is the adapter's folder if a tokenizer was saved with it, otherwise the base's. Raises as `base_folder` does.
    """
    base, adapter = split(name)
    if adapter is None:
        return base_folder(base)
    folder = adapter_folder(adapter)
    return str(folder) if tokenizer_files(folder) else tokenizer_folder(base)


def tokenizer_files(folder: str | Path) -> list[Path]:
    """The files of a folder's tokenizer and chat templates."""
    return [path for path in home(str(folder)).iterdir() if path.name.startswith(_TOKENIZERS)]


def other_files(folder: str | Path) -> list[Path]:
    """Returns a model folder's files other than weights and tokenizer: model and processor configs, and remote code."""
    ours = (path for path in Path(folder).iterdir() if path.suffix in FILES and not path.name.startswith(_TOKENIZERS))
    return [path for path in ours if not path.name.endswith(_WEIGHT_RECORD_SUFFIXES)]


def check_links(paths: Iterable[Path]) -> None:
    """Raises `ModelError` for symlinks to the user's unrelated files, which would be published with a trained model.

    Links into another model's folder and to content-addressed files (the Hub's cache, DVC) are allowed.
    """
    for path in paths:
        if path.is_symlink() and not _HASH.search((target := path.resolve()).name):
            beside = [each for kind in ("*.safetensors", "tokenizer*.json") for each in target.parent.glob(kind)]
            if not (beside or target.is_relative_to(path.parent.resolve())):
                raise ModelError(
                    f"{path}: a link to {target}, outside any model folder; remove it, or put a copy there"
                )
        elif path.is_dir():
            check_links(path.iterdir())


def check_copied(name: str) -> None:
    """Checks for unsafe symlinks (`check_links`) among the files that are copied from model `name` to a
    trained model.
    """
    for folder in filter(Path.is_dir, {Path(base_folder(name)), Path(tokenizer_folder(name))}):
        check_links([*other_files(folder), *tokenizer_files(folder)])


def copy_files(paths: Iterable[Path], folder: Path) -> None:
    """Recursively copies `paths` into `folder`, creating it. Permissions are not copied, since SMB rejects that."""
    folder.mkdir(parents=True, exist_ok=True)
    for path in paths:
        check_links([path])
        if path.is_dir():
            copy_files(path.iterdir(), folder / path.name)
        else:
            shutil.copyfile(path, folder / path.name)


def model_identity(name: str, *, sampled: bool = False) -> str:
    """Returns a string that identifies a model: a hash of a folder's files, a Hub name, or a hash of base and adapter.

    Args:
        sampled: as for `files_identity`.
    """
    base, adapter = split(name)
    if adapter is not None:
        both = f"{model_identity(base, sampled=sampled)} {files_identity(adapter_folder(adapter), sampled=sampled)}"
        return text_hash(both)
    folder = base_folder(base)
    return files_identity(Path(folder), sampled=sampled) if Path(folder).is_dir() else folder


def files_identity(folder: Path, kinds: Iterable[str] = _MODEL_FILES, *, sampled: bool = False) -> str:
    """Returns a hash of every byte of a folder's model files.

    Args:
        sampled: read only 1 MiB at each of `_SAMPLES` offsets of a file. That is the form in which run folders store
            the inputs of their stages, and `raft_ray.runs.model_contents` holds it to the whole content.
    """
    digest = hashlib.sha256()
    for path in sorted(path for path in folder.iterdir() if path.suffix in kinds):
        status = path.stat()
        size = status.st_size
        digest.update(f"{path.name} {size}\n".encode())
        with path.open("rb") as file:
            for number in range(_SAMPLES if size > _SAMPLE else 1):
                file.seek(max(0, size - _SAMPLE) * number // (_SAMPLES - 1))
                digest.update(file.read(_SAMPLE))
        if not sampled and size > _SAMPLE * _SAMPLES:  # The samples cover a smaller file.
            digest.update(_content_digest(path.absolute(), (size, status.st_mtime_ns, status.st_ctime_ns)))
    return digest.hexdigest()


@cache
def _content_digest(path: Path, _version: tuple[int, ...]) -> bytes:
    """Hashes a whole file, once for each `_version` of it. XXH3 is faster than a disk, and SHA-256 is not."""
    with path.open("rb") as file:
        return hashlib.file_digest(file, xxhash.xxh3_128).digest()


def other_base(name: str) -> str | None:
    """Returns a warning if a model's adapter was trained on a differently named base, otherwise None.

    Raises:
        ModelError: if both bases are local folders and their weights differ.
    """
    base, adapter = split(name)
    said = None if adapter is None or split(base)[1] is not None else base_name(adapter)
    if said is None:
        return None
    if home(said).is_dir():
        ours = Path(base_folder(base))
        if ours.is_dir() and files_identity(ours, _WEIGHTS) != files_identity(home(said), _WEIGHTS):
            raise ModelError(
                f"model.adapter={adapter}: was trained on {said} (base_model_name_or_path of adapter_config.json), "
                f"which has other weights than {base}; set model.path={said}, or remove that field if both are the "
                "same model"
            )
        return None
    (trained_on, commit), (named, revision) = split_revision(said), split_revision(base)
    if Path(trained_on).name.lower() == Path(named).name.lower() and len({commit, revision} - {None}) <= 1:
        return None
    return f"the adapter {adapter} says that it was trained on {said} (base_model_name_or_path), not on {base}"


def is_here(name: str) -> bool:
    """Returns whether a model is available locally: as a folder, a built-in model, or in the Hub's cache."""
    from huggingface_hub import try_to_load_from_cache

    if name.startswith(BUILT_IN) or home(name).is_dir():
        return True
    with suppress(ValueError):  # Not a valid Hub name.
        name, revision = split_revision(name)
        return isinstance(try_to_load_from_cache(name, "config.json", revision=revision), str)
    return False


def teacher_folder(config: Sections, folder: str) -> str:
    """Returns the folder or hub name of the model in `teacher.path`, or else the original model's `folder`."""
    return local_teacher(config.teacher.path, config.model) or folder


def local_teacher(path: str | None, model: ModelConfig) -> str | None:
    """Returns the folder or hub name of a named teacher, or None for the original model and for a server."""
    return settled(given(path, model)) if path and not is_url(path) else None


def teacher_folders(plan: TrainingPlan, folder: str) -> dict[Teacher, str]:
    """Returns the folder or hub name of each teacher that the teacher actors load. `folder` is the original model's."""
    return {each: local_teacher(each.path, plan.model) or folder for each in plan.teachers if not each.is_served}
