"""Splits text into tokens with normalised keys, so that texts can be compared regardless of spelling.

The grading and stage 1 (`raft_ray.matching.right_answers`, `raft_ray.matching.key_facts`) read texts through it,
so that a fact which stage 1 keeps is one that the evaluation finds.

| what | rule | example |
|---|---|---|
| Unicode | NFKC; invisible characters, ® and ™ are dropped | `ﬁre` is `fire`, `H₂O` is `H2O` |
| case | none, but for symbols (`is_short`): answers of a letter or two with a capital | `au` is not `Au` |
| accents | dropped on Latin, Greek, Arabic and Hebrew letters; stress and `ё` | `Orsted` is `Ørsted`, `Пётр` `Петр` |
| articles | `the`, `an` and `a` are dropped; a capital `A` inside is a name | `vitamin A` is not `vitamin` |
| possessive | `'s` is dropped | `Bohr's model` is `Bohr model` |
| initials | joined without their points | `U.S.` is `US`, `e.g.` is `eg` |
| names with signs | one word | `C++`, `C#`, `.NET`, `Fe2+`, an email address |
| scripts without spaces | a token per character | `北京` is in `首都是北京。`, `合格` not in `不合格` |
| numbers | by value, with their sign; digits of any script | `−38.80` is `-38.8`, `+5` is `5`, `.5` is `0.5` |
| thousands | `,` `'` `_` space before three digits; `.` if twice, before `,` or with a price's sign | `1.500 €` |
| two groups, plain space | one number, or two unless the second begins with 0 (`Passage`) | `404 500`, not `1 000` |
| decimal comma | where it cannot be thousands, a list or a pair | `3,14`, `1 234,5`; not `1,234`, `1,2,3`, `(2,5)` |
| other forms | proper fractions, powers of ten, words to trillions | `½`, `10^3`, `two hundred and six million` |
| myriads | behind digits, in Chinese and Japanese | `3万5千` is `35000`, `1.5亿` `150 million` |
| fractions in words | `half`; thirds, quarters .. twelfths | `two thirds` is `2/3` |
| `one` | 1, except in `one of`, `no one`, `the one` and the like | |
| codes | three or more digits with a zero in front, version numbers | `007`, `1.2.3` as they stand |
| dates, times | numbers joined by `-` or `:`, whose order counts with the year in front | `1/2/2020` is `01.02.2020` |
| the same in words | English months, hours of 12, ordinals (`reworded`) | `2024-03-05` is `March 5, 2024` |
| ranges, ratios | `-`, any dash, `to` or (`reworded`) `:` between numbers | `5–10` is `5 to 10` |
| units | currency after its number; percent, metric and time: sign, code or word | `$5` is `5 USD` |
| a unit of two numbers | may stand behind the last alone (`reworded`) | `5–10 kg` is `5 kg to 10 kg` |
| symbols | mathematical signs, `^`, `&` (`and`), emoji are tokens | `x > 5` is not `x < 5` |
| LaTeX | fractions, thousands, powers, degrees and text | `\\frac{1}{2}` is `1/2`, `1{,}000` `1000` |
| other punctuation | separates words | `card_arrival` is `card arrival` |
"""

import unicodedata
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from decimal import Context, Decimal, Inexact
from fractions import Fraction
from functools import cached_property, lru_cache

import regex

from raft_ray.matching.negation import DENIAL
from raft_ray.matching.number_words import MEASURES, NTH, SAME, SCALES, UNITS, in_digits
from raft_ray.system.whitespace import UNSEEN

ARTICLES = frozenset({"a", "an", "the"})

