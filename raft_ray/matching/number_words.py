"""Words for numbers and units, for `raft_ray.matching.normalise`, which compares them by value."""

from decimal import Decimal
from itertools import pairwise, takewhile, zip_longest
from string import ascii_letters, digits

import regex

_NUMBER_WORDS = (
    *("zero", "one", "two", "three", "four", "five", "six", "seven", "eight", "nine", "ten", "eleven", "twelve"),
    *("thirteen", "fourteen", "fifteen", "sixteen", "seventeen", "eighteen", "nineteen"),
    *("twenty", "thirty", "forty", "fifty", "sixty", "seventy", "eighty", "ninety"),
)
_VALUES = {word: str(value if value < 20 else 10 * value - 180) for value, word in enumerate(_NUMBER_WORDS)}
NTH = {f"{word.removesuffix('t')}th".replace("yth", "ieth"): f"{value}th" for word, value in _VALUES.items()}
NTH |= {"first": "1th", "second": "2th", "third": "3th", "fifth": "5th", "ninth": "9th", "twelfth": "12th"}
MEASURES = {"percent": "%", "usd": "$", "dollar": "$", "eur": "€", "euro": "€", "gbp": "£", "jpy": "¥", "degree": "°"}
MEASURES |= {"hour": "h", "minute": "min", "foot": "ft", "feet": "ft", "inches": "inch", "pound": "lb", "mile": "mi"}
MEASURES |= {unit: unit for unit in ("day", "week", "month", "year", "inch", "lb", "atm", "bar", "mol", "ppm", "ppb")}
MEASURES |= {"mcg": "μg", "ounce": "oz", "teaspoon": "tsp", "tablespoon": "tbsp", "gallon": "gal", "millimole": "mmol"}
MEASURES |= dict.fromkeys(("inr", "rupee", "रुपये", "रुपए", "रुपया"), "₹")
for _long, _short in {"": "", "kilo": "k", "centi": "c", "milli": "m", "micro": "μ", "nano": "n"}.items():
    MEASURES |= {_long + name: _short + name[0] for name in ("gram", "meter", "metre", "liter", "litre", "second")}
UNITS = frozenset(MEASURES.values())
"""The token keys of units of measurement and currencies."""
SAME = _VALUES | MEASURES | {f"{word}s": sign for word, sign in MEASURES.items()}
SAME |= {"half": "0.5", "second": "second"}  # On its own, `second` is an ordinal.
"""Maps number words and unit names to their digits or symbols."""
_WORDS = "|".join(_VALUES)
_COUNTED = _VALUES | NTH
_DIGITS = "|".join(word for word, value in _COUNTED.items() if len(value.removesuffix("th")) == 1)
_TENS = rf"(?:{'|'.join(_NUMBER_WORDS[20:])})[ -](?:{_DIGITS})"
_PARTS = {"quarter": "4"} | {name: nth[:-2] for name, nth in NTH.items() if 2 < int(nth[:-2]) < 13}
_PART = "|".join(_PARTS)
_HUNDREDS = rf"(?<!-)(?:{_TENS}|{_WORDS}|a)\ hundred\b(?:\ (?:and\ )?(?>(?:{_TENS}|{_WORDS})\b)(?!\ hundred\b))?"
SCALES = {"": 0, "thousand": 3, "million": 6, "billion": 9, "trillion": 12}
"""Maps each scale word to its power of ten."""
_SCALE = "|".join(filter(None, SCALES))
_GROUP = rf"(?>(?<group>{_HUNDREDS}|{_TENS}|{_WORDS}|a(?=\ (?:{_SCALE})\b))\b)"
# `two thousand five hundred`; `one million, two hundred thousand and six`; not `two thousand, six of them new`.
_GROUPS = regex.compile(
    rf"""(?i)\b(?<!\bpoint\ ){_GROUP}\ (?<scale>{_SCALE})\b(?:,?\ (?:and\ )?{_GROUP}\ (?<scale>{_SCALE})\b)*
      (?:(?:,(?=\ \w+\ hundred)|\ and)?\ {_GROUP}(?!-\p{{L}}|\ (?:(?:{_PART})s?|percent|years?\ (?:ago|later))\b))?""",
    regex.VERBOSE,
)
# `two hundred and six`; `forty-five`; the `three` of `three million`, `three days` and `minus three`.
_SPELLED = regex.compile(
    rf"""(?i)\b(?:{_HUNDREDS}|{_TENS}
      |(?<!\bpoint\ )(?:{_WORDS})(?=\ (?:{_SCALE})\b
        |(?<!\bone)[ -](?:{"|".join(MEASURES)})s?\b)
      |(?<=\b(?:minus|negative)\ )(?:{_WORDS})(?!-\p{{L}}|\ point\b))\b""",
    regex.VERBOSE,
)
_ANY = rf"(?:{_WORDS}|hundred|{_SCALE}|a(?= (?:hundred|{_SCALE})))\b"
# The only `and` between two large numbers is no part of one: `between five hundred and two thousand`.
_RANGE = regex.compile(
    rf"""(?i)\bbetween(?:[ -]{_ANY})+\K(\ and)(?=(?:[ -]{_ANY})+\ (?:hundred|{_SCALE})\b)
      (?!(?:[ -]{_ANY})++(?:\ \w+){{0,2}}\ (?:and|to)\ (?:{_ANY}|half|[\d$€£]))""",
    regex.VERBOSE,
)
# `two thirds`, `one quarter`, `a third of`; `two and a half`.
_PARTED = regex.compile(
    rf"(?i)\b(?:({_WORDS}|\d\d?)(?:[ -]({_PART})s| and a half)|(?:one[ -]|a (?=\w+ of\b))({_PART}))\b(?!-)"
)
_POWERS = {"百": 2, "千": 3, "万": 4, "萬": 4, "亿": 8, "億": 8}
# `50万`, `1億2,500万`, `3万5千`, `3万5000`; the `千` of `5千克` belongs to the unit.
_MYRIADS = regex.compile(
    r"""(?<![\d.]|\d,)(?:(?<count>\d{1,9}(?:,\d{3}){0,2}(?:\.\d{1,9})?)\ ?(?<scale>[百千万]?[万萬亿億])){1,2}
      (?:(?<count>\d)(?<scale>千)(?![克米瓦])|(?<count>\d,?\d{3}|\d{3})(?![\d年])(?<scale>))?(?<apart>(?=[,，.]?\d))?""",
    regex.VERBOSE,
)


