"""Key facts: the parts of a gold answer that a rewrite must not lose, and whether a text still has them.

Facts are numbers, names, code and quoted strings; of a terse answer, which is all fact, its whole content. A cosine
does not see them: `1868` and `1886` embed alike. Rules only.
"""

import re
from collections.abc import Iterator, Sequence
from functools import lru_cache
from itertools import pairwise, takewhile
from typing import NamedTuple

import regex

from raft_ray.matching.code import BACKTICKED
from raft_ray.matching.foreign_numbers import spelling_languages, with_digits
from raft_ray.matching.languages import is_english, likelihoods
from raft_ray.matching.negation import CLAUSE_END, ENGLISH_NEGATION, OPPOSITES, OTHER_NEGATION
from raft_ray.matching.normalise import (
    ARTICLES,
    UNSPACED,
    Passage,
    Token,
    fold,
    has_symbol,
    is_short,
    reworded,
    token_keys,
    tokens,
    words,
)
from raft_ray.matching.number_words import UNITS
from raft_ray.matching.segmentation import is_word_boundary

LETTER = regex.compile(UNSPACED)
"""Matches a letter of a script that is written without spaces."""
TERSE_WORDS = 6
"""The most words in a terse answer, which counts as a fact as a whole. With a number in it, the limit is three words.
In scripts without spaces, two letters count as a word."""

_LINE_END = re.compile(r"(?<![ \t\r])[ \t\r]*\n")
# In Chinese, Japanese, Korean or Russian: a number, and its unit or scale (ten thousand).
_AMOUNT = regex.compile(
    r"((?<![\d.,])\d[\d.,]*+|[一二两三四五六七八九十百]{1,8}+) ?"
    r"([千毫微厘]?[克米升]|[千万萬亿億천만억]{1,2}|[元円원次片天周年岁]|个月|小时|分钟|(?:мк|[мкс])?[глм]\b|тыс|млн|млрд)"
)
_QUOTED = re.compile(r'"([^"\n]+)"|“([^“”\n]+)”|«([^«»\n]+)»|(?<!\w)\'([^\'\n]+)\'(?!\w)')
_ADDRESS = re.compile(r"((?:https?://|\bwww\.|(?<![\w.+-])[\w.+-]+@)[\w./:?&=#%+~-]{0,500}\w)", re.ASCII)
_SUBJECT = regex.compile(r"\W*(\p{Lu}\p{Ll}+)\** (?:is|was)\b")
_BOUND = re.compile(
    r"(?i)(?:(?P<less>[<≤]=?|\b(?:(?:less|fewer|lower) than|below|under|at most|up to))"
    r"|(?<![-=])[>≥]=?|\b(?:(?:more|greater|higher) than|above|over|at least)) ?[$€£]?(?P<number>\d+(?:[.,]\d+)*)"
)
_GAP = ";"  # stands where a fact was taken out: what is on its two sides does not belong together
# What ends a name: more than quotes and emphasis around words.
_MARK = re.compile(r"""[^\s"'*_“”«»-]|\s-|\n""")
# Numbers whose order counts: dates, times and ratios.
_ORDERED = re.compile(r"\d{4}-\d\d?-\d\d?|\d\d?-\d\d?-\d{4}|[\d.]+(?::[\d.]+)+")
# What counts as a number in words: `two` may become `both`, and `ten` is a pronoun in Polish and Czech.
_COUNTS = frozenset(map(str, (*range(3, 10), *range(11, 20), *range(20, 100, 10))))
_NUMBERING = re.compile(r"^([ \t*#>_(]*)(\d{1,2})(?=[.)]\**[ \t]+\S)", re.MULTILINE)
_LIST = re.compile(r"[;؛]|[,،、](?!\d)|\n|\band\b|&")
_PUNCTUATION = " \t,:!?\"'“”«»*"
# Of a multiple-choice answer: `(B) Paris`, `B. Paris`, `The answer is B`, `option (B)`.
_CHOICE = re.compile(
    r"\A\s*(?:\(([A-J])\)|([A-J])[.):])(?=\s)(?!\s[A-Z]\.)|\b(?i:answer|option|choice)(?:\s+is)?:?\s+\(?([A-J])\b(?!\s+[a-z]|[+#])\)?"
)
_OPPOSITES = (*OPPOSITES, {"yes", "false"}, {"true", "no"})
_CHOICE_WORDS = frozenset({"answer", "choice", "correct", "option", "right"})
_FUNCTION_WORDS = ARTICLES.union(
    re.findall(
        r"\w+",
        """
        i it he she we us you they me him her his its their our my am is are was were be been do does did has
        have had as at by for from in into of off on or out over per so than that then there these this those
        to under up upon with within without and but if no not nor who whom whose what when where which why
        how will would can could may might must shall should about after before between both during each all
        any some such most more many much few other another only also however because since while although
        though until unless through
        """,
    )
)
# Tokens that add no new fact when they follow a known number.
_IDLE = _FUNCTION_WORDS.union(("st", "nd", "rd", "th", ":"), filter(str.isalpha, UNITS))
# Between capitalised words they belong to the name: `University of Vienna`, `Carl Wilhelm von Scheele`.
_LINKS = frozenset({"of", "the", "de", "del", "della", "der", "den", "di", "du", "da", "le", "van", "von", "zu"})
_GERMAN_YOU = frozenset({"Sie", "Ihnen", "Ihr", "Ihre", "Ihrem", "Ihren", "Ihrer"})


