"""What every test relies on: a hub's cache with the default model and no way to the hub, and a folder of its own.

The tests that use Ray share one local cluster in each test process (`pytest -n 2` has two of them, side by side) and
one config that they vary. Tests that need a cluster of their own end the shared one, and so come after the others.
"""

import gc
import os
import runpy
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import hypothesis
import pytest
from filelock import FileLock

from raft_ray.compat.notices import warn_once
from raft_ray.config import DEFAULT_MODEL, DEFAULT_NLI_MODEL, Config, settings

USERS_ENVIRONMENT = dict(os.environ)
# Before any test imports transformers or datasets, which read these once.
os.environ.setdefault("HF_HUB_OFFLINE", "1")
os.environ.setdefault("HF_DATASETS_OFFLINE", "1")
os.environ.setdefault("TOKENIZERS_PARALLELISM", "false")
# A shell that starts us in the background lets us, and all that we start, ignore Ctrl-C, which tests send.
signal.signal(signal.SIGINT, signal.default_int_handler)
# Several runs share the cores: threads that spin while they wait would take them from each other.
os.environ.setdefault("GOMP_SPINCOUNT", "1000")
# Ray Train gives its workers a minute to start, which on a busy machine two of them may need for their imports.
os.environ.setdefault("RAY_TRAIN_WORKER_GROUP_START_TIMEOUT_S", "300")
# Each checkpoint, death and end of a training waits for Ray Train's next look at its workers.
os.environ.setdefault("RAY_TRAIN_HEALTH_CHECK_INTERVAL_S", "0.2")

# Each test process has one fork server for all its runs, and no test takes another's generations from the user's cache.
os.environ |= {"RAFT_RAY_FORK": "0", "RAFT_RAY_REUSE": "0"}

# For dashboards, at which no test looks, Ray measures every process again and again.
os.environ.setdefault("REPORTER_UPDATE_INTERVAL_MS", "600000")
# And collects every process's metrics. The one test that reads some has a cluster of its own.
os.environ.setdefault("RAY_enable_metrics_collection", "0")
# And reads a file of events for each worker that there ever was.
os.environ.setdefault("SCAN_EVENT_DIR_INTERVAL_SECONDS", "3600")

# For this process, and for all that it starts.
SITE = Path(__file__).parent / "site"
runpy.run_path(str(SITE / "sitecustomize.py"))
os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, [str(SITE), os.environ.get("PYTHONPATH")]))

# Time is never asserted, and machines are busy. `--hypothesis-profile=default` draws new examples in each run.
hypothesis.settings.register_profile(
    "timeless", deadline=None, suppress_health_check=[hypothesis.HealthCheck.too_slow], derandomize=True
)
hypothesis.settings.load_profile("timeless")

ROWS = [
    ("What is the capital of France?", "Paris"),
    ("Who wrote Faust?", "Johann Wolfgang von Goethe"),
    ("How many legs has a spider?", "Eight"),
    ("Which gas do plants take in?", "Carbon dioxide"),
    ("What is frozen water called?", "Ice"),
    ("Which planet is the largest?", "Jupiter"),
    ("What do bees make?", "Honey"),
    ("Which metal is liquid at room temperature?", "Mercury"),
    ("How many days has a leap year?", "366"),
    ("What colour is an emerald?", "Green"),
]


