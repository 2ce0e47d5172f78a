r"""Matches formulas in answers, in LaTeX or plain text. Symbols, order and case matter, unlike in prose.

    "So $y = \dfrac{\pi}{2} x^{2}$."  ─spell─►  y=π/2x^2  ─split─►  {"y", "π/2x^2"}

As in the MATH benchmark (arXiv 2103.03874), spelling is unified and no algebra is done: `1 + x` is not `x + 1`.
Numbers with units are left to `raft_ray.matching.normalise`.
"""

import unicodedata
from collections.abc import Iterator
from fractions import Fraction
from functools import lru_cache
from html.entities import html5

import regex

from raft_ray.matching.code import IN_BRACES
from raft_ray.matching.normalise import tokens
from raft_ray.matching.number_words import UNITS

# All nesting is limited: a model that opens bracket after bracket would take quadratic time.
_GROUP = rf"\{{{IN_BRACES}\}}"
_BRACKETS = r"[(\[{](?:(?!\p{L}{7}|\p{Han})[^()\[\]{}\n$]|" * 5 + "(?!)" + r")++[)\]}]" * 5
_ARGUMENT = rf" *({_GROUP}|\w)"
_FUNCTION = r"(?:(?:arc)?(?:sin|cos|tan|cot)h?|log|ln|exp)"
_VARIABLE = r"(?<![\p{L}'])[a-zα-ω](?![\p{L}])"
_NUMBER = r"(?:\d+(?:,\d{3}(?!\d))*(?:\.\d+)?|(?<![\w.])\.\d+)"

# HTML has LaTeX's names for most signs; these are the others.
_COMMANDS = {"cdot": "*", "div": "/", "infty": "∞", "neq": "≠", "sqrt": "√", "to": "→", "circ": "°"}
_SIGNS = str.maketrans("−–·⋅÷⁄′’", "--**//''")
_SPELLINGS = (
    (r"\\\\\s*(?=& ?=)|\\(?:begin|end)\{(?:aligned|split)\}", ""),
    (r"\\\\|\\(?:q?quad|implies|Rightarrow)(?![a-z])", ";"),
    (r"<<[^<>]{1,99}>>|\\\$|(?<![\w)])\*\*|\*\*(?![\w(])", ""),  # GSM8K's calculator, a price's sign, bold
    (r"，(?!\d{3}(?!\d))", ", "),
    (r"(?<=\d) x (?=\d)", " × "),
    (r"\\[dt]?frac ?(\d) ?(\d)", r"\\frac{\1}{\2}"),
    (r"\\(?:begin|end)\{(?:align|equation|gather)\*?\}", "$$"),
    (r"(?s)\\begin\{[pb]matrix\}(.{1,500}?)\\end\{[pb]matrix\}", r"\\matrix{\1}"),
    (r"\{,\}|,\\! ?|(?<=\d)\\,(?=\d{3})", ","),
    (r"\\(?:left|right|[bB]igg?[lr]?|displaystyle)(?![a-z])|\\(?=[{}%])|&(?= ?=)", ""),
    (r"\\[,;:! ]|~", " "),
    (r"\\([a-zA-Z]+)", lambda name: _COMMANDS.get(name[1]) or html5.get(f"{name[1]};", name[0])),
    (r"\\(?:math(?:rm|bf|cal)|operatorname)\{([^{}]*)\}", r"\1"),
    (rf"\\(?={_FUNCTION})|\^(?=°)", ""),
    *((r"\^\{°\}", "°"), ("<=", "≤"), (">=", "≥"), (r"(?<!\p{L})sqrt(?=\()", "√"), (r"(?<!\p{L})pi\b", "π")),
    (r"(?<=[\w)])\*\*(?=[\w(])", "^"),
)
_OPERAND = rf"""(?:{_NUMBER} | {_FUNCTION}(?:\ (?!a\ \w)(?={_VARIABLE}|\d))? | \\[a-zA-Z]+ | √\ ? | {_BRACKETS}
    | (?<!\p{{Greek}})[∞α-ωΑ-Ω](?!\p{{Greek}})
    | (?<![a-zA-Z])[a-zA-Z]{{1,3}}+(?![a-zA-Z]) | \|[^|\s][^|\n]{{0,40}}(?<!\ )\| | (?<=\w)'+(?=\(|\ ?=)
    | (?<=[\w)])! | (?<=\d)[°%] | (?<=[\d)]|\b[b-z])\ (?=\\[dt]?frac|[√π]|{_FUNCTION}[(^\ ](?![a-z]{{2}})))++"""