def key_facts(answer: str) -> list[str]:
    """Extracts the parts of `answer` that a rewrite must keep, as written, in order and without repeats.

    An answer of up to `TERSE_WORDS` words gives its content, split at list separators. A longer one gives its code,
    quoted strings, addresses, numbers and names, so it may have no key facts. The letter of a multiple-choice answer is
    a fact of its own.
    """
    found: list[tuple[int, str]] = []
    # What was taken leaves a gap, so that its numbers and names do not count twice.
    rest = _take(_CHOICE, fold(answer), found)
    count, letters = sum(1 for _ in _words(rest)), len(LETTER.findall(rest))
    if letters <= 2 * TERSE_WORDS and (0 < count <= 3 or (count <= TERSE_WORDS and not re.search(r"\d", rest))):
        idle = _FUNCTION_WORDS | _CHOICE_WORDS if found else frozenset[str]()
        pieces = [piece.lstrip(_PUNCTUATION).rstrip(f"{_PUNCTUATION}.") for piece in _LIST.split(rest)]
        terse = [piece for piece in pieces if {token.text.lower() for token in tokens(piece)} - idle]
        return list(dict.fromkeys([*(letter for _, letter in found), *terse]))
    for pattern in (BACKTICKED, _QUOTED, _ADDRESS):
        rest = _take(pattern, rest, found)
    found += _numbers_and_names(rest)
    found += [(token.start, token.text) for token in tokens(rest) if token.key in _COUNTS and not token.is_number]
    return list(dict.fromkeys(fact for _, fact in sorted(found, key=lambda item: item[0])))


def missing_facts(answer: str, text: str, right: Sequence[str] = ()) -> list[str]:
    """The key facts of `answer` that `text` does not state; empty if it has them all. Where a row names the short
    answers that count as `right`, the fact is one of them, and `answer` its wording. Numbers count by value (`1,538` is
    `1538`, `three` is `3`), words by their sequence without regard to case, accents, punctuation, articles and regular
    plurals. A fact that spells a function word (the symbols `He`, `As`, `No`) counts only in its own case. An
    opening yes, no, true or false is lost in a text that begins with the opposite. Code counts sign by sign."""
    openings = {*token_keys(answer)[:1], *token_keys(text)[:1]}
    if len(openings) == 2 and any(openings <= opposites for opposites in _OPPOSITES):
        return words(answer)[:1]
    if right:
        return [] if any(states(text, fact) for fact in right) else [right[0]]
    # A capital does not tell whether a first word is a name, but `Sydney is` cannot stand for `Canberra is`.
    subject, other = _subject(answer), _subject(text)
    if subject and other and not states(text, subject) and not states(answer, other):
        return [subject]
    folded_answer, folded_text = fold(answer), fold(text)
    if amounts := _changed_amounts(folded_answer, folded_text):
        return amounts
    said = _LINE_END.sub("\n", folded_text)
    codes = ((fenced or inline).strip() for fenced, inline in BACKTICKED.findall(folded_answer))
    changed = [code for code in codes if _LINE_END.sub("\n", code) not in said]
    return [fact for fact in key_facts(answer) if not states(text, fact) or any(code in fact for code in changed)]


