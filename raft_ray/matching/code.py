"""Matches answers that are code: JSON, SQL, markup, commands and source code.

Punctuation matters here, unlike in prose (`raft_ray.matching.normalise`). Code without backticks is recognised by
typical line beginnings and endings.
"""

import json
import re
from collections.abc import Iterator
from decimal import Decimal
from typing import Any

from raft_ray.system.whitespace import visible

BACKTICKED = re.compile(r"```(?:[\w+#-]*\r?\n)?(.+?)```|`([^`\n]+)`", re.DOTALL)
"""Group 1 is a fenced block, group 2 inline code."""

# Five braces deep: without a limit, a model that opens box after box would take quadratic time.
IN_BRACES = r"(?:[^{}]|\{" * 5 + r"[^{}]*+" + r"\})*+" * 5
_RESULT = re.compile(rf"\n#### *(\S.*)\Z|\\boxed(?: (\w+)|\{{({IN_BRACES})\}})")
# A capitalised first word indicates prose rather than SQL: `Select a card from the list`.
_SQL = re.compile(
    r"""(?![A-Z][a-z])(?i:select\s(?s:.{0,500}?)\bfrom\s(?!the\ ) | insert\ into\ \S+\s*(?:\(|values|select)
      | update\ \S+\s+set\s | delete\ from\ \S+(?:;|\s+where) | create\ table\ [^(\n]+\()""",
    re.VERBOSE,
)
_COMMAND = re.compile(
    r"(?:awk|cat|chmod|chown|cp|curl|d[fu]|docker|echo|find|git|grep|kubectl|ln|ls|mkdir|mv|npm|pip|ps|rm|rsync|sed|sort"
    r"|ssh|sudo|tar|wc)(?:[ ]\S+){0,3}[ ](?:--?[A-Za-z]|[|>/~]|\S*\.[a-z]{2})"
)
_LINE = re.compile(
    rf"""^[ \t]*+(?:{_SQL.pattern} | {_COMMAND.pattern}
      | (?:def|class|if|for|while|with)\ .*:[ \t\r]*\n\s | .*\{{[ \t\r]*$ | (?:(?<=\ \ )|(?<=\t))return\b  # blocks
      | def\ \w+\( | \#include\b | \#!/ | <\?\w | (?:from\ \S+\ )?import\ [\w.]+(?:\ as\ \w+)?[; \r]*\n
      | \[?(?:[a-z_]|\w++\.)[\w.]{{4,}}\((?!e?s\)).*\)[\]; \r]*$                                # a call
      | (?:let|const|var)\ [^=\n]+=.*; | \w\w+\ =\ (?:[\[{{"']|[\w.]{{3,}}[(\[])                # an assignment
      | [\[{{][\[{{(]*+\s*["'] | <(\w+)\b[^<>\n]*>(?s:.{{0,2000}}?)</\1>                        # a literal, markup
      | [a-z_]+:(?:\r?\n\ +\S|\ .*\n[a-z_]+:\s))                                                # YAML
    """,
    re.VERBOSE | re.MULTILINE,
)
_GOES_ON = r"[ \t]*+(?!--\s|\*\*(?![ ]?\d)|//\s\D|</|,\s(?:which|and|but|so)\b)(?:[-+*/%|&<>=,(\[]|\.\w)"
_CLAUSE = (
    r"\s+(?:\w+\s+)?(?:where|join|group by|order by|having|limit|union|intersect|except)\b|\s+(?:and|or|as|desc)\b"
)
_OPENING = re.compile(r"[\[{]")
# Numbers are wrapped in tuples to tell them from booleans, since `1 == True` in Python.
_JSON = json.JSONDecoder(parse_int=lambda text: (Decimal(text),), parse_float=lambda text: (Decimal(text),))


def has_bare_code(text: str) -> bool:
    """Whether `text` is a JSON object or array, or has a line of code outside of backticks."""
    return _value(text) is not None or _LINE.search(BACKTICKED.sub("`", text)) is not None


def marked_results(text: str) -> list[str]:
    r"""Returns the final results marked in `text`, in the style of GSM8K (last line `#### 7`) or MATH (`\boxed{7}`)."""
    return list(dict.fromkeys(filter(visible, map("".join, _RESULT.findall("\n" + text.rstrip())))))


def with_marked_result(answers: list[str]) -> list[str]:
    """Returns the distinct `answers`, plus the final result marked in the first one (such as `#### 7`).

    If several results are marked, none is added, since each is only part of the answer.
    """
    results = marked_results(answers[0])
    return list(dict.fromkeys([*answers, *(results if len(results) == 1 else ())]))


def has_code(response: str, answer: str, *, alone: bool) -> bool | None:
    """Returns whether `response` contains the code in `answer`, or None if `answer` is prose.

    JSON is compared by value. Other code is compared token by token and must not continue: `SELECT a FROM t` does not
    match `SELECT a FROM t WHERE b`. Quote style, the case of unquoted SQL and, except in commands, whitespace
    (including indentation) are ignored. Nothing is executed, so equivalent but different code does not match.

    Args:
        alone: require that the response has nothing but the code and optional backticks.
    """
    answer, response = _unfenced(answer), _unfenced(response).strip()
    if (value := _value(answer)) is not None:
        if '"' not in answer:  # It may be an interval, in LaTeX.
            response = re.sub(r"\\(?:left|right|[\[\]])|\$", "", response)
        return value == _value(response) if alone else any(value == each for each, _ in _values(response))
    if not has_bare_code(answer):
        return None
    answer = answer.strip().removesuffix(";")
    is_sql, is_command, quoted, signs = _SQL.match(answer), _COMMAND.match(answer), False, []
    for sign in re.findall(r"\w+|\S" + r"|\s+" * bool(is_command), answer):
        quoted ^= sign in "\"'"
        pattern = "[\"']" if sign in "\"'" else r"\s+" if sign.isspace() else re.escape(sign)
        signs.append((f"(?i:{pattern})" if is_sql and not quoted else pattern) + r"\b" * sign[-1].isalnum())
    code = ("" if is_command else r"\s*+").join(signs)
    more = f"{_GOES_ON}|(?i:{_CLAUSE})" if is_sql else _GOES_ON
    return re.search(rf"\A{code}[\s;]*\Z" if alone else rf"(?<!\w){code}(?!{more})", response) is not None


def _unfenced(text: str) -> str:
    found = BACKTICKED.match(text.strip())
    return found[1] or found[2] if found and found[0] == text.strip() else text.lstrip("\r\n")


def _value(text: str) -> Any:
    """Parses `text` if it is exactly one JSON object or array, otherwise returns None."""
    value, written = next(_values(text), (None, ""))
    return value if written == text.strip() else None


def _values(text: str) -> Iterator[tuple[Any, str]]:
    """Yields each outermost JSON object or array in `text`, with its source text."""
    end = 0
    while opening := _OPENING.search(text, end):
        try:
            value, end = _JSON.raw_decode(text, opening.start())
            yield value, text[opening.start() : end]
        except json.JSONDecodeError as error:
            end = max(error.pos, opening.end())
        except ArithmeticError, RecursionError:  # Caused by degenerate, repetitive model output.
            return
