"""Sends a run's metrics and scores to TensorBoard, W&B, MLflow, Trackio and SwanLab.

```
RunRecords ── a step's line ──> Trackers ──> Follower (a thread of its own for each tracker) ──> Tracker ──> its client
```

Training never waits for a tracker. A tracker that fails or hangs is turned off, and the user gets a one-line notice.
`scalars_of` says what the metrics are called there.
"""

from raft_ray.runs.trackers.clients import Outcome, scalars_of
from raft_ray.runs.trackers.followed import Trackers
from raft_ray.runs.trackers.prerequisites import check_trackers