def _changed_amounts(answer: str, text: str) -> list[str]:
    """Returns the amounts in `answer` that `text` gives with another number or unit.

    This covers the scripts that `UNITS` lacks. Both texts must be normalised with `fold`.
    """
    given, said = ({(canonical(n), unit) for n, unit in _AMOUNT.findall(each)} for each in (answer, text))
    new = {part for amount in said - given for part in amount} - {"一"}  # It is the article, too.
    return sorted("".join(amount) for amount in given - said if new.intersection(amount))


def _subject(text: str) -> str | None:
    found = _SUBJECT.match(text)
    return found[1] if found and found[1].lower() not in _FUNCTION_WORDS | _CHOICE_WORDS else None


def contradicts(answer: str, text: str) -> bool:
    """Returns whether two texts contradict each other by a negation or by a reversed numeric bound.

    One must negate a word (`is not safe`) that the other has and never negates (`is safe`), or they must bound a number
    from opposite sides (`below 30`, `> 30`). Outside English, a negation counts only where the words around it are the
    same in both.
    """
    bounds, other_bounds = _bounds(answer), _bounds(text)
    if any((number, not less) in other_bounds - bounds for number, less in bounds - other_bounds):
        return True
    if not is_english(both := f"{answer}\n{text}"):
        if likelihoods(both).get("pt", 0.0) >= 0.5:  # In Portuguese `no` is `in the`.
            answer, text = (re.sub(r"(?i)\bno\b", "em", each) for each in (answer, text))
        return _drops_negation(answer, text) or _drops_negation(text, answer)
    (denied, doubted, said), (other_denied, other_doubted, other_said) = _denials(answer), _denials(text)
    return bool((denied - said) & (other_said - other_doubted) or (other_denied - other_said) & (said - doubted))


def _drops_negation(text: str, other: str) -> bool:
    """Returns whether `other` repeats a phrase of the non-English `text` with its negation word left out.

    `other` must have fewer negations, and must have side by side the words that surround one in `text`.
    """
    parts, other_parts = (OTHER_NEGATION.split(fold(each)) for each in (text, other))
    seams = (
        [*_canonical(before)[-1:], *_canonical(after)[: 2 if LETTER.match(after) else 1]]
        for before, after in pairwise(parts)
    )
    return len(parts) > len(other_parts) and any(
        _passage(other, cased=False).has(seam) and not _passage(text, cased=False).has(seam) for seam in seams
    )


def _bounds(text: str) -> set[tuple[str, bool]]:
    """Returns `(number, is upper bound)` for each bound in `text`, skipping negated clauses (`no more than 5`)."""
    clauses = (clause for clause in CLAUSE_END.split(text) if not ENGLISH_NEGATION.search(clause))
    return {(found["number"], bool(found["less"])) for clause in clauses for found in _BOUND.finditer(clause)}


def _denials(text: str) -> tuple[set[str], set[str], set[str]]:
    """Sorts the content words of an English text into three sets, for detecting contradictions.

    The sets hold the first word after each negation (`safe` in `not safe`), all words of clauses with a negation, and
    the affirmed words, which stand before a negation or in clauses without one.
    """
    denied, doubted, said = set[str](), set[str](), set[str]()
    for clause in CLAUSE_END.split(fold(text)):
        plain, *negated = (
            [_singular(key) for key in token_keys(part) if key not in _FUNCTION_WORDS]
            for part in ENGLISH_NEGATION.split(clause)
        )
        said.update(plain)
        denied.update(part[0] for part in negated if part)
        doubted.update(*negated, plain if negated else ())
    return denied, doubted, said


def invented_facts(known: str, text: str) -> list[str]:
    """Numbers and names in `text` of which `known` (question and gold answer) does not have every word. The first word
    of a sentence, which is capitalised anyway, counts only as part of a longer name; a number in words only before
    what `known` counts otherwise (`five tablets` for `two tablets`)."""
    has = {*_canonical(known), *reworded(_canonical(known)).split("\0")}
    counted = {word for number, word in pairwise(_canonical(known)) if number.isdigit() and not states(text, number)}
    counted -= _FUNCTION_WORDS
    counts = [one for one, word in pairwise(tokens(text)) if one.key.isdigit() and _singular(word.key) in counted]
    return [one.text for one in counts if not one.is_number and one.key not in has] + [
        fact
        for fact in dict.fromkeys(fact for _, fact in _numbers_and_names(text))
        if not has.issuperset(reworded(_canonical(fact)).split("\0"))
        and any(token not in has and token.partition("'")[0] not in _IDLE for token in _canonical(fact))
    ]


