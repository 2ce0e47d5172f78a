"""Decides by rules whether a text contains an answer. The grading and the guards of stage 1 both use `contains`.

Response and answer are read as tokens (the table in `raft_ray.matching.normalise`); the answer's tokens must occur in
the response side by side, numbers with their sign and unit. Three things need more care than that:

- An answer of one or two letters with a capital is a symbol (`Au`, `He`, `R`) and is compared with its case; where the
  symbol is an English word too (`In`, `As`, `I`), its use as that word at the start of a sentence does not count.
- `yes` and `no` (`true` and `false`, and `yes` and `no` in some other languages) exclude each other: the last that the
  response calls its answer decides, else the first that opens the response or ends a clause.
  Other options of a question exclude each other as `raft_ray.matching.options` says.
- The word or number after a negation is denied (`raft_ray.matching.negation`), also in bold or in quotes
  (`not **spam**`).

Code, JSON and formulas have rules of their own (`raft_ray.matching.code`, `raft_ray.matching.formulas`). A number
inside a formula is no result, and where a response marks its result (a box, `#### 7`), no other number or formula
counts. Likewise a stated number ("The answer is 4") decides over the numbers of the working.

Whether a response means the answer that it contains is decided by a model, in `raft_ray.evaluate.inference`.
"""

import re
from collections.abc import Sequence

from raft_ray.errors import DataError
from raft_ray.matching.code import has_code, marked_results
from raft_ray.matching.faq_parts import changes_address
from raft_ray.matching.formulas import has_latex, missing_formulas, only_formulas, without_operands
from raft_ray.matching.key_facts import states
from raft_ray.matching.languages import reader_of
from raft_ray.matching.negation import OPPOSITES, with_whole_negations, without_denied
from raft_ray.matching.normalise import Passage, fold, has_symbol, is_short, token_keys, tokens
from raft_ray.matching.number_words import in_digits
from raft_ray.matching.options import Options, stated_number
from raft_ray.matching.sentences import split_yes_or_no
from raft_ray.system.whitespace import visible

_SI = re.compile(r"(?i)\bs[íì]\b")
"""Yes in Spanish and Italian, whose no is that of English; without its accent it is silicon."""
_CLAUSE_END = re.compile(r"(?! ?\w|[?/-])| is\b| ?[\u3040-\ud7a3]")
"""Chinese, Japanese and Korean go on without a space, so any of their letters may follow."""
_CHINESE_IS = re.compile(r"是否(?=[^定\W])|是这样|(?<=[^不是为為\W])是(?!的?(?:[。，！.,!]|$)|肯定)")
"""The character for yes where it means "whether", or "is" inside a clause."""
_STATED = re.compile(r"(?i)(?:\banswer\**(?: is\b|:|>)|\\boxed(?:\{\\text)?)\W*(\w+)\b(?! (?!because|since)\w)")
_LATEX = re.compile(r"\\[a-z$]|[_^]\{|\d,-?\d")
_BOX = re.compile(r"\s*\$*\\boxed\{(.+)\}[$.\s]*")
_IMPLIED = re.compile(r"\A(?:[a-z] ?(?:=|\\in\b)|\\\$)|\^\{?\\circ\}?\Z")
"""What a marked result may leave out, as in the MATH benchmark: `x =`, and dollars and degrees in LaTeX."""
_NEXT_QUESTION = re.compile(r"\n(?:Q|Question|Problem):")
_NO_RESULT = re.compile(r"(?:\d\. )?[A-Z][a-z]{2}|\(?[A-J]\)?$")


def contains(response: str, answers: Sequence[str], options: Options | None = None) -> bool:
    """Returns whether any of `answers` occurs in `response`, comparing normalised words and numbers.

    If the question's `options` can grade the response, their grade takes precedence.

    Raises:
        DataError: if an answer is blank.
    """
    occurs = any(_is_right(response, answer, alone=False) for answer in answers)
    chosen = options.grade(_NEXT_QUESTION.split(response)[0], answers) if options else None
    return occurs if chosen is None else chosen


