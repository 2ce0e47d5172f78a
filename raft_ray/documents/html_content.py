"""Removes from a parsed page what is no content: furniture, readers' comments, and hidden or struck text."""

import re
from collections.abc import Iterable, Iterator
from contextlib import suppress

from selectolax.lexbor import LexborHTMLParser, LexborNode, SelectolaxError

_NO_TEXT = "script, style, template, noscript, iframe, object, video, audio, canvas, datalist, rt, rp"
_FURNITURE = (
    "nav, dialog, [role=navigation], [role=banner], [role=contentinfo], [role=dialog], [role=alertdialog], "
    "[role=search], [role=menu], [role=menubar], [role=doc-backlink], [role=doc-toc], "
    ":is(header, footer, aside):not(main *, article *, section *, [role=main] *, [role^=doc-], .footnote), "
    "button:not([aria-expanded], [aria-controls], [role=tab], :is(h1, h2, h3, h4, h5, h6, dt, p, li) *), "
    ".headerlink, .hash-link, .mw-editsection, .noprint, .navbox, .catlinks"
)
_BANNER = re.compile(
    r"(?i)(?:^|\s)(?:(?:site|page|global)?[-_]?footer|cookies?|skip[-_]?(?:link|nav|to)\S*"
    r"|\S*(?:cookie|consent|gdpr)[-_]?(?:banner|bar|notice|consent|popup|modal|dialog|message)\S*)(?:\s|$)"
)
_MENU = re.compile(r"(?i)(?<![a-z])(?:nav(?:bar|igation)?|menu|sidebar|breadcrumbs?|toc|share|related|header)(?![a-z])")
_HIDDEN = (
    "s, del, strike, [hidden]:not([hidden=until-found]), [aria-hidden=true], [class*=material-icons], "
    "[class*=material-symbols], :is(.hidden, .d-none):not([class*=':'], [class*=d-sm], [class*=d-md], [class*=d-lg]), "
    ".line-through, .text-decoration-line-through, :is(.sr-only, .visually-hidden):not(td *, th *)"
)
_HIDING_STYLE = re.compile(
    r"(?i)display\s*:\s*none|visibility\s*:\s*hidden|line-through|(?<![\w-])opacity\s*:\s*0\s*(?:[;!]|$)"
    r"|font-size\s*:\s*0(?:px|pt)?\s*(?:[;!]|$)|(?:left|text-indent)\s*:\s*-\d{4}"
)
_PANELS = "[role=tabpanel], [role=region], .tab-pane, .collapse, [class*=accordion], [class*=mathml]"
"""These parts are hidden only until the reader opens them, or hold a formula for screen readers."""
_COMMENTS_NAME = re.compile(
    r"(?i)(?!(?:has|with|no|tag|category)[-_]|.*(?:open|closed|abled|allowed)$)(?:.*[-_]|.*(?=(?-i:[A-Z])))?"
    r"(?:comments?(?:list|area|box|form)?|disqus|kommentare?|commentaires?|comentarios?|user-?reviews?)(?-i:(?![a-z]))"
)
_COMMENTS_HEADING = re.compile(
    r"(?i)(?:(?:\d+|one) (?:comments?|responses?|repl(?:y|ies)|thoughts?)(?: (?:on|to) [\"“‘'].*)?|leave a reply"
    r"|(?:reader|user|visitor|customer|guest)s?['’]? (?:comments|reviews)|(?:\d+ )?(?:comments|(?:leser)?kommentare"
    r"|commentaires|coment[aá]rios|commenti|reacties|комментарии|评论|コメント))[\s:(\d)]*"
)


