"""Decides whether a text gives an answer. The grading and the guards of stage 1 both use `contains`.

Response and answer are read as tokens (the table in `raft_ray.matching.normalise`); the answer's tokens must occur in
the response side by side, numbers with their sign and unit. Three things need more care than that:

- An answer of one or two letters with a capital is a symbol (`Au`, `He`, `R`) and is compared with its case; where the
  symbol is an English word too (`In`, `As`, `I`), its use as that word at the start of a sentence does not count.
- `yes` and `no` (`true` and `false`, and `yes` and `no` in some other languages) exclude each other: the last that the
  response calls its answer decides, else the first but for the question (`true or false`) and idioms (`no doubt`).
  Other options of a question exclude each other as `raft_ray.matching.options` says.
- The word or number after a negation is denied (`raft_ray.matching.negation`), also in bold or in quotes
  (`not **spam**`), and the numbers of steps (`1.`, `Step 2`) are no results.

Code, JSON and formulas have rules of their own (`raft_ray.matching.code`, `raft_ray.matching.formulas`). A number
inside a formula is no result, and where a response marks its result (a box, `#### 7`), no other number or formula
counts.
Likewise a stated answer ("The answer is 4") decides over the numbers and names of the working.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from itertools import count

from raft_ray.errors import DataError
from raft_ray.matching.code import has_code, marked_results
from raft_ray.matching.faq_parts import changes_address
from raft_ray.matching.formulas import has_latex, missing_formulas, only_formulas, without_operands
from raft_ray.matching.key_facts import states
from raft_ray.matching.languages import reader_of
from raft_ray.matching.negation import OPPOSITES, with_whole_negations, without_denied
from raft_ray.matching.normalise import Passage, has_symbol, is_short, token_keys, tokens, visible
from raft_ray.matching.number_words import in_digits
from raft_ray.matching.options import Options, stated_answer

_SI = re.compile(r"(?i)\bs[íì]\b")
"""Yes in Spanish and Italian, whose no is that of English; without its accent it is silicon."""
_UNDECIDED = re.compile(
    r"(?i)\b(?:no (?:doubt|wonder|matter (?:how|wh\w+|if))|(?:yes|true)(?:\W{1,3}or\W{1,3}| ?/ ?)(?:no|false))\b"
    r"|是否(?=[^定\W])|是这样|(?<=[^不是为為\W])是(?!的?(?:[。，！.,!]|$)|肯定)"  # `whether`, and `is` inside a clause
)
_STATED = re.compile(r"(?i)(?:\banswer\**(?: is\b|:|>)|\\boxed(?:\{\\text)?)\W*(\w+)\b(?! (?!because|since)\w)")
_STEP = re.compile(r"(?im)^[ \t*#]*(?:step (\d\d?)\b|(\d\d?)[.)](?=\**[ \t]+\S))")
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


def _is_right(response: str, answer: str, *, alone: bool) -> bool:
    if not visible(answer):
        raise DataError("an answer is blank: every response would count as right; remove the row")
    if (as_code := has_code(response, answer, alone=alone)) is not None:
        return as_code
    if changes_address(answer, response):
        return False
    is_formula, is_number = only_formulas(answer), [token.is_number for token in tokens(answer)] == [True]
    if alone:
        response = box[1] if (box := _BOX.fullmatch(response)) and not marked_results(answer) else response
        if is_formula and only_formulas(response):
            return not missing_formulas(answer, response) and not missing_formulas(response, answer)
        if not Passage(token_keys(answer, answer=True)).has(token_keys(response, answer=True)):
            return False
    value = _IMPLIED.sub("", answer)
    boxes = _boxes(response) if is_formula or is_number or len(tokens(value)) == 1 < len(tokens(answer)) else ""
    response = boxes or response
    if not (boxes or alone or is_formula) and (is_number or _is_name(answer)):
        response = stated_answer(_NEXT_QUESTION.split(response)[0], number=is_number) or response
    if (boxes or _LATEX.search(answer)) and has_latex(response, value if boxes and "=" not in boxes else answer):
        return True
    if missing_formulas(answer, response):
        return False
    return is_formula or _contains(without_operands(response) if is_number else response, answer)


def _is_name(answer: str) -> bool:
    """Returns whether `answer` is a name. Symbols, yes and no have rules of their own."""
    wanted = tokens(answer)
    return (
        answer.istitle() and not is_short(wanted) and not any(one.key in pair for one in wanted for pair in OPPOSITES)
    )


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
    if len(wanted) == 1 and len(_STEP.findall(response)) > 1:
        numbers = count(1)  # Steps count from 1 on; a larger number is a result.
        response = _STEP.sub(lambda step: "" if int(step[1] or step[2]) <= next(numbers) else step[0], response)
    for pair in OPPOSITES:
        if len(wanted) == 1 and wanted[0].key in pair:
            response = _UNDECIDED.sub("", response)
            stated = _STATED.findall(_NEXT_QUESTION.split(response)[0])
            keys = token_keys(" ".join([*reversed(stated), response]))
            return next((key for key in keys if key in pair), None) == wanted[0].key
    if is_short(wanted):
        return has_symbol(response, wanted[0].text)
    return states(response, answer, function_words_by_case=False)