def exact(response: str, answers: Sequence[str]) -> bool:
    """Returns whether `response` is one of `answers` and nothing else, comparing normalised words and numbers.

    Raises `DataError` if an answer is blank.
    """
    return any(_is_right(response, answer, alone=True) for answer in answers)


def declares_result(response: str, answer: str) -> bool:
    """Returns whether `response` marks or states its result, or opens with a Yes or No where `answer` is one."""
    if pair := _opposites(answer):
        return _declared_verdict(_SI.sub("yes", response), pair) is not None
    return _is_number(answer) and bool(_boxes(response) or stated_number(_NEXT_QUESTION.split(response)[0]))


def _is_right(response: str, answer: str, *, alone: bool) -> bool:
    if not visible(answer):
        raise DataError("an answer is blank: every response would count as right; remove the row")
    if (as_code := has_code(response, answer, alone=alone)) is not None:
        return as_code
    if changes_address(answer, response):
        return False
    is_formula, is_number = only_formulas(answer), _is_number(answer)
    if alone:
        response = box[1] if (box := _BOX.fullmatch(response)) and not marked_results(answer) else response
        if is_formula and only_formulas(response):
            return not missing_formulas(answer, response) and not missing_formulas(response, answer)
        if not Passage(token_keys(answer, answer=True)).has(token_keys(response, answer=True)):
            return False
    value = _IMPLIED.sub("", answer)
    boxes = _boxes(response) if is_formula or is_number or len(tokens(value)) == 1 < len(tokens(answer)) else ""
    response = boxes or response
    if not (boxes or alone or is_formula) and is_number:
        response = stated_number(_NEXT_QUESTION.split(response)[0]) or response
    if (boxes or _LATEX.search(answer)) and has_latex(response, value if boxes and "=" not in boxes else answer):
        return True
    if missing_formulas(answer, response):
        return False
    return is_formula or _contains(without_operands(response) if is_number else response, answer)


def _is_number(answer: str) -> bool:
    return [token.is_number for token in tokens(answer)] == [True]


def _opposites(answer: str) -> set[str]:
    """Returns the words that exclude each other if `answer` is yes, no, true or false, and else an empty set."""
    keys = token_keys(_SI.sub("yes", answer))
    return next((pair for pair in OPPOSITES if len(keys) == 1 and keys[0] in pair), set())


def _declared_verdict(response: str, pair: set[str]) -> str | None:
    """Returns the word of `pair` that `response` calls its answer, or else the one with which it opens."""
    stated = _STATED.findall(_NEXT_QUESTION.split(response)[0])
    opening = token_keys(response)[:1] if split_yes_or_no(f"{response}\nx")[0] else []
    return next((key for key in (*token_keys(" ".join(reversed(stated))), *opening) if key in pair), None)


def _boxes(response: str) -> str:
    """Returns the results that `response` marks, each as a LaTeX box.

    Headings, option letters and anything after a further question that the model made up are ignored.
    """
    results = (result.strip("* ") for result in marked_results(_NEXT_QUESTION.split(response)[0]))
    return " ".join(rf"\boxed{{{result}}}" for result in results if not _NO_RESULT.match(result))


def _contains(response: str, answer: str) -> bool:
    read = reader_of(response, answer)
    response, answer = (with_whole_negations(_SI.sub("yes", read(text))) for text in (response, answer))
    wanted = tokens(answer)
    if not wanted:  # punctuation, which must stand by itself or in quotes
        return answer.strip() in (response.strip(), *re.split(r"[\s\"'`“”‘’«»()]+", response))
    response = without_denied(in_digits(response), answer)
    if pair := _opposites(answer):
        response = _CHINESE_IS.sub("", response)
        folded = fold(response)
        closing = (one.key for one in tokens(response) if one.key in pair and _CLAUSE_END.match(folded, one.end))
        return (_declared_verdict(response, pair) or next(closing, None)) == wanted[0].key
    if is_short(wanted):
        return has_symbol(response, wanted[0].text)
    return states(response, answer, function_words_by_case=False)