def pytest_configure(config: pytest.Config) -> None:
    """Before the test processes start: a temporary folder for what engines and trackers leave, which goes at the end;
    the default model; and a token for Ray where there is none yet, since each process would make one."""
    if hasattr(config, "workerinput"):
        return
    usual, own = tempfile.gettempdir(), tempfile.mkdtemp(prefix="raft-tests-")
    # Folders of tests, Ray's logs and what torch compiles stay where they are.
    os.environ |= dict.fromkeys(("PYTEST_DEBUG_TEMPROOT", "RAY_TMPDIR"), usual)
    os.environ |= {"TORCHINDUCTOR_CACHE_DIR": f"{usual}/torchinductor_tests", "TMPDIR": own}
    os.environ["HF_HUB_CACHE"] = f"{own}/hub"
    tempfile.tempdir = own
    config.add_cleanup(lambda: shutil.rmtree(own, ignore_errors=True))
    Path(own, "hub").mkdir()
    for downloaded in _default_models():
        Path(own, "hub", downloaded.name).symlink_to(downloaded)
    if not (Path.home() / ".ray" / "auth_token").exists():
        command = [str(Path(sys.executable).parent / "ray"), "get-auth-token", "--generate"]
        subprocess.run(command, check=True, capture_output=True)


def _default_models() -> list[Path]:
    """The folders of the default models in the user's hub cache, which the first session fills."""
    code = "from raft_ray import config, models; model = config.ModelConfig(); "
    code += "print(models.weights_folder(model.path, model)); "
    code += "from raft_ray.models.entailment import MULTILINGUAL_MODEL, nli_folder; "
    code += "print(nli_folder(MULTILINGUAL_MODEL)); "
    code += "from raft_ray.generation import sentence_encoder as encoder; "
    code += "print(encoder.encoder_folder(encoder.ENGLISH_ENCODER)); "
    code += "print(encoder.encoder_folder(encoder.MULTILINGUAL_ENCODER)); "
    code += "from raft_ray.models.span_reader import ENGLISH_READER, reader_folder; "
    code += "print(reader_folder(ENGLISH_READER)); "
    code += f"print(nli_folder({DEFAULT_NLI_MODEL!r}))"
    done = subprocess.run([sys.executable, "-c", code], env=USERS_ENVIRONMENT, capture_output=True, text=True)
    if done.returncode:
        needed = f"{DEFAULT_MODEL}, {DEFAULT_NLI_MODEL}, the multilingual NLI model, MiniLM and the span reader"
        raise pytest.UsageError(f"tests need {needed}: {done.stderr.splitlines()[-1]}")
    return [Path(line).parents[1] for line in done.stdout.splitlines()[-6:]]


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """In the order of the folders, but after the others that use Ray those with engines in the test process, where vLLM
    changes classes of transformers for good, and then those with clusters of several nodes."""

    def turn(item: pytest.Item) -> int:
        module = getattr(item, "module", None)
        if item.nodeid.startswith("tests/unit/"):
            return 3
        return 2 if hasattr(module, "running_nodes") else int(hasattr(module, "make_engine"))

    items.sort(key=turn)


def pytest_collection_finish() -> None:
    """Keeps the garbage collector from searching the imported modules and the collected tests."""
    gc.freeze()


@pytest.fixture(scope="session")
def anyio_backend() -> str:
    """What runs tests that are coroutines."""
    return "asyncio"


@pytest.fixture(autouse=True)
def _fresh_warnings() -> None:
    """A line that a process prints once is printed once in each test."""
    warn_once.cache_clear()


