"""A run stores the rows that it has read, and its resumes and evaluations do not depend on the user's files."""

import json
from pathlib import Path

import pytest

from raft_ray.config import settings
from raft_ray.data import read_table
from raft_ray.data.run_tables import RunTables
from raft_ray.errors import DataError, RaftError, ResumeError

pytestmark = pytest.mark.usefixtures("workspace")
RUN = Path("run")
NAMES = ("train", "test", "validation")
KEYS = ["data.train=train.csv", "data.test=test.csv", "eval.validation=validation.csv", "data.system=system.txt"]


def configured(*keys):
    return settings.load("raft", [*KEYS, "run.dir=run", "run.resume=true", "data.on_bad_row=skip", *keys])


def start(*keys, trains=True):
    """Stores the tables as a run does, and returns their rows."""
    RUN.mkdir(exist_ok=True)
    tables = RunTables()
    rows = {name: list(tables.read(configured(*keys), name)) for name in NAMES}
    with tables.stored(RUN):
        (RUN / "metrics.jsonl").write_text('{"step": 0}\n' * trains)
    return rows


def edit(name):
    Path(name).write_text(Path(name).read_text().replace("Paris", "Lyon"))


@pytest.fixture(autouse=True)
def files(workspace):
    Path("system.txt").write_text("Be brief.")
    for name in NAMES:
        Path(f"{name}.csv").write_text(
            f"question,answer,teacher_context\nWhere is {name}?,Paris,A map\n,None,\nWho?,Ada,\n"
        )


def test_the_copies_serve_after_all_files_are_deleted():
    rows = start()
    for path in [*Path().glob("*.csv"), Path("system.txt")]:
        path.unlink()
    tables = RunTables()

    assert {name: list(tables.read(configured(), name)) for name in NAMES} == rows
    assert [row.line for row in tables.read(configured(), "train").bad] == [3]
    assert not tables.notices


def test_a_copy_has_the_turns_of_a_chat_as_they_were_read():
    chat = [{"role": role, "content": f"{role} {turn}"} for turn in range(70) for role in ("user", "assistant")]
    Path("chats.jsonl").write_text(json.dumps({"messages": chat}) + "\n")
    start("data.train=chats.jsonl")
    config = configured("data.train=chats.jsonl")
    read, stored = read_table("chats.jsonl", config.data, split="train"), RunTables().read(config, "train")

    assert list(stored) == list(read)
    assert stored.chat_starts(config.data) == (0,)


@pytest.mark.parametrize("name", NAMES)
def test_a_changed_file_is_named_and_its_copy_is_used(name):
    rows = start()
    edit(f"{name}.csv")
    tables = RunTables()

    assert {each: list(tables.read(configured(), each)) for each in NAMES} == rows
    (notice,) = tables.notices
    assert f"{name}.csv changed" in notice


@pytest.mark.parametrize("source", ["parts", "parts/*.csv"])
def test_a_new_file_of_a_folder_or_pattern_is_named(source):
    Path("parts").mkdir()
    Path("parts/a.csv").write_text("question,answer\nWho?,Ada\n")
    start(f"data.train={source}")
    Path("parts/b.csv").write_text("question,answer\nWhere?,Paris\n")
    tables = RunTables()

    assert len(tables.read(configured(f"data.train={source}"), "train")) == 1
    assert "parts/b.csv changed" in tables.notices[0]


def test_a_file_can_be_repaired_until_the_first_step():
    start(trains=False)
    edit("train.csv")
    assert start()["train"][0].answer == "Lyon"

    Path("train.csv").unlink()
    assert RunTables().read(configured(), "train")[0].answer == "Lyon"


def test_other_keys_read_the_source_but_do_not_replace_the_rows_of_a_training():
    rows = start()["train"]

    assert len(start("data.limit=1")["train"]) == 1
    assert list(RunTables().read(configured(), "train")) == rows


@pytest.mark.parametrize("training", [RUN, RUN / "methods" / "sft"])
def test_an_evaluation_asks_the_runs_copy_unless_it_names_the_file(training):
    start()
    (RUN / "config.yaml").touch()
    edit("test.csv")
    config = configured("run.dir=run-eval", "run.resume=false")

    assert RunTables(training).read(config, "test")[0].answer == "Paris"
    assert RunTables(training, named=frozenset({"data.test"})).read(config, "test")[0].answer == "Lyon"


def test_a_check_leaves_rows_out_without_reading_the_source_again():
    def refuse_paris(row):
        if row.answer == "Paris":
            raise DataError("too long")

    tables = RunTables()
    tables.read(configured(), "train")
    Path("train.csv").unlink()
    table = tables.read(configured(), "train", refuse_paris)

    assert [(row.index, row.answer) for row in table] == [(0, "Ada")]
    assert [row.line for row in table.bad] == [2, 3]


def test_rows_that_a_checkpoint_refuses_are_not_kept():
    RUN.mkdir()
    tables = RunTables()
    tables.read(configured(), "train")
    with pytest.raises(ResumeError), tables.stored(RUN):
        raise ResumeError("other rows")

    assert not list(RUN.glob("rows/*"))


def test_a_damaged_copy_is_named():
    start()
    (RUN / "rows" / "train.parquet").write_text("damaged")

    with pytest.raises(DataError, match=r"rows/train\.parquet"):
        RunTables().read(configured(), "train")


def test_rows_are_not_written_through_a_link():
    RUN.mkdir()
    (RUN / "rows").symlink_to(Path.cwd())

    with pytest.raises(RaftError, match="is a link"):
        start()


@pytest.fixture
def elsewhere(workspace, monkeypatch):
    """Starts a run that takes no step, and goes to a folder with other files of the same names. Returns its run.dir."""
    start(trains=False)
    other = workspace / "other"
    other.mkdir()
    for name in ("system.txt", *(f"{name}.csv" for name in NAMES)):
        (other / name).write_text(Path(name).read_text().replace("Paris", "Lyon"))
    monkeypatch.chdir(other)
    return f"run.dir={workspace / RUN}"


@pytest.mark.parametrize("name", NAMES)
def test_a_resume_from_another_folder_neither_trains_nor_stores_that_folders_files(workspace, elsewhere, name):
    copy = workspace / RUN / "rows" / f"{name}.parquet"
    before, tables = copy.read_bytes(), RunTables()

    assert next(iter(tables.read(configured(elsewhere), name))).answer == "Paris"
    with tables.stored(workspace / RUN):
        assert copy.read_bytes() == before
    (notice,) = tables.notices
    assert str(workspace / "other" / f"{name}.csv") in notice


def test_another_way_of_reading_does_not_take_the_file_of_another_folder(elsewhere):
    with pytest.raises(ResumeError, match=r"^data\.train: "):
        RunTables().read(configured(elsewhere, "data.limit=1"), "train")


def test_a_file_of_another_folder_is_read_if_its_whole_path_is_named(elsewhere):
    config = configured(elsewhere, f"data.train={Path('train.csv').absolute()}")

    assert next(iter(RunTables().read(config, "train"))).answer == "Lyon"


def test_a_file_that_moved_with_its_run_is_read_again_with_a_notice(workspace, monkeypatch):
    start(trains=False)
    entries = list(workspace.iterdir())
    (workspace / "moved").mkdir()
    for entry in entries:
        entry.move_into(workspace / "moved")
    monkeypatch.chdir(workspace / "moved")
    edit("train.csv")
    tables = RunTables()

    assert next(iter(tables.read(configured(), "train"))).answer == "Lyon"
    (notice,) = tables.notices
    assert str(workspace / "moved" / "train.csv") in notice
