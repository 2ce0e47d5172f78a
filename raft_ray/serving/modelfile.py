"""Writes the `Modelfile` with which Ollama gives a model the prompts and the decoding of its evaluation.

Ollama does not run a model's Jinja template. Its Go template is therefore made of the texts that the Jinja template
writes around the messages of a sample chat.
"""

import json
import re

from raft_ray import models
from raft_ray.api.trained_runs import TrainedRun
from raft_ray.errors import ModelError
from raft_ray.models.chat import Chat

MIN_CONTEXT = 4096
"""Ollama's own default. A run's context often has room for only one question and its answer."""
_MARK = "RaftRayMessage"


def modelfile(run: TrainedRun, system: str | None, weights: str) -> str:
    """Returns the `Modelfile` for the GGUF file of the name `weights` beside it. Raises `ModelError`."""
    config = run.config.model
    chat = models.load_chat(str(run.model), config)
    lines = [f'FROM "./{weights}"', f'TEMPLATE """{go_template(chat, system)}"""']
    # The template has the system prompt in any case. Ollama's parser cannot read every text after SYSTEM.
    if system and '"""' not in system and system.replace("\n", "").isprintable():
        lines.append(f'SYSTEM """{system}"""')
    parameters = [
        ("temperature", "0"),
        ("repeat_penalty", "1"),
        ("num_ctx", str(max(MIN_CONTEXT, config.context or 0))),
    ]
    parameters += [("stop", f'"{chat.tokenizer.decode([stop])}"') for stop in chat.stop_ids]
    lines += [f"PARAMETER {name} {value}" for name, value in parameters if value.isprintable()]
    return "\n".join(lines) + "\n"


def go_template(chat: Chat, system: str | None) -> str:
    """Returns a template for Ollama that renders chats without tools as `chat` does, with `system` as the default."""
    default = [{"role": "system", "content": system}] if system else []
    opening, to_reply = _texts_around(chat, default, ["user"])
    _, to_answer, to_question, _ = _texts_around(chat, default, ["user", "assistant", "user"])
    to_system, from_system, _ = _texts_around(chat, [], ["system", "user"])
    is_last = "eq (len (slice $.Messages $place)) 1"
    return (
        f"{{{{if .System}}}}{to_system}{{{{.System}}}}{from_system}{{{{else}}}}{opening}{{{{end}}}}"
        "{{range $place, $message := .Messages}}"
        f'{{{{if eq .Role "user"}}}}{{{{.Content}}}}{{{{if {is_last}}}}}{to_reply}{{{{else}}}}{to_answer}{{{{end}}}}'
        f'{{{{else if eq .Role "assistant"}}}}{{{{.Content}}}}{{{{if not ({is_last})}}}}{to_question}{{{{end}}}}'
        "{{end}}{{end}}"
    )


def _texts_around(chat: Chat, before: list[dict[str, str]], roles: list[str]) -> list[str]:
    """Returns the texts before, between and after messages of the given roles, as constants of a Go template."""
    ids = chat.prompt([*before, *({"role": role, "content": _MARK} for role in roles)])
    if chat.tokenizer("").input_ids[:1] == ids[:1]:  # Ollama adds this token itself.
        ids = ids[1:]
    texts = str(chat.tokenizer.decode(ids, clean_up_tokenization_spaces=False)).split(_MARK)
    if len(texts) != len(roles) + 1:
        raise ModelError("the model's chat template does not write each message once, so Ollama cannot follow it")
    return [f"{{{{{_go_string(text)}}}}}" for text in texts]


def _go_string(text: str) -> str:
    """Quotes `text` so that neither Go's templates nor the parser of a `Modelfile` read any of it as their own."""
    return '"' + re.sub(r'[\\"]|[^ -~]', lambda found: _escaped(found[0]), text) + '"'


def _escaped(character: str) -> str:
    if character in "\\\n":
        return json.dumps(character)[1:-1]
    return character if character.isalnum() else f"\\U{ord(character):08x}"