_DROPPED = regex.compile(rf"[{UNSEEN}\u2800©®™℠]+")
_SUPERSCRIPT = regex.compile(r"(?<=\p{N})([⁺⁻]?[⁰¹²³⁴-⁹]+)")
_THOUSANDS = regex.compile(r"(?<=\p{Nd})[\u00a0\u2007-\u200a\u202f'’](?=\p{Nd}{3}(?!\p{N}))")
_TWO_NUMBERS = regex.compile(r"(\d{1,3}) ([1-9]\d\d)")
_MIXED = regex.compile(r"(?<=\d)(?=[¼-¾⅐-⅞])")
_MARKS = regex.compile(r"[\p{Latin}\p{Greek}\p{Arabic}\p{Hebrew}]\K\p{Mn}+|[еЕ]\K[\u0301\u0308]+|\p{Cyrillic}\K\u0301+")
_LATEX = (
    (r"(?<=\d)(?:\{,\}|,\\!|\\,)(?=\d{3})", ","),
    (r"\\(?:text|mathrm)\{([^{}]*)\}|\\[,;!]", r" \1"),
    (r"\\[dt]frac", r"\\frac"),
    (r"(?<=\d)(?=\\frac)", " "),
    (r"\\frac ?(?|\{(-?\d+)\}|(\d)) ?(?|\{(\d+)\}|(\d))", r"\1/\2"),
    (r"\^\{?\\circ\}?", "°"),
    (r"\\times\b", "×"),
    (r"\^\{(-?\d+)\}", r"^\1"),
)
# Inline math by pandoc's rule: no space just inside the dollar signs, and no digit after them.
_FORMULA = regex.compile(r"\$(?=\S)([^$\n]{1,200}?)(?<=\S)\$(?!\d)")
_DATE = regex.compile(r"(?<![\d./])(?:(\d{1,2})([./])(\d{1,2})\2(\d{4})|(\d{4})([./])(\d{1,2})\6(\d{1,2}))(?![./]?\d)")
_HYPHENS = "\u2010\u2011\u2012\u2013\u2014\u2015\u2212\ufe58\ufe63\uff0d"
# Persian keyboards have a yeh and a kaf of their own; the strokes of ł and ø are no marks to Unicode.
# Hindi marks a nasal vowel with either of two signs.
_SPELLINGS = str.maketrans(
    f"{_HYPHENS}‘’ʼ′\u2044٫٬٪♯\u06cc\u06a9łŁøØ\u0901", "-" * 10 + "''''/.,%#\u064a\u0643lLoO\u0902"
)

