"""Chats with tools, and the tiny model with published chat templates, which TRL's package holds."""

import json
import shutil
import sys
from pathlib import Path

TEMPLATES = Path(sys.prefix) / "peers" / "trl" / "chat_templates"
PARAMETERS = {"type": "object", "properties": {"room": {"type": "string", "description": "Where."}}}
TOOLS = [{"type": "function", "function": {"name": "heat", "description": "Heats.", "parameters": PARAMETERS}}]


def user(text, **fields):
    return {"role": "user", "content": text, **fields}


def reply(text, **fields):
    return {"role": "assistant", "content": text, **fields}


def call(id="call00001", **arguments):
    return {"id": id, "type": "function", "function": {"name": "heat", "arguments": arguments}}


def result(text, id="call00001"):
    return {"role": "tool", "content": text, "name": "heat", "tool_call_id": id}


def tool_chat(room="attic"):
    calling = reply("", tool_calls=[call(room=room, degrees=21)])
    turns = [
        user(f"Warm the {room}."),
        calling,
        result("started"),
        reply("It is warming."),
        user("Ta."),
        reply("Sure."),
    ]
    return {"messages": turns, "tools": TOOLS}


def with_template(tiny_model, folder, name):
    """Returns the path of a copy of the tiny model with another template, and a context that holds its tools."""
    shutil.copytree(tiny_model, folder)
    shutil.copy(TEMPLATES / f"{name}.jinja", folder / "chat_template.jinja")
    config = json.loads((folder / "config.json").read_text())
    (folder / "config.json").write_text(json.dumps(config | {"max_position_embeddings": 2048}))
    return str(folder)