def in_digits(text: str) -> str:
    """Rewrites multi-word numbers as digits: `two thousand and six` becomes `2006`, `two thirds` becomes `2/3`."""
    return "".join(map(_part_in_digits, _RANGE.split(_MYRIADS.sub(_myriads_in_digits, text))))


def _myriads_in_digits(found: regex.Match[str]) -> str:
    parts = zip(found.captures("count"), found.captures("scale"), strict=True)
    total = sum(Decimal(count.replace(",", "")).scaleb(sum(_POWERS[one] for one in scale)) for count, scale in parts)
    return f"{total:f}{' ' * (found['apart'] is not None)}"


def _part_in_digits(text: str) -> str:
    text = _SPELLED.sub(lambda found: _group_in_digits(found[0]), _GROUPS.sub(_groups_in_digits, text))
    return _PARTED.sub(_fraction_in_digits, _decimals_in_digits(text))


def _decimals_in_digits(text: str) -> str:
    """Turns `three point five` into `3.5`. Whole numbers of several words are in digits already."""
    first, *rest = text.split(" point ")
    parts = [first]
    for behind in rest:
        stem = parts[-1].rstrip(ascii_letters + digits)
        word = parts[-1][len(stem) :].lower()
        whole = _VALUES.get(word, word)
        decimals, behind_decimals = _leading_digits(behind)
        if whole.isdigit() and decimals and parts[-1].lower().split()[-2:] != ["at", "one"]:
            parts[-1] = f"{stem}{whole}.{decimals}{behind_decimals}"
        else:
            parts.append(behind)
    return " point ".join(parts)


def _leading_digits(text: str) -> tuple[str, str]:
    """Returns the digits that `text` begins with, spelled or not, and the text behind them."""
    found, end = "", -1
    for written in text.split(" "):
        word = "".join(takewhile(str.isalnum, written))
        value = _VALUES.get(word.lower(), word)
        if not value.isdigit():
            break
        found += value
        end += 1 + len(word)
        if word != written:
            break
    return found, text[max(0, end) :]


def _groups_in_digits(spelled: regex.Match[str]) -> str:
    groups = ["1" if group.lower() == "a" else _group_in_digits(group) for group in spelled.captures("group")]
    powers = [SCALES[scale.lower()] for scale in spelled.captures("scale")]
    if len(groups) == 1 or any(first <= second for first, second in pairwise(powers)):
        return spelled[0]  # `two thousand and three thousand`
    values = [int(group.removesuffix("th")) for group in groups]
    total = sum(value * 10**power for value, power in zip_longest(values, powers, fillvalue=0))
    return f"{total}{'th' * groups[-1].endswith('th')}"


def _group_in_digits(spelled: str) -> str:
    total, value = 0, ""
    for word in regex.split("[ -]", spelled.lower()):
        value = _COUNTED.get(word, "0")
        total = (total or 1) * 100 if word == "hundred" else total + int(value.removesuffix("th"))
    return f"{total}{'th' * value.endswith('th')}"


def _fraction_in_digits(spelled: regex.Match[str]) -> str:
    over, part, one = spelled.groups()
    over = _VALUES.get((over or "one").lower(), over)
    return f"{over}/{_PARTS[(part or one).lower()]}" if part or one else f"{over} 1/2"
