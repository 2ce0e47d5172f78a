"""Two streams from outside the package, which share one pool of messages about the rows."""

KEYS = [
    f"distill.streams.{name}={{examples: 'own_stream:{name}', rows: 3, cross_entropy: 0.5}}"
    for name in ("greetings", "farewells")
]
"""The second stream gets no examples."""


def write_pool(synthesis):
    questions = [row.prompt for row in synthesis.rows]
    return [
        {"messages": [{"role": "user", "content": f"{greeting} {question}"}], "answer": "Ask the desk.", "row": row}
        for row, question in enumerate(questions)
        for greeting in ("Hello.", "Sorry.", "Quick one.")
    ]


def beginning_with(greeting, synthesis):
    pool = synthesis.once(write_pool)
    return [line | {"answer_tokens": 2} for line in pool if line["messages"][0]["content"].startswith(greeting)]


def greetings(synthesis):
    return beginning_with("Hello.", synthesis)


def farewells(synthesis):
    return beginning_with("Goodbye.", synthesis)