# A letter of a script without spaces. Korean is included because its particles attach to words without a space.
UNSPACED = r"(?:[\p{Han}\p{Hira}\p{Katakana}ー\p{Thai}\p{Lao}\p{Khmer}\p{Myanmar}\uac00-\ud7af](?:(?!\p{Nd})\p{M})*)"
_DENIED = regex.compile(f"(?<={DENIAL})")
_SHORT = regex.compile(rf"(?!{UNSPACED}|(?i:ja)$|\P{{Latin}}[^\P{{Ll}}\p{{Latin}}]$)\p{{L}}{{1,2}}")
_IN_WORD = rf"(?:(?!{UNSPACED})[\p{{L}}\p{{M}}\p{{N}}])"
# Where Latin letters meet such a script a word ends, which `\b` does not see.
_SEAM = regex.compile(rf"(?=\.?[A-Za-z])(?<={UNSPACED})|(?<=[A-Za-z]\.?)(?={UNSPACED})")
_PERCENT = regex.compile(r"(?i)\b(?:p(?:er|our|or) c(?:ent|ento|iento)|pro[zc]ent|процент(?:а|ов)?)\b")
_SQUARED = regex.compile(r"(?i)\b(square|cubic) ((?:kilo|centi|milli)?met(?:er|re))s?\b")
_UNIT = "|".join(map(regex.escape, sorted(UNITS | {"c", "f"})))
_PER = regex.compile(rf"(?<=\0(?:{_UNIT}))\0per(?=\0)")
_SHARED = regex.compile(rf"(?<=\0)(\d[^\0]*)\0(-|and|or)\0(\d[^\0]*)\0({_UNIT})(?=\0)")
_WHOLE = r"""
    (?<mixed>\d{1,9}\ )?(?<![/\d])(?<over>\d{1,9})/(?<under>\d{1,9})(?![/\d])
  | (?<point>[1-9]\d{0,2}(?:(?:\.\d{3}){2,}(?:,\d+)?|(?:(?:\.\d{3})+|(?:[ _]\d{3})+),\d+
      |\.\d{3}(?:(?<=\bR\$\ ?[\d.]{5,7})|(?=\ ?(?:[€$£](?!\ ?\d)|Euro\b)))))(?![.,]?\d)
  | (?<version>\d+(?:\.\d+){2,}(?!\.?\d))
  | (?<comma>(?<!\d,)(?!(?<=[(\[{][-+]?)\d+,\d+\\?[)\]}])(?:\d+,(?:\d\d?|\d{4,})|(?:0|\d{4,}),\d{3}))(?![.,]?\d)
  | (?<plain>(?:[1-9]\d{0,2}(?:(?:,\d{3})+|(?:[ _]\d{3})+)(?!\d)
              |[1-9]\d?(?:,\d\d){1,9},\d{3}(?!\d)|\d+)(?:\.\d+)?|(?<![\p{L}\p{N}.])\.\d+)
"""
_NUMBER = rf"""
    (?:(?<!\p{{N}}[ ])(?<![\p{{L}}\p{{N}})\]%--[是为為于於在到至约約达達得はが]])
       (?:(?<sign>[-+]|±\ ?)|(?<sign>(?i:minus|negative))\ +))?
    (?:(?<currency>\p{{Sc}}|\b(?:USD|EUR|GBP|JPY)(?=[ \d]))\ ?(?<sign>-)?)?
    (?:{_WHOLE})
    (?:[eE](?<exponent>[-+]?\d{{1,5}})(?!{_IN_WORD})
      |\ ?[x×*·]\ ?10\^(?<exponent>[-+]?\d{{1,5}})(?!\d)|\^(?<power>[-+]?\d{{1,5}}))?
    (?:\ ?(?<scale>(?i:thousand|million|billion|trillion))\b)?
"""
_TOKEN = regex.compile(
    rf"""
    (?<email>(?=[\w.+-]{{1,64}}+@)(?:{_IN_WORD}|[_.+-])+@[\w-]{{1,63}}(?:\.(?:{_IN_WORD}|[_-]){{1,63}})+)
  | (?<number>{_NUMBER})
  | (?<range>(?<=\d)(?:\ ?-\ ?|\ +to\ +)(?=-?\d))
  | (?<times>(?<=\d)\ ?[x×*]\ ?(?=\d))
  | (?<degrees>(?:°|(?i:\bdegrees?))\ ?[CF](?i:(?<=c)elsius|(?<=f)ahrenheit)?\b)
  | (?<char>いいえ|(?<!\w)はい(?!\w)|はい(?=です)|(?<!星期|礼拜)(?!(?<=周).十[一二]?[点时]|.百[货科])
      (?:[一二两三四五六七八九][十百]零?)+[一二三四五六七八九]?|十[一二三四五六七八九]|{UNSPACED})
  | (?<initials>(?<!{_IN_WORD})(?:\p{{Lu}}\.(?:\ \p{{Lu}}\.){{1,5}}(?=\ \p{{Lu}}\p{{Ll}}{{2}})
      |(?:\p{{L}}\.)+\p{{L}}(?!{_IN_WORD})\.?))
  | (?<word>(?:(?<![\p{{L}}\p{{N}}.])\.(?=\p{{Ll}}{{1,5}}\b|(?i:NET)\b))?
      {_IN_WORD}+(?:'(?i:t|s|ll|re|ve|d|m)\b)?
      (?:\+\+|[+\#]+(?!{_IN_WORD}|[+\#])|(?<=\b\p{{Lu}}\p{{Ll}}?\d?|OH)-(?=[\s.,;:!?)\]"'”»`*_]|$)(?!\ (?:and|or)\b))?)
  | (?<symbol>->|=>|<=|>=|!=|==|(?<=\d):(?=\d)|(?<=\b\w)\ -\ (?=\w\b)|[\p{{Sc}}\p{{Sm}}\p{{So}}%‰°&^--[|~]])
    """,
    regex.VERBOSE | regex.VERSION1,
)

_SIGNS = {"->": "→", "=>": "⇒", "<=": "≤", ">=": "≥", "!=": "≠", "==": "=", " - ": "-", "&": "and"}
_EXACT = Context(prec=99, traps=[Inexact])
"""Decimal context for dividing numbers of up to nine digits. It raises `Inexact` for non-terminating decimals."""
_ALL_DIGITS = Context(prec=10**6)
_NO_NUMBER = regex.compile(
    r"(?i)(?<=\b(?:no|any|every|some|each|the|this|that|another|which|only) )one\b|\bone(?= of\b|-|'s\b)"
)

