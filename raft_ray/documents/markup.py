"""Converts Markdown, MDX and reStructuredText to HTML, without the markup that only a site generator reads."""

import html
import re
from typing import Any

from markdown_it import MarkdownIt
from mdit_py_plugins.admon import admon_plugin
from mdit_py_plugins.deflist import deflist_plugin
from mdit_py_plugins.dollarmath import dollarmath_plugin
from mdit_py_plugins.footnote import footnote_plugin
from mdit_py_plugins.tasklists import tasklists_plugin
from mdit_py_plugins.texmath import texmath_plugin

from raft_ray.documents.marks import GAP

_FRONT_MATTER = re.compile(
    r"(?s)\s*(?:<!--.{0,5000}?-->\s*)?(?P<fence>---|\+\+\+)[ \t]*\n"
    r"(?P<keys>(?:[ \t]*(?:#[^\n]*)?\n)*+[\"']?[\w.-]+[\"']? ?[:=].{0,20000}?)\n(?:(?P=fence)|\.\.\.)[ \t]*(?:\n|\Z)"
)
_TITLE = re.compile(r"(?mi)^title *[:=] *(?:[>|]-?\s+)?[\"']?(.+?)[\"']? *$")
_CODE = r"(?P<kept> ^[ \t>]*(?P<fence>`{3,}|~{3,}) .*? (?:(?P=fence)|\Z) | (?P<ticks>`{1,2})[^\n]{1,1000}?(?P=ticks) )"
_SITE_MARKUP = re.compile(
    _CODE
    + r"""
    | \{%-?\s*raw\s*-?%\} (?P<raw>.*?) (?:\{%-?\s*endraw\s*-?%\}|\Z)
    | \{%-?\s*comment\s*-?%\} .*? (?:\{%-?\s*endcomment\s*-?%\}|\Z)
    | \{/\* .{0,20000}? \*/\} | \{% .{0,2000}? %\} | \{\{[<%] .{0,2000}? [>%]\}\}  # Comments, tags and shortcodes.
    | ^[ \t]*\{\{[^\n{}]*\}\}[ \t]*$ | (?P<variable>\{\{[ ][^\n{}]{1,200}\}\})
    | \{(?:\#[\w-]|:|[ ]?[.\#][a-z])[^\n{}]{0,200}\}(?=[ \t]*$) | (?<=\))\{:[^\n{}]{0,200}\}  # Attributes.
    | ^[ \t]*:{3,}[ ]?(?:\{?[\w-]+\}?)? | (?<=>[ ])\[![A-Z]+\] | ^\[\[?(?:_?TOC_?|toc)\]\]?$  # Callouts and contents.
    | ^import[ ](?:[^\n]{0,200}?[ ]from[ ]|\{[^{}]*\}[ ]from[ ])?["'][^\n]*$
    | ^export[ ](?:const[ ]\w+[ ]?=|(?:default[ ])?function[ ]\w+\().*?(?:\n\n|\Z)
    """,
    re.MULTILINE | re.DOTALL | re.VERBOSE,
)
_TAG = re.compile(
    _CODE + r"| <(?P<end>/?)(?P<name>[A-Za-z][\w.-]*)(?P<attributes>\s(?:[^<>{]|\{(?:[^{}]|\{[^{}]*\})*+\})*+|/)?>",
    re.MULTILINE | re.DOTALL | re.VERBOSE,
)
_NEEDS_NO_END = {"br", "hr", "img", "input", "wbr", "p", "li", "tr", "td", "th", "dt", "dd", "col", "source"}
_RAW_TEXT = {"title", "textarea", "xmp", "plaintext", "template", "select", "noscript"}
_ANGLE = "\ufdd2"
"""This noncharacter stands for a "<" that begins no tag while the page is parsed."""
_WITHOUT_PROSE = re.compile(r"toctree|index|literalinclude|highlight|auto\w+|(current)?module")


def markdown_as_html(text: str, *, is_mdx: bool = False) -> str:
    """Returns a Markdown page as HTML, with the title of its front matter. Formulas stay as they are written."""
    title = ""
    if front := _FRONT_MATTER.match(text):
        named = _TITLE.search(front["keys"])
        text, title = text[front.end() :], named[1] if named else ""
    text = _SITE_MARKUP.sub(lambda found: found["kept"] or found["raw"] or GAP * bool(found["variable"]), text)
    closed = ({name.lower() for name in re.findall(r"</([\w.-]+)", text)} - _RAW_TEXT) | _NEEDS_NO_END
    text = _TAG.sub(lambda tag: tag["kept"] or _tag(tag, closed), text)
    parser = MarkdownIt("commonmark", {"maxNesting": 200}).enable(["table", "strikethrough"])
    parser.use(footnote_plugin, inline=False).use(tasklists_plugin).use(deflist_plugin).use(admon_plugin)
    parser.use(dollarmath_plugin, allow_space=False, allow_digits=False, allow_blank_lines=False, double_inline=True)
    parser.use(texmath_plugin, delimiters="brackets")
    for name in ("inline", "inline_double", "single", "block", "block_label", "block_eqno"):
        parser.add_render_rule(f"math_{name}", _formula)
    if is_mdx:  # Its components indent their content, which is Markdown and no code.
        parser.disable(["code", "html_block"])
    return f"<title>{html.escape(title)}</title><body>{parser.render(text).replace(_ANGLE, '&lt;')}"


def _tag(tag: re.Match[str], closed: set[str]) -> str:
    """A tag that is never closed is a word, such as "<title>" or "<your name>". A component gives only its label."""
    attributes = tag["attributes"] or ""
    if tag["name"].lower() not in closed and not attributes.endswith("/"):
        return _ANGLE + tag[0][1:]
    if tag["name"].islower() or tag["name"].isupper():
        return tag[0]
    label = re.search(r"""\b(?:label|title)=["']([^"']+)""", attributes)
    return f"{label[1]}:" if label else ""


def _formula(renderer: Any, tokens: Any, index: int, *rest: Any) -> str:
    written = html.escape(f"${tokens[index].content.strip()}$")
    return f"<p>{written}</p>" if tokens[index].block else written


def restructured_text_as_html(text: str) -> str:
    """Returns reStructuredText as HTML. Sphinx's roles and directives give their text. No other file is included."""
    from docutils.core import publish_parts
    from docutils.parsers.rst.languages.en import directives

    def known(found: re.Match[str]) -> str:
        indent, name, argument = found.groups()
        if name in ("code-block", "sourcecode"):
            return f"{indent}.. code::"
        if name in directives or _WITHOUT_PROSE.fullmatch(name):
            return found[0]
        return f"{indent}{name.capitalize()}: {argument}\n"

    text = re.sub(r":(?!(?:su[bp]\w*|math):)[\w:-]{1,40}:`[~!]?([^`<]+?)(?: ?<[^`]*>)?`", r"``\1``", text)
    text = re.sub(r"(?m)^( *)\.\. ([\w:-]+):: *(.*)(?:\n +:[\w-]+:.*)*", known, text)
    settings = {
        "file_insertion_enabled": False,
        "raw_enabled": False,
        "_disable_config": True,
        "report_level": 5,
        "halt_level": 5,
        "line_length_limit": len(text) + 1,
        "embed_stylesheet": False,
        "syntax_highlight": "none",
        "math_output": "MathJax none",
        "footnote_references": "superscript",
    }
    return str(publish_parts(text, writer="html5", settings_overrides=settings)["html_body"])
