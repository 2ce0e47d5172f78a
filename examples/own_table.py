"""Fine-tunes the default model on a DataFrame, and prints what it learned and lost.

python examples/own_table.py [KEY=VALUE ...]
"""

import sys

import pandas as pd

from raft_ray import api

ROOMS = {"printer": "Aspen", "first-aid kit": "Birch", "projector": "Cedar", "coffee machine": "Maple"}

train = pd.DataFrame({"question": [f"Which room has the {thing}?" for thing in ROOMS], "answer": ROOMS.values()})
# The test asks for the same facts in other words.
test = [{"question": f"In which room can I find the {thing}?", "answer": room} for thing, room in ROOMS.items()]

result = api.run("auto", sys.argv[1:], train=train, test=test, run_dir="runs/own-table", resume=True)
for name, scores in result.scores.items():
    print(f"{name}: accuracy {scores.accuracy:.0%}, drift {scores.drift:.3f}")
print(f"Publish it with: hf upload YOUR_NAME/rooms {result.model}")
