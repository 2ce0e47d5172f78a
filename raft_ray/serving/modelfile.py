"""Writes the `Modelfile` with which Ollama gives a model the prompts and the decoding of its evaluation.

Ollama runs a model's Jinja template only from version 0.30 on, and only if that has tools or thinking. Its Go
template is therefore made of the texts that the Jinja template writes around the messages of a sample chat.
"""

import json
import re

from raft_ray import models
from raft_ray.api.trained_runs import CONVERSATION_CONTEXT, TrainedRun
from raft_ray.errors import DataError, ModelError
from raft_ray.models.chat import Chat

_MARK, _SYSTEM_MARK = "RaftRayMessage", "RaftRaySystem"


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
        ("num_ctx", str(max(CONVERSATION_CONTEXT, config.context or 0))),
    ]
    parameters += [("stop", f'"{chat.tokenizer.decode([stop])}"') for stop in chat.stop_ids]
    lines += [f"PARAMETER {name} {value}" for name, value in parameters if value.isprintable()]
    return "\n".join(lines) + "\n"


def go_template(chat: Chat, system: str | None) -> str:
    """Returns a template for Ollama that renders chats without tools as `chat` does, with `system` as the default.

    The default is rendered here, since a Jinja template may change it. A request's own is put in as it is.
    """
    default = _go_chat(chat, system)
    try:
        own = _go_chat(chat, _SYSTEM_MARK)
    except DataError:  # The model has no system role, so the text opens the first question.
        own = _go_chat(chat, None, before_first="{{$.System}}\n\n")
    is_default = f"or (not .System) (eq .System {_go_string(system or '')})"
    return f"{{{{if {is_default}}}}}{default}{{{{else}}}}{own}{{{{end}}}}"


def _go_chat(chat: Chat, system: str | None, before_first: str = "") -> str:
    """Returns the Go template for the chats with one system prompt. A model may have it before its last question."""
    before = [{"role": "system", "content": system}] if system else []
    to_only, to_reply = _texts_around(chat, before, ["user"])
    to_first, to_answer, to_question, _, to_last, _ = _texts_around(chat, before, [*("user", "assistant") * 2, "user"])
    is_last, is_before_last = (f"eq (len (slice $.Messages $place)) {count}" for count in (1, 2))
    return (
        '{{$answered := false}}{{range .Messages}}{{if eq .Role "assistant"}}{{$answered = true}}{{end}}{{end}}'
        f"{{{{if $answered}}}}{to_first}{{{{else}}}}{to_only}{{{{end}}}}{before_first}"
        "{{range $place, $message := .Messages}}"
        f'{{{{if eq .Role "user"}}}}{{{{.Content}}}}{{{{if {is_last}}}}}{to_reply}{{{{else}}}}{to_answer}{{{{end}}}}'
        '{{else if eq .Role "assistant"}}{{.Content}}'
        f"{{{{if {is_before_last}}}}}{to_last}{{{{else if not ({is_last})}}}}{to_question}{{{{end}}}}"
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
    return ["{{$.System}}".join(f"{{{{{_go_string(part)}}}}}" for part in text.split(_SYSTEM_MARK)) for text in texts]


def _go_string(text: str) -> str:
    """Quotes `text` so that neither Go's templates nor the parser of a `Modelfile` read any of it as their own."""
    return '"' + re.sub(r'[\\"]|[^ -~]', lambda found: _escaped(found[0]), text) + '"'


def _escaped(character: str) -> str:
    if character in "\\\n":
        return json.dumps(character)[1:-1]
    return character if character.isalnum() else f"\\U{ord(character):08x}"
