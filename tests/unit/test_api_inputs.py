"""What the functions of `raft_ray.api` take and refuse. No run starts."""

from copy import deepcopy
from pathlib import Path

import datasets
import numpy as np
import pandas as pd
import pytest

from raft_ray import api
from raft_ray.config import settings
from raft_ray.data import read_table
from raft_ray.errors import ConfigError, DataError, RaftError
from raft_ray.refine.imported_judges import import_judge

pytestmark = pytest.mark.usefixtures("workspace")
ROWS = [{"question": "Größe?", "answer": "007"}, {"question": "${HOME}?", "answer": "NA"}]


@pytest.fixture
def started(monkeypatch):
    configs = []
    monkeypatch.setattr("actors.run.train", lambda config, tables: configs.append(config))
    return configs


@pytest.mark.parametrize(
    "form",
    [
        list,
        iter,
        lambda rows: pd.DataFrame(rows).assign(context=[np.nan, pd.NA], day=pd.Timestamp(0), x=[np.ones(2)] * 2),
        lambda rows: datasets.Dataset.from_list(rows).class_encode_column("answer").with_format("numpy"),
        lambda rows: datasets.DatasetDict(train=datasets.Dataset.from_list(rows)),
    ],
)
def test_rows_in_memory_are_read_as_they_are_under_a_name_that_repeats(form, started):
    for _ in range(2):
        api.train("smoke", train=form(ROWS))
    first, second = (config.data for config in started)

    assert first.train == second.train
    assert [
        {"question": row.prompt, "answer": row.answer} for row in read_table(first.train, first, split="train")
    ] == ROWS


@pytest.mark.parametrize(
    ("rows", "message"), [([], "has no rows"), ([("a", "b")], "is a tuple"), (ROWS[0], "is a dict")]
)
def test_what_is_no_table_is_refused(rows, message):
    with pytest.raises(DataError, match=message):
        api.run("smoke", train=rows)


def test_a_config_object_is_checked_and_not_changed_and_its_values_win_over_auto(started):
    config = api.load_config("auto", {"model": {"path": "random:tiny"}, "run.dir": Path("my run #2")})
    config.learner.lr = 1e-05
    before = deepcopy(config)

    result = api.train(config, train=ROWS)

    assert config == before
    assert (started[0].learner.lr, started[0].run.auto, result.run_dir.name) == (1e-05, [], "my run #2")
    assert (result.model, result.scores) == (None, {})
    config.learner.lr = -1
    with pytest.raises(ConfigError, match=r"^learner\.lr"):
        api.train(config, train=ROWS)


@pytest.mark.parametrize("path", ["nowhere:brief", "math:pi", "__main__:brief"])
def test_a_judge_that_workers_could_not_call_is_refused(path):
    with pytest.raises(ConfigError, match=f"refine.judges={path}: .*; name a function"):
        api.refine("smoke", {"refine.judges": [path], "refine.fuser": "self"})


def test_an_imported_judge_must_give_one_score_in_range_for_each_case():
    assert import_judge("builtins:list")([0.5, None]) == [0.5, None]
    for cases, message in (([7], "returned 7"), ([1, 1], "1 scores for 2 cases"), (["good"], "ValueError")):
        with pytest.raises(RaftError, match=message):
            import_judge("builtins:set")(cases)


@pytest.mark.parametrize(
    "key",
    [
        "refine.judges=[os:abort]",
        "compare.overrides.mine.refine.judges=[os:abort]",
        "compare.grid={refine.judges: [[os:abort]]}",
    ],
)
def test_a_run_folder_imports_no_code_unless_the_key_is_repeated(key):
    Path("theirs").mkdir()
    settings.save(settings.load("smoke", [key]), "theirs/config.yaml")

    with pytest.raises(ConfigError, match="imports Python code"):
        api.load_config("theirs")
    assert api.load_config("theirs", [key]).run.dir == "theirs"