def states(text: str, fact: str, *, function_words_by_case: bool = True) -> bool:
    """Returns whether `text` contains the phrase `fact`, ignoring case, accents, punctuation, articles and plurals.

    Numbers match by value, also where one side spells them. Short symbols, such as the chemical symbol `He`, must match
    in case, and with `function_words_by_case` so must a fact that consists of function words.

    Example:
        >>> states("Dura dos años.", "2 años"), states("pesos", "peso"), states("Adam Smith", "Adams")
        (True, True, False)
    """
    wanted = tokens(fact)
    if [token.text for token in wanted] in (["A"], ["no"]):
        return has_symbol(text, wanted[0].text)
    if is_short(wanted) or (function_words_by_case and all(one.text.casefold() in _FUNCTION_WORDS for one in wanted)):
        return _passage(text, cased=True).has([token.text for token in wanted])
    if _has_words(text, fact):
        return True
    if not any(map(str.isdigit, fact)) and not (len(wanted) <= TERSE_WORDS and any(map(str.isdigit, text))):
        return False
    return any(
        _has_words(*(with_digits(each, language, reads_one=len(wanted) > 1) for each in (text, fact)))
        for language in spelling_languages(f"{text}\n{fact}")
    )


def _has_words(text: str, fact: str) -> bool:
    keys = token_keys(fact, answer=True)
    singulars = [*map(_singular, keys)]
    if not _passage(text, cased=False).has(singulars) or _is_end_of_word(text, fact):
        return False
    if len(keys) > 1 or not fact.istitle():
        return True
    # A single name has no plural, so another capitalised word must be spelled like it.
    forms = [token for token in tokens(text) if _singular(token.key) == singulars[0]]
    return not forms or any(token.key == keys[0] or not token.text.istitle() for token in forms)


def _is_end_of_word(text: str, fact: str) -> bool:
    """Returns whether `text` has `fact`, in a script without spaces, only inside other words: `京都` in `東京都`."""
    if len(LETTER.findall(fact[:2])) < 2:
        return False
    starts = [found.start() for found in re.finditer(re.escape(fact), text)]
    return bool(starts) and not any(is_word_boundary(text, start) for start in starts)


def content_words(text: str) -> list[str]:
    """Returns the words and numbers of `text` in their `canonical` form, without English function words.

    Example:
        >>> content_words("What are Peru's main rivers?")
        ['peru', 'main', 'river']
    """
    keys = (key.partition("'")[0] for key in token_keys(re.sub(r"['’]s\b", "", text)))
    return [
        _singular(key) for key in keys if key not in _FUNCTION_WORDS and (key == "°" or any(map(str.isalnum, key)))
    ]  # "degree" is read as its symbol.


def canonical(text: str) -> str:
    """`text` as comparisons see it: case, accents, plurals, punctuation and articles gone, numbers by value."""
    return " ".join(_canonical(text))


@lru_cache(maxsize=16)
def _passage(text: str, *, cased: bool) -> Passage:
    """Tokenizes `text` for searching. It is cached, since one text is searched for every fact of an answer."""
    return Passage([token.text for token in tokens(text)] if cased else _canonical(text))


@lru_cache(maxsize=256)
def _canonical(text: str) -> tuple[str, ...]:
    return tuple(_singular(key) for key in token_keys(text))


def _singular(word: str) -> str:
    """A regular English plural without its ending: `Alkali metals` is kept by `is an alkali metal`."""
    if len(word) < 4 or not word.endswith("s") or word.endswith("ss"):
        return word
    return f"{word[:-3]}y" if word.endswith("ies") else word[:-1]


def _take(pattern: re.Pattern[str], text: str, found: list[tuple[int, str]]) -> str:
    """Appends the offset and content of each match to `found`, and returns `text` with the matches masked.

    A mask is as long as its match, so that offsets stay valid.
    """

    def gap(match: re.Match[str]) -> str:
        content = next(group for group in match.groups() if group is not None).strip()
        if tokens(content):
            found.append((match.start(), content))
        return _GAP * len(match.group())

    return pattern.sub(gap, text)


