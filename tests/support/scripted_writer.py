"""A `Synthesis` whose model replies by a function."""

import json
import math
from pathlib import Path

from raft_ray import models
from raft_ray.config import settings
from raft_ray.data import read_table
from raft_ray.generation.requests import Completion
from raft_ray.synthesis.interface import Synthesis

CAPITALS = {"What is the capital of Iowa?": "Des Moines", "What is the capital of Peru?": "Lima"}
PLACES = ["Chile", "Utah", "Idaho", "Ghana", "Nepal", "Latvia", "Maine", "Togo", "Oman", "Fiji"]


def scripted(table, reply, *keys, others=None):
    """`reply` takes a request's plain text or last message. `others` has such functions for other models."""
    Path("rows.jsonl").write_text("".join(json.dumps({"question": q, "answer": a}) + "\n" for q, a in table.items()))
    config = settings.load("raft", ["model.path=random:tiny", "data.train=rows.jsonl", "distill.target=gold", *keys])

    def model(name):
        function = (others or {}).get(name, reply)

        def generate(requests, **sampling):
            replies = [function(request.text or request.chat[-1]["content"]) for request in requests]
            return [each if isinstance(each, Completion) else Completion(each) for each in replies]

        return generate

    chat = models.load_chat(models.resolve(models.TINY), config.model)
    return Synthesis(config, chat, 512, read_table("rows.jsonl", config.data, split="train"), model)


def stating(opening, fact, probability):
    """Returns a completion with an unlikely opening, followed by a fact that has the given probability."""
    text = f"{opening} {fact}."
    return Completion(text, logprobs=[(len(opening), -9.0), (len(text) - 1, math.log(probability)), (len(text), -9.0)])
