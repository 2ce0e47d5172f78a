"""Two streams from outside the package, which share one pool of messages about the rows."""

from functools import partial

from raft_ray.distill.streams import Stream
from raft_ray.synthesis.interface import StreamSource, WrittenTexts


def write_pool(synthesis):
    questions = [row.prompt for row in synthesis.rows]
    return [
        {"messages": [{"role": "user", "content": f"{greeting} {question}"}], "answer": "Ask the desk.", "row": row}
        for row, question in enumerate(questions)
        for greeting in ("Hello.", "Sorry.", "Quick one.")
    ]


def write(greeting, synthesis):
    pool = synthesis.once(write_pool)
    lines = [line | {"answer_tokens": 2} for line in pool if line["messages"][0]["content"].startswith(greeting)]
    return WrittenTexts(lines, f"{len(lines)} messages")


SOURCES = [
    StreamSource(name, "Greetings.", partial(write, greeting), lambda config: Stream(rows=3, cross_entropy=0.5))
    for name, greeting in (("greetings", "Hello."), ("farewells", "Goodbye."))
]
"""The second one writes no lines."""