_MONTHS = regex.findall(r"\w+", "january february march april may june july august september october november december")
MONTH_KEYS = tuple(month[:3] for month in _MONTHS)
"""The months as `reworded` spells them."""
_MONTH = "|".join(MONTH_KEYS)
_OTHERWISE = {month: month[:3] for month in _MONTHS} | NTH
# Patterns over NUL-joined keys: `3rd`; `2024-03-05`; `March 5th` and `5th of March`; `2:30 p.m.` and `2 in the
# afternoon`.
_NTH_KEY = regex.compile(r"\0(\d+)\0(?:st|nd|rd|th)(?=\0)")
_ISO_DATE = regex.compile(r"\0(\d{4})\0-\0([1-9]|1[0-2])\0-\0(\d\d?)(?=\0)")
_DAY = regex.compile(rf"\0(?:({_MONTH})\0(\d\d?)(?:th)?|(\d\d?)th(?:\0of)?\0({_MONTH}))(?=\0)")
_HOUR = regex.compile(
    r"\0(1?\d)(?:\0:\0(\d\d?))?(?:\0o\0clock)?\0(?:(am|in\0morning)|pm|in\0afternoon|in\0evening|at\0night)(?=\0)"
)

_AFTERNOON = regex.compile(r"\0(?:午\0後|下\0午|晚\0上)\0([1-9]|1[01])(?=\0[時点點时])")
_FULL_HOUR = regex.compile(r"\0(\d\d?)\0:\0(?:0)(?=\0(?:uhr|uur|h|horas?|heures?|बजे)\0)")

_WINDOW = 100  # characters before and after a word in which its use is looked for

# English words that are element symbols too, with what they stand for.
_SYMBOLS_AND_WORDS = {
    **{"Am": "americium", "As": "arsenic", "At": "astatine", "Be": "beryllium", "He": "helium", "I": "iodine"},
    **{"In": "indium", "No": "nobelium"},
}


@dataclass(frozen=True)
class Token:
    """A word, number, sign or unit in a text, with its position and the normalised form used to match answers."""

    text: str
    """The token's text, with its case preserved."""
    key: str
    """The normalised form by which tokens are compared."""
    start: int
    """The offset of the token's first character in the text returned by `fold`."""
    end: int
    is_number: bool = False
    is_symbol: bool = False
    """A sign or unit: neither word nor number."""


class _Joined(str):
    """A number string such as `404 500`, which could be one number with a thousands space or two numbers.

    The string's value is the reading as one number, and `parts` holds the two separate numbers.
    """

    parts: tuple[str, ...]


def fold(text: str) -> str:
    """Normalises the Unicode forms, accents, LaTeX, numbers and dates of `text`. Letters keep their case."""
    for written, plain in _LATEX if "{" in text or "\\" in text else ():
        text = regex.sub(written, plain, text)
    text = _SUPERSCRIPT.sub(r"^\1", text)
    # Mark unambiguous thousands separators first, since NFKC would turn some into plain spaces.
    text = _THOUSANDS.sub("_", _DROPPED.sub("", _MIXED.sub(" ", text)))
    text = regex.sub(r"(?<=\d)，(?!\d{3}(?!\d))(?=\d)", ", ", text)  # A wide comma is never a decimal one.
    text = unicodedata.normalize("NFKC", text).translate(_SPELLINGS)
    text = unicodedata.normalize("NFC", _MARKS.sub("", unicodedata.normalize("NFD", text)))
    text = regex.sub(r"(?![0-9])\p{Nd}", lambda digit: str(unicodedata.digit(digit[0], " ")), text)
    text = in_digits(text if text.isascii() else _SEAM.sub(" ", text))
    text = regex.sub(r"(?i)(?<=\d[ -]|\bper )second\b", "seconds", regex.sub(r"(?<=\d ?[mcμ]?)L\b", "l", text))
    text = _SQUARED.sub(lambda unit: f"{MEASURES[unit[2].lower()]}{2 + (unit[1].lower() == 'cubic')}", text)
    text = _PERCENT.sub("percent", _FORMULA.sub(r"\1", text))
    text = regex.sub(r"(?<=\p{L})\^(?=\d)|\bUS(?=\$)", "", text)
    return _DATE.sub(lambda date: "-".join(part for part in date.group(1, 3, 4, 5, 7, 8) if part), text)