class _Word(NamedTuple):
    """A word: adjacent tokens without a space between them, or a number with its unit."""

    tokens: tuple[Token, ...]
    said: str
    opens: bool
    """Whether the word starts a sentence or line, where a capital does not indicate a name."""
    follows: bool
    """Whether the word can continue a name, because no separating punctuation precedes it."""


def _words(text: str) -> Iterator[_Word]:
    """Splits a normalised text into words, noting for each whether it starts a sentence or can continue a name.

    A number and its unit form one word.
    """
    found = tokens(text)
    starts = [
        place
        for place, (last, token) in enumerate(pairwise(found), start=1)
        # Symbols hold the spaces around them: ` to `.
        if re.search(
            _GAP if last.is_number and (_is_unit(token) or token.key in ("am", "pm")) else rf"[\s{_GAP}]",
            text[last.start if last.is_symbol else last.end : token.end if token.is_symbol else token.start],
        )
    ]
    end, initial = 0, False
    for first, after in pairwise([0, *starts, len(found)] if found else []):
        marks = text[end : found[first].start].removeprefix("." * initial)
        follows, opens = not _MARK.search(marks), not end or bool(re.search(r"[.!?:\n]", marks))
        end = found[after - 1].end
        said = text[found[first].start : end]
        initial = len(said) == 1 and said.isupper()  # `T. Richards` is one name
        yield _Word(found[first:after], said, opens, follows)


def _is_unit(token: Token) -> bool:
    """Returns whether `token` is a unit. Short tokens with a capital, such as the `mM` of `5 mM`, count as names."""
    return token.key in UNITS and not (len(token.text) < 3 and any(map(str.isupper, token.text)))


def _numbers_and_names(text: str) -> list[tuple[int, str]]:
    """Returns the offset and text of each number, word with digits (`3d6`, `Au-198`), date and name.

    Scripts without spaces are masked, since their words cannot be separated. List numbering is ignored. In German,
    which capitalises every noun, only several capitalised words in a row count as a name.
    """
    german = likelihoods(text).get("de", 0.0) >= 0.5
    plain, items = _NUMBERING.subn(r"\1", text)
    text = fold(LETTER.sub(_GAP, fold(plain if items > 1 else text)))
    facts: list[tuple[int, str]] = []
    runs: list[list[_Word]] = [[]]  # of capitalised words
    for word in _words(text):
        if not word.follows:
            runs.append([])
        if any(map(str.isdigit, word.said)):
            # `1538` and `10-20 kg` are numbers, each with the units after it; `H2O` is a word.
            parts = [
                (token.start, max(part.end for part in (token, *takewhile(_is_unit, word.tokens[place:]))))
                for place, token in enumerate(word.tokens, start=1)
                if token.is_number
            ]
            others = (token for token in word.tokens if not (token.is_number or token.is_symbol or _is_unit(token)))
            if any(others) or _ORDERED.fullmatch(word.said):
                parts = [(word.tokens[0].start, word.tokens[-1].end)]
            facts += [(start, text[start:end]) for start, end in parts]
            runs.append([])
        elif german and word.said in _GERMAN_YOU:
            runs.append([])
        elif any(map(str.isupper, word.said)) or (runs[-1] and word.said in _LINKS and not german):
            runs[-1].append(word)
        else:
            runs.append([])
    names = [name for run in runs for name in _name(run, text, german)]
    return sorted(facts + names, key=lambda fact: fact[0])


def _name(run: list[_Word], text: str, german: bool) -> list[tuple[int, str]]:
    """Returns `[(offset, name)]` if a run of capitalised words forms a name, or else an empty list."""
    while run and run[-1].said.casefold().partition("'")[0] in _FUNCTION_WORDS | _LINKS:
        run = run[:-1]
    while run and run[0].opens and (german or run[0].said.casefold() in _FUNCTION_WORDS):
        run = run[1:]
    if not run or (len(run) == 1 and (german or run[0].opens) and not any(map(str.isupper, run[0].said[1:]))):
        return []
    start = run[0].tokens[0].start
    return [(start, text[start : run[-1].tokens[-1].end])]