def take_comments(page: LexborHTMLParser) -> str:
    """Removes the parts that are declared, named or headed as readers' comments, and returns their text."""
    parts = []
    for heading in page.css("h2, h3, h4, h5"):
        if _COMMENTS_HEADING.fullmatch(" ".join(heading.text().split())):
            section = [heading]
            while (node := section[-1].next) is not None and not "h1" <= (node.tag or "") <= (heading.tag or ""):
                section.append(node)
            # A manual's section on comments shows code.
            parts += [] if any(each.is_element_node and each.css_first("pre, code") for each in section) else section
    for node in page.css("body :is(div, section, aside, article, ol, ul, li, dl, table, blockquote, p):not(pre *)"):
        names = " ".join(node.attrs.sget(key).rpartition("/")[2] for key in ("itemprop", "itemtype", "role"))
        names += f" {node.attrs.sget('class')} {node.id if node.id and not node.css_first('.headerlink, pre') else ''}"
        if any(map(_COMMENTS_NAME.match, names.split())) and node.css_first("main, h1") is None:
            parts.append(node)
    text = " ".join(node.text(separator=" ") for node in parts)
    _remove(parts)
    return text if len(set(text.split())) > 2 else ""  # A counter such as "0 comments" needs no notice.


def remove_furniture(page: LexborHTMLParser) -> None:
    """Removes the menus, banners, headers and footers of a site, and all that stands outside a declared main part."""
    _remove(page.css(_NO_TEXT))
    _remove(node for node in page.css(_FURNITURE) if not _has_content(node))
    mains = page.css("main:not([hidden]), [role=main]:not(main *)")
    if len(mains) == 1 and mains[0].text(strip=True):
        node, has_title = mains[0], mains[0].css_first("h1") is not None
        while node.tag != "body" and (parent := node.parent) is not None:
            beside = [each for each in parent.iter(include_text=True) if each.mem_id != node.mem_id]
            _remove(each for each in beside if has_title or not (each.is_element_node and each.css_first("h1")))
            node = parent
    _remove(filter(_is_furniture, page.css("body :is(div, ul, ol, p, a, table, aside):is([class], [id])")))


def hidden_nodes(page: LexborHTMLParser) -> list[LexborNode]:
    """Returns the nodes that are hidden or struck by a tag, an attribute, or a style in the page itself."""
    nodes = page.css(_HIDDEN) + [node for node in page.css("[style]") if _HIDING_STYLE.search(node.attrs.sget("style"))]
    for selector in _hiding_selectors(page):
        with suppress(SelectolaxError):  # A selector such as `::before` selects no node.
            nodes += page.css(selector)
    opened = {name for node in page.css("[aria-controls]") for name in node.attrs.sget("aria-controls").split()}
    panels = {node.mem_id for node in page.css(f"html, body, {_PANELS}")}
    # A page that hides its main part shows it with a script.
    return [node for node in nodes if not (node.mem_id in panels or node.id in opened or node.css_first("main, h1"))]


def _hiding_selectors(page: LexborHTMLParser) -> Iterator[str]:
    """Yields the selectors of the rules that hide text on every screen, and so stand in no at-rule."""
    for style in page.css("style:not([media=print])"):
        depth, selector = 0, ""
        parts = re.split(r"([{}])", re.sub(r"(?s)/\*.*?(?:\*/|\Z)", "", style.text()))
        for text, brace in zip(parts[::2], parts[1::2], strict=False):
            if brace == "}" and depth == 1 and _HIDING_STYLE.search(text) and not selector.startswith("@"):
                yield selector
            selector = text.rpartition(";")[2].strip() if depth == 0 else selector
            depth = max(0, depth + (1 if brace == "{" else -1))


def _has_content(node: LexborNode) -> bool:
    return node.css_first("main, [role=main], article, h1:not(:has(a), a *)") is not None


def _is_furniture(node: LexborNode) -> bool:
    """Returns whether a node is named like a banner, or is named like a menu and consists mostly of links."""
    names = f"{node.id or ''} {node.attrs.sget('class')}"
    if _BANNER.search(names):
        return node.css_first("h1, h2, main, article") is None
    if not _MENU.search(names) or _has_content(node):
        return False
    return 2 * sum(len(link.text(strip=True)) for link in node.css("a[href]")) > len(node.text(strip=True))


def _remove(nodes: Iterable[LexborNode]) -> None:
    for node in list(nodes):
        node.decompose(recursive=False)