@pytest.fixture
def workspace(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """An empty current folder."""
    monkeypatch.chdir(tmp_path)
    return tmp_path


@pytest.fixture(scope="session")
def tiny_model() -> Path:
    """The folder of `random:tiny`: two layers, 512 tokens of vocabulary and of context."""
    from raft_ray import models

    return Path(models.resolve(models.TINY))


@pytest.fixture(scope="session")
def half_model(tiny_model: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The tiny model, stored in bfloat16 as published models are."""
    from transformers import AutoModelForCausalLM

    folder = tmp_path_factory.mktemp("half") / "model"
    shutil.copytree(tiny_model, folder)
    AutoModelForCausalLM.from_pretrained(tiny_model, dtype="bfloat16").save_pretrained(folder)
    return folder


@pytest.fixture(scope="session")
def hub_model(tiny_model: Path, common_folder: Path) -> str:
    """The name under which the hub's cache has the tiny model."""
    cached = Path(os.environ["HF_HUB_CACHE"], "models--acme--tiny")
    with FileLock(common_folder / "hub.lock"):  # All test processes share the cache.
        if not cached.exists():
            shutil.copytree(tiny_model, cached / "snapshots" / ("0" * 40))
            (cached / "refs").mkdir()
            (cached / "refs" / "main").write_text("0" * 40)
    return "acme/tiny"


@pytest.fixture(scope="session")
def common_folder(tmp_path_factory: pytest.TempPathFactory, worker_id: str) -> Path:
    """A folder of all processes of this test session; `worker_id` is pytest-xdist's."""
    folder = tmp_path_factory.getbasetemp()
    return folder if worker_id == "master" else folder.parent


@pytest.fixture(scope="session")
def ray_lock(common_folder: Path) -> Iterator[FileLock]:
    """Held while a cluster starts: of all test processes only one at a time looks for ports."""
    yield FileLock(common_folder / "ray.lock")
    if "ray" in sys.modules:
        sys.modules["ray"].shutdown()


@pytest.fixture(scope="session")
def forks() -> Iterator[None]:
    """Workers of every Ray that this process starts are forks of one that has imported everything."""
    from actors.runtime.forks import ForkServer
    from actors.runtime.forks.preload import quicken_exports

    server = ForkServer()
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PYTHONPATH", f"{SITE.parent}{os.pathsep}{SITE.with_name('support')}", prepend=os.pathsep)
        server.start({"OMP_NUM_THREADS": "1"})
    quicken_exports()
    with server.serving():
        assert server.wait()
        yield
    server.stop()


@pytest.fixture(scope="module")
def ray_cluster(forks: None, ray_lock: FileLock) -> None:
    """A local Ray with token authentication and CPUs for every role of the tests, which the test process keeps."""
    from actors.runtime import cluster

    config = Config()
    config.run.local_cpus = 10
    with ray_lock:
        cluster.start(config)


@pytest.fixture(scope="module")
def train_file(tmp_path_factory: pytest.TempPathFactory) -> Path:
    import json

    path = tmp_path_factory.mktemp("data") / "train.jsonl"
    path.write_text("".join(json.dumps({"prompt": q, "answer": a}) + "\n" for q, a in ROWS))
    return path


@pytest.fixture(scope="module")
def make_config(train_file: Path) -> Callable[..., Config]:
    """`make_config(run_dir, "key=value", ...)`: three steps of four rows on the tiny model, trained on gold answers."""

    def make(run_dir: Path, *overrides: str) -> Config:
        return settings.load(
            "smoke",
            [
                f"run.dir={run_dir}",
                f"data.train={train_file}",
                "data.test=null",
                "data.limit=null",
                "refine.enabled=false",
                "distill.target=gold",
                "run.baselines=[]",
                "learner.epochs=2",
                "learner.max_steps=5",
                "eval.enabled=false",
                "rollout.kv_cache_gib=0.125",
                # More threads gain nothing on two layers.
                "rollout.threads=1",
                "teacher.threads=1",
                "learner.threads=1",
                *overrides,
            ],
        )

    return make


@pytest.fixture(scope="module")
def undisturbed_run(request: pytest.FixtureRequest, make_config: Callable[..., Config], common_folder: Path) -> Path:
    """The run folder of four steps with two checkpoints, which a test session trains once; not to be changed."""
    folder = common_folder / "undisturbed"
    with FileLock(common_folder / "undisturbed.lock"):
        if not (folder / "model").exists():
            from actors.run import train

            request.getfixturevalue("ray_cluster")
            train(make_config(folder, "learner.max_steps=4", "learner.checkpoint_every=2"))
    return folder


@pytest.fixture
def socket_path() -> Iterator[Path]:
    """For a listener. A socket's path must be short."""
    path = Path(f"/tmp/raft-listener-{os.getpid()}.sock")
    yield path
    path.unlink(missing_ok=True)
