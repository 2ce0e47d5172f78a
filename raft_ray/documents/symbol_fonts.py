"""Reads text in fonts that draw other signs than their letters. In the font Symbol, "50 mg" shows "50 µg"."""

import regex

from raft_ray.documents.marks import GAP, TICKED, UNTICKED

_LOWER = f"!∀#∃%&∋()∗+,−./0123456789:;<=>?≅ΑΒΧΔΕΦΓΗΙϑΚΛΜΝΟΠΘΡΣΤΥςΩΞΨΖ[∴]⊥_{GAP}αβχδεφγηιϕκλµνοπθρστυϖωξψζ{{|}}∼"
_UPPER = f"ϒ′≤⁄∞ƒ♣♦♥♠↔←↑→↓°±″≥×∝∂•÷≠≡≈…{GAP}{GAP}↵ℵℑℜ℘⊗⊕∅∩∪⊃⊇⊄⊂⊆∈∉∠∇®©™∏√⋅¬∧∨⇔⇐⇑⇒⇓"
_SYMBOL = dict(enumerate(_LOWER, start=0x21)) | dict(enumerate(_UPPER, start=0xA1)) | {0xE5: "∑", 0xF2: "∫"}
_WINGDINGS = {0xFC: "✓", 0xFB: "✗", 0xFE: TICKED, 0xFD: TICKED, 0x78: TICKED, 0xE0: "→", 0xE8: "→"}
_WINGDINGS |= dict.fromkeys((0xA8, 0x6F, 0x71), UNTICKED) | dict.fromkeys(b"lnuvw\x9f\xa7\xd8", "•")
_FONT = regex.compile(
    r"(?i)(?:[A-Z]{6}\+)?(?:(?P<symbol>symbol ?(?:mt)?)|(?P<wingdings>wingdings(?:-regular)?)"
    r"|w(?:ing|eb)dings.*|.*dingbats|mt ?extra|marlett|monotype ?sorts)(?:,.*)?"
)


def shown_text(text: str, font: str, *, is_decoded: bool = False) -> str:
    """Returns the signs that `text` shows in `font`, with a `GAP` for each unknown one.

    `is_decoded` says that PDFium has translated the signs of Symbol that it knows.

    Example:
        >>> shown_text("£ 5 m", "Symbol"), shown_text("£ 5 m", "Arial")
        ('≤ 5 µ', '£ 5 m')
    """
    if not (named := _FONT.fullmatch(font.strip("'\" "))):  # No other font has signs at the private codes of the ticks.
        return regex.sub(r"[\uf0fb-\uf0fe]", lambda code: _WINGDINGS[ord(code[0]) & 0xFF], text)
    signs = {0x20: " ", 0xA0: " "} | (_SYMBOL if named["symbol"] else _WINGDINGS if named["wingdings"] else {})
    codes = "A-Za-z" if is_decoded and named["symbol"] else "!-\xff"
    return regex.sub(rf"[{codes}\uf020-\uf0ff]", lambda code: signs.get(ord(code[0]) & 0xFF, GAP), text)