@lru_cache(maxsize=4096)
def tokens(text: str) -> tuple[Token, ...]:
    """Normalises `text` and splits it into words (articles included), numbers, signs and units, in order."""
    folded = fold(text)
    no_numbers = {match.start() for match in _NO_NUMBER.finditer(folded)}
    found: list[Token] = []
    for match in _TOKEN.finditer(folded):
        kind, written = match.lastgroup, match.group()
        start, end = match.span()
        if match.group("number") is not None:
            value = _value(match)
            if two := _TWO_NUMBERS.fullmatch(written):
                value = joined = _Joined(value)
                joined.parts = two.groups()
            found.append(Token(value, value, start, end, is_number=True))
            if currency := match.group("currency"):
                found.append(Token(currency, SAME.get(currency.lower(), currency), end, end, is_symbol=True))
        elif kind in ("range", "times", "symbol"):
            key = {"range": "-", "times": "×"}.get(kind) or _SIGNS.get(written, written)
            found.append(Token(written.strip(), key, start, end, is_symbol=True))
        else:
            if kind == "degrees":
                written = regex.findall("[CF]", written)[0]
            elif kind == "initials":
                written = regex.sub(r"[. ]", "", written)
            denied = kind == "char" and _DENIED.match(folded, start) is not None
            key = "不" * denied + regex.sub(r"'s$", "", written.casefold())
            found.append(Token(written, key if start in no_numbers else SAME.get(key, key), start, end))
    return tuple(found)


def words(text: str) -> list[str]:
    """Returns the words and numbers of `text` with their case preserved. Unlike `count_words`, it skips symbols."""
    return [token.text for token in tokens(text) if not token.is_symbol]


def count_words(text: str) -> int:
    """Counts whitespace-separated words. In scripts without spaces, every two characters count as a word.

    >>> count_words("two words"), count_words("你好世界")
    (2, 2)
    """
    return len(regex.sub(f"{UNSPACED}{{1,2}}", " x ", text).split())


def token_keys(text: str, *, answer: bool = False) -> list[str]:
    """Returns the words, numbers and signs of `text` in a normalised form, for comparing answers.

    Articles are dropped unless the text has nothing else.

    Args:
        answer: treat a leading capital `A` as an article. Elsewhere it is a name (vitamin A).

        >>> token_keys("The Eiffel Tower!") == token_keys("eiffel tower")
        True
    """
    found = tokens(text)
    kept = [
        token.key
        for place, token in enumerate(found)
        if token.key not in ARTICLES or (token.text == "A" and not (answer and place == 0))
    ]
    return kept or [token.key for token in found]


class Passage:
    """A text's normalised words, joined once so that looking up a phrase is a single substring search."""

    def __init__(self, words: Sequence[str]) -> None:
        self._words = words
        self._text = _side_by_side(words)

    def has(self, wanted: Sequence[str]) -> bool:
        """Returns whether the normalised words `wanted` occur consecutively in this text.

        If they do not match literally, both sides are compared again with dates, times, ordinals and units in a
        canonical form.
        """
        return _side_by_side(wanted) in self._text or reworded(wanted) in self._reworded

    @cached_property
    def _reworded(self) -> str:
        return reworded(self._words)


def reworded(keys: Iterable[str]) -> str:
    """Joins a text's normalised words and numbers (`keys`) into a string with one spelling of dates, times and units.

    Answer matching compares these strings when a literal match fails.

    Ambiguous numbers (`404 500`) are split, `third` becomes `3th`, dates become `5 mar 2024`, times use 24 hours, `m
    per s` becomes `m s`, and a unit shared by two numbers is repeated after each.
    """
    apart = (part for key in keys for part in (key.parts if isinstance(key, _Joined) else (key,)))
    text = _NTH_KEY.sub(r"\0\1th", _side_by_side([_OTHERWISE.get(key, key) for key in apart]))
    text = _ISO_DATE.sub(lambda date: f"\0{date[3]}\0{MONTH_KEYS[int(date[2]) - 1]}\0{date[1]}", text)
    text = _SHARED.sub(r"\1\0\4\0\2\0\3\0\4", _PER.sub("", text)).replace("\0-\0", "\0to\0")
    text = _DAY.sub(lambda day: f"\0{day[2] or day[3]}\0{day[1] or day[4]}", text)
    text = _HOUR.sub(lambda at: f"\0{int(at[1]) % 12 + 12 * (at[3] is None)}\0:\0{at[2] or 0}", text)
    text = _FULL_HOUR.sub(r"\0\1", _AFTERNOON.sub(lambda at: f"\0{int(at[1]) + 12}", text))
    return text.replace("\0:\0", "\0to\0")


