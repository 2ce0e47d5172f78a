"""Writes a run's thinking mode, date and system prompt into a chat template, so that a server renders its prompts.

They stand before the template's own text, on its first line. They use only the part of Jinja that llama.cpp reads.
"""

import json
import re
from datetime import date, datetime, time

SWITCHES = {
    "enable_thinking": r"\benable_thinking\b",
    "thinking": r"\bthinking is (?:not )?defined\b|\bif (?:not )?thinking\b",
}
"""Maps each template variable that toggles thinking to a regex that detects its use in a template."""
_GUARD = "{{ '' }}"
"""Follows a block, which would otherwise swallow a line break at the start of the template."""
_ESCAPES = str.maketrans({"\\": r"\\", "'": r"\'", "\n": r"\n", "\r": r"\r"})
_DATE_CALL = re.compile(r"""\bstrftime_now\((?:(["'])([^"'\\]*)\1\))?""")
_FIXED_DATE = re.compile(r"\{%- macro strftime_now\(format\) %\}.*?\{% endmacro %\}" + re.escape(_GUARD))


def with_thinking(template: str, thinking: bool) -> str:
    """Returns `template` with its thinking switch defaulting to `thinking`, or unchanged if it has no such switch."""
    for name, pattern in SWITCHES.items():
        # Remove the default of an earlier export, which ends in `+%}` up to release 0.2.0.
        written = rf"\{{%- set {name} = (?:true|false) if {name} is not defined else {name} "
        template = re.sub(rf"{written}(?:\+%\}}|%\}}{re.escape(_GUARD)})", "", template)
        if re.search(pattern, template):
            value = str(thinking).lower()
            template = f"{{%- set {name} = {value} if {name} is not defined else {name} %}}{_GUARD}{template}"
    return template


def with_date(template: str, day: str | None) -> str:
    """Returns `template` so that it always prints `day` (YYYY-MM-DD) as today's date, or the real date for None.

    A template that prints no date, or computes the date's format, is returned unchanged.
    """
    template = _FIXED_DATE.sub("", template)
    formats = [call[2] for call in _DATE_CALL.finditer(template)]
    if day is None or not formats or None in formats:
        return template
    midnight = datetime.combine(date.fromisoformat(day), time())
    texts = json.dumps({each: midnight.strftime(each) for each in formats}, ensure_ascii=False)
    return f"{{%- macro strftime_now(format) %}}{{{{ {texts}[format] }}}}{{% endmacro %}}{_GUARD}{template}"


def with_fixed_thinking(template: str, thinking: bool) -> str:
    """Returns `template` with a thinking switch that no request can change.

    Ollama and llama.cpp turn thinking on by themselves wherever a template has a switch.
    """
    for name, pattern in SWITCHES.items():
        if re.search(pattern, template):
            template = f"{{%- set {name} = {str(thinking).lower()} %}}{_GUARD}{template}"
    return template


def with_default_system(template: str, system: str) -> str:
    """Returns a chat template that puts `system` before each chat that has no system message."""
    default = f"{{% set messages = [{{'role': 'system', 'content': '{system.translate(_ESCAPES)}'}}] + messages %}}"
    return f"{{%- if messages[0]['role'] != 'system' %}}{default}{{% endif %}}{_GUARD}{template}"