_CANDIDATE = regex.compile(
    rf"""\$\$(?<set>[^$]{{1,2000}})\$\$ | \\[(\[](?<set>(?:(?!\\[(\[])[^$]){{1,2000}}?)\\[)\]] | \\boxed(?<box>{_GROUP})
      | (?<!\d)\$(?<set>[^\s$][^$\n]{{0,300}}?(?<=\S) | \ [^$\n]{{1,300}}\ (?!\$\ \d))\$(?![\dA-Z])
      | https?://\S+
      | (?<![\p{{Latin}}\d])(?![(\[][^()\[\]]{{0,80}}?(?:=|(?<![\\\w])(?!{_FUNCTION})\p{{L}}{{4}}))
        (?<bare>[-±]?{_OPERAND}(?:(?:[-*_] | \ [-*]\ (?!(?:an?|the|it|so|as|and|I)\ \p{{L}})
                                     | (?!\+\ (?!{_FUNCTION})[a-z]{{2}})\ ?[+/^=<>≤≥≠≈±×∈∪∩]\ ?)[-±]?{_OPERAND})*+)""",
    regex.VERBOSE,
)
# Patterns that occur only in formulas. `5-10`, `24/7`, `A/B`, `and/or`, `(a)` and `day(s)` also occur in prose.
_IS_FORMULA = regex.compile(
    rf"""[=√∪∩] | \\(?:[dt]?frac|[a-z]+\{{) | .π | π. | {_FUNCTION}[(^_\ ] | [\d)]\ ?[+*](?!\ ?[a-z]{{3}}|[)}}])
      | (?:(?<![a-zA-Z])\p{{L}}|\))\^(?!\{{\d?[-+]\}}) | \^[{{(]?[a-z]
      | {_VARIABLE}(?:\ ?[+*×<>≤≥≠!|] | \ ?[-/]\ ?(?:[\d(]|{_VARIABLE})) | (?:^-\d*|[\d)]\ ?[-/]\ ?\d*){_VARIABLE}
      | \b[a-zOΘ]'*\([a-z\d] | ^(?!\({_NUMBER}\))[(\[]-?[\d./∞]+(?:,\ ?-?[\d./∞]+)+[)\]]""",
    regex.VERBOSE,
)
_ABBREVIATIONS = frozenset({"n/a", "w/o", "c/o", "i/o", "y/o", "y/n", "a/c", "s/p", "h/o", "a-z"})
_WORDS = regex.compile(rf"\\(?:text|textbf|mbox){_GROUP}(?:\^\d)?")
_BOUND = regex.compile(rf"[a-z][<>≤≥]{_NUMBER}")
_NUMBERS = regex.compile(rf"[(\[][-\d.,]+[)\]]|{_BOUND.pattern}")
_TERM = regex.compile(rf"{_IS_FORMULA.pattern} | \d(?:{_VARIABLE}|[-^]\(?\d|\(\d)", regex.VERBOSE)
_VALUE = rf"[-+]?(?:\d+ )?{_NUMBER}(?:/\d+|[eE][-+]?\d+|(?:[*×x]10)?(?<=10)\^-?\d+)?"
_UNIT = "|".join(map(regex.escape, sorted(UNITS | {"°C", "°F", "°", "K", "L", "mL", "mol", "J", "kJ", "N", "W"})))
_QUANTITY = regex.compile(rf"(?:{_VALUE})?(?:(?:{_UNIT})(?:\^-?\d)?(?:/(?:{_UNIT})(?:\^\d)?)*)?!?")
"""A number, a unit, or both: `6.02×10^23`, `9.8m/s^2`."""
_ATOM = rf"-?(?:{_NUMBER}|\p{{L}})"


def missing_formulas(answer: str, text: str) -> list[str]:
    """Returns the formulas of `answer` that are missing from `text`.

    A formula must appear whole, alone or as a side of an equation: `x^2` is in `y = x²`, but not in `x^2 + 1`.
    """
    wanted = [sides for found in _candidates(answer) if _is_formula(found) for sides in _equations(_content(found))]
    said = [sides for formula in (_asserted(text) if wanted else ()) for sides in _equations(formula)]
    missing = ["=".join(sorted(sides)) for sides in wanted if not any(sides <= each for each in said)]
    if missing and not only_formulas(answer) and not regex.search("[<>≤≥]", _signs(text)):
        return [each for each in missing if not _BOUND.fullmatch(each)]  # A sentence may put `p < 0.05` into words.
    return missing


def has_latex(text: str, answer: str) -> bool:
    """Returns whether `answer`, read as LaTeX without `$` delimiters, is a formula or equation side in `text`."""
    wanted = _by_value(_spelled(_signs(answer)))
    said = (_spelled(_content(found)) for found in _candidates(text) if not found["bare"] and not _is_denied(found))
    return bool(wanted) and any(wanted in (each, *map(_by_value, _split(each, "=≈"))) for each in said)


def only_formulas(text: str) -> bool:
    """Whether `text` has formulas, and no word or number beside them."""
    rest = _CANDIDATE.sub(
        lambda found: "\0" if _is_formula(found) and not _WORDS.search(found[0]) else found[0], _signs(text)
    )
    return "\0" in rest and not tokens(rest)