def is_short(found: Sequence[Token]) -> bool:
    """Returns whether the tokens are a single abbreviation of one or two letters, such as the chemical symbol `He`.

    Case matters when matching these. Short words like `Ja` or `Юг` do not count.
    """
    return len(found) == 1 and _SHORT.fullmatch(found[0].text) is not None


def has_symbol(text: str, symbol: str) -> bool:
    """Returns whether `text` mentions a short symbol, such as the chemical symbol `He` or the option letter `A`.

    An ordinary English word with the same spelling (`He wrote`) does not count.

    The match is case-sensitive if `symbol` has a capital letter.
    """
    folded = fold(text)
    return any(spells_symbol(folded, token, symbol) for token in tokens(text))


def spells_symbol(folded: str, token: Token, symbol: str) -> bool:
    """Returns whether `token`, a word of the normalised text `folded`, is the given symbol, such as `He` for helium.

    An ordinary English use (`He wrote`) does not count. Case matters if `symbol` has a capital letter.
    """
    return symbol in (token.text, token.text.lower()) and not is_prose(folded, token)


def _side_by_side(words: Sequence[str]) -> str:
    """Joins and surrounds words with NUL, which no word contains, so that `in` finds a phrase in linear time."""
    return "\0".join(["", *words, ""])


def is_prose(folded: str, token: Token) -> bool:
    """Returns whether a token such as `He` or `A` is an English word rather than a chemical symbol or option letter.

    This is judged from the words around it in the normalised text `folded`, as in `He wrote`.
    """
    before = folded[max(0, token.start - _WINDOW) : token.start].rstrip(" \t\"'“«*_")
    after = folded[token.end : token.end + _WINDOW]
    opens = not before or before[-1] in ".!?:\n"
    if not regex.match(r"(?:\s+|')\p{Ll}", after):
        return False
    if token.text == "A":
        return opens and not regex.match(r"\s+(?:is|was|and|or)\b", after)
    if token.text not in _SYMBOLS_AND_WORDS or not (opens or token.text == "I"):
        return False
    # `He is helium`, `In stands for indium`
    return not regex.match(
        r"\s+(?:is|means|denotes|represents|stands\s+for)\s+"
        rf"(?:the\s+(?:chemical\s+)?symbol\b|(?:the\s+element\s+)?{_SYMBOLS_AND_WORDS[token.text]}\b)",
        after,
    )


def _value(match: regex.Match[str]) -> str:
    """Returns the canonical string of a matched number, so that equal values give equal strings."""
    if power := match.group("power"):
        base = _value(_TOKEN.match(match.group().partition("^")[0]))
        return _plain("", Decimal(1), int(power)) if base == "10" else f"{base}^{int(power)}"
    # The last of the signs that were captured, since `$-5` has its own after the currency.
    sign = {"+": "", "±": "±"}.get((match.group("sign") or "+").strip(), "-")
    scale = SCALES[(match.group("scale") or "").lower()] + int(match.group("exponent") or 0)
    if version := match.group("version"):
        return sign + version
    if over := match.group("over"):
        return sign + _fraction(match.group("mixed"), over, match.group("under"), scale)
    if by_comma := match.group("point") or match.group("comma"):
        written = regex.sub(r"[^\d,]", "", by_comma).replace(",", ".")
    else:
        written = regex.sub(r"[^\d.]", "", match.group("plain"))
    if len(written) > 2 and written.startswith("0") and "." not in written and not scale:
        return sign + written
    return _plain(sign, Decimal(written), scale)


def _fraction(mixed: str | None, over: str, under: str, scale: int) -> str:
    if int(under) == 0 or (int(over) >= int(under) and not scale):
        return f"{mixed or ''}{over}/{under}"  # a date, a score or a name rather than a value
    value = int(mixed or 0) + Fraction(int(over), int(under))
    try:
        return _plain("", _EXACT.divide(value.numerator, value.denominator), scale)
    except Inexact:
        return f"{value.numerator}/{value.denominator}" + (f"e{scale}" if scale else "")


def _plain(sign: str, number: Decimal, scale: int) -> str:
    """Formats `number * 10**scale` without redundant zeros."""
    number = number.scaleb(scale, _ALL_DIGITS).normalize(_ALL_DIGITS)
    return f"{sign}{number}" if abs(number.adjusted()) > 30 else f"{sign * bool(number)}{number:f}"
