"""The log of the work before and after a training's steps."""

import re
from collections import deque

from raft_ray.system import timeline


def test_work_from_before_the_run_folder_is_logged_and_none_after_the_run(tmp_path, monkeypatch):
    monkeypatch.setattr(timeline, "_waiting", deque())
    monkeypatch.setattr(timeline, "_writer", None)
    timeline.note("plans", 12.34)
    timeline.open_timeline(tmp_path, "driver")
    with timeline.timed("trains"):
        pass
    timeline.close_timeline()
    timeline.note("belongs to the next run")
    first, second = (tmp_path / timeline.FILE).read_text().splitlines()

    assert re.fullmatch(r"\d\d:\d\d:\d\d\.\d +12\.3 s +driver +plans", first)
    assert second.endswith(" trains")