def without_operands(text: str) -> str:
    """Removes the operands of formulas from `text` and keeps the results: `3 + 4 = 7` leaves 7, `2π` leaves nothing."""

    def results(found: regex.Match[str]) -> str:
        if not _is_formula(found):
            return found[0]
        sides = _split(_spelled(_WORDS.sub(";", _content(found))), "=≈;")
        kept = (
            side for side in sides if _QUANTITY.fullmatch(side) or _NUMBERS.fullmatch(side) or not _TERM.search(side)
        )
        return "".join(f"; {side}" for side in kept) or ";"

    return _CANDIDATE.sub(results, _signs(text)) if any(map(_is_formula, _candidates(text))) else text


@lru_cache(maxsize=16)
def _signs(text: str) -> str:
    """Normalises each mathematical symbol to one character. Cached, since grading reads a text several times."""
    text = regex.sub("[⁺⁻⁰¹²³⁴-⁹ⁿˣ]+", r"^{\g<0>}", regex.sub(r"(?<=\d)(?=[¼-¾⅐-⅞])", " ", text))
    for written, plain in _SPELLINGS:
        text = regex.sub(written, plain, text)
    return unicodedata.normalize("NFKC", text).translate(_SIGNS)


def _candidates(text: str) -> list[regex.Match[str]]:
    return list(_CANDIDATE.finditer(_signs(text)))


def _is_denied(found: regex.Match[str]) -> bool:
    return bool(found.string.endswith(("not ", "n't "), 0, found.start()))


def _asserted(text: str) -> Iterator[str]:
    """Yields the spans of `text` that look like math formulas, except those that the sentence negates.

    A bare formula is also yielded without enclosing brackets or a final `!`, which may be sentence punctuation.
    """
    for found in _candidates(text):
        if not _is_denied(found):
            yield _content(found)
            if found["bare"] and (inner := regex.fullmatch(r"(?|\((.+)\)|(.+[^a-z])!)", found[0])):
                yield inner[1]


def _content(found: regex.Match[str]) -> str:
    return str(found["set"] or found["bare"] or (found["box"] or "")[1:-1])


def _is_formula(found: regex.Match[str]) -> bool:
    content = _WORDS.sub("", _content(found))
    if found["bare"] and (content in _ABBREVIATIONS or not _IS_FORMULA.search(content)):
        return False
    is_name = regex.fullmatch(r"\s*(?:[^-/]|[a-zA-Z]{4,}|\([A-J]\))\s*", content)
    return not is_name and not _QUANTITY.fullmatch(_spelled(content))


def _equations(formula: str) -> list[set[str]]:
    """Splits a math expression at commas and semicolons, and returns each equation as the set of its sides.

    The sides are normalised for comparison. A term that is no equation gives a set of one.
    """
    formula = regex.sub(r"((?:^|[-+*/×={(_]) ?)\\text\{([^{}]*)\}", r"\1\2", formula)  # These words are operands.
    listed = _split(_spelled(_WORDS.sub(";", formula)), ",;")
    return [set(map(_by_value, _split(each, "=≈∈"))) for each in listed]


def _split(spelled: str, signs: str) -> list[str]:
    """Splits a formula at each character of `signs` that is outside brackets."""
    return regex.findall(rf"(?:{_BRACKETS}|[^{signs}])+", spelled)


def _by_value(side: str) -> str:
    return str(Fraction(side)) if regex.fullmatch(r"-?(?:\d{0,30}\.\d{1,30}|\d{1,30}/[1-9]\d{0,30})", side) else side


def _spelled(formula: str) -> str:
    """Converts a formula to canonical plain text, without spaces, redundant brackets or multiplication signs."""
    for _ in range(5):  # from the outside in
        if "{" not in formula and "frac" not in formula:
            break
        formula = regex.sub(rf"\\boxed({_GROUP})", lambda box: box[1][1:-1], formula)
        formula = regex.sub(rf"\\[dt]?frac{_ARGUMENT}{_ARGUMENT}", _quotient, formula)
        formula = regex.sub(rf"([_^√]|{_FUNCTION}) *({_GROUP})", lambda of: f"{of[1]}({of[2][1:-1]})", formula)
    formula = regex.sub(r"(?<=\d),(?=\d{3}(?![\d)\]]))|(?<!\d)\s+|\s++(?!\d)", "", formula)
    formula = regex.sub(rf"(?<=[_^√/]|{_FUNCTION})\(({_ATOM})\)(?!\^)", r"\1", formula)
    formula = regex.sub(rf"(?<=/)\((√?{_ATOM}(?:\^{_ATOM})?)\)(?!\^)", r"\1", formula)
    formula = regex.sub(r"(?<=\d)×|×(?=\d)", "*", formula)  # Between letters it may be a cross product.
    return regex.sub(r"\*(?=[\p{L}(√\\])|_(?=\d)", "", formula).rstrip(".")


def _quotient(found: regex.Match[str]) -> str:
    over, under = (part[1:-1] or part for part in found.groups())
    is_sum = len(_split(over.strip(), "-+±")) > 1
    return f" ({over})/({under})" if is_sum else f" {over}/({under})"
