"""Recomputes the plain calculations of a text, such as `12 + 5 = 17`. It skips those with unknowns or units."""

import ast
import operator
import re
from collections.abc import Callable
from fractions import Fraction

_SPELLINGS = (
    (re.compile(r"\\[dt]?frac\{([^{}]+)\}\{([^{}]+)\}"), r"((\1)/(\2))"),
    (re.compile(r"\\times|\\cdot|[×·]|(?<=[\d)] )x(?= [\d($])"), "*"),
    (re.compile(r"\\div|÷"), "/"),
    (re.compile(r"[−–]"), "-"),
    (re.compile(r"\\[()\[\]]|(?m:^ *[-*] )"), "\n"),
    (re.compile(r"\\?[$€£]|\*\*|\\left|\\right|(?<=\d),(?=\d{3}\b)"), ""),
)
_EQUATION = re.compile(
    r"(?:^|(?<=[:=\n])|(?<=[^\W\d]{2} )|(?<=, )) *([\d(][\d.()+*/ -]{2,200})=(?= *(-?\d+(?:\.(\d+))?)(.{0,2}))"
)
_GOES_ON = re.compile(r"[\w%^(]|,\d| ?[-+*/\\%]| \d")
_OPERATORS: dict[type[ast.AST], Callable[[Fraction, Fraction], Fraction]] = {
    ast.Add: operator.add,
    ast.Sub: operator.sub,
    ast.Mult: operator.mul,
    ast.Div: operator.truediv,
}


def has_false_calculation(text: str) -> bool:
    """Returns whether `text` equates a calculation of plain numbers with another value. It may round the value.

    Example:
        >>> [has_false_calculation(text) for text in ("So 12 + 5 = 19.", "10 / 3 = 3.33", "2x + 3 - 1 = 8")]
        [True, False, False]
    """
    for spelling, plain in _SPELLINGS:
        text = spelling.sub(plain, text)
    for calculation, stated, decimals, following in _EQUATION.findall(text):
        value = None if _GOES_ON.match(following) else _value(calculation)
        if value is not None and abs(value - Fraction(stated)) >= Fraction(1, 10 ** len(decimals)):
            return True
    return False


def _value(calculation: str) -> Fraction | None:
    """Returns the value of a calculation with at least one operator, or None if it is none."""
    try:
        tree = ast.parse(calculation.strip(), mode="eval").body
        return _evaluate(tree) if isinstance(tree, ast.BinOp) else None
    except SyntaxError, ValueError, ZeroDivisionError:
        return None


def _evaluate(node: ast.expr) -> Fraction:
    if isinstance(node, ast.Constant):
        return Fraction(str(node.value))
    if isinstance(node, ast.BinOp) and type(node.op) in _OPERATORS:
        return _OPERATORS[type(node.op)](_evaluate(node.left), _evaluate(node.right))
    raise ValueError("no plain calculation")
