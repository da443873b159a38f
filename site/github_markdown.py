"""Converts Markdown as GitHub reads it to the dialect of Python-Markdown, which the site's generator uses."""

import itertools
import re
import textwrap
from collections.abc import Callable
from dataclasses import dataclass

# The languages that get tabs, by the first word after a fence.
LANGUAGES = {"python": "Python", "ts": "TypeScript", "js": "JavaScript", "go": "Go", "java": "Java"}

FENCED = re.compile(r"^( *)```(\w*)[^\n]*\n(.*?)^ *```$", re.MULTILINE | re.DOTALL)
HEADING = re.compile(r"(#+) (.*)")
LIST_ITEM = re.compile(r"([-*]|\d+\.) ")
CODE_SPAN = re.compile(r"(`+).+?\1")
# A code span is matched too, so that text in it is not taken for a link.
CODE_SPAN_OR_LINK = re.compile(r"(`+).+?\1|\]\((?P<target>[^)\s]+)\)")


@dataclass
class Block:
    """A line of prose, a whole fenced block, or a tab."""

    text: str
    language: str | None = None  # None unless it is a fenced block


def convert(text: str, relink: Callable[[str], str]) -> str:
    """Returns the page for the site. relink maps the target of each link."""
    blocks = split(text)
    for block in blocks:
        if block.language is None:
            block.text = convert_line(block.text, relink)
    blocks = space_lists(blocks)
    blocks = tabs_from_code(blocks)
    blocks = tabs_from_headings(blocks)
    return join(blocks) + "\n"


def split(text: str) -> list[Block]:
    blocks: list[Block] = []
    position = 0
    for match in FENCED.finditer(text):
        blocks += [Block(line) for line in text[position : match.start()].splitlines()]
        indent, language, code = match.groups()
        # Further words after the language, as in "python worker", are for the tests.
        blocks.append(Block(f"{indent}```{language}\n{code}{indent}```", language))
        position = match.end() + 1
    return blocks + [Block(line) for line in text[position:].splitlines()]


def join(blocks: list[Block]) -> str:
    return "\n".join(block.text for block in blocks)


def convert_line(line: str, relink: Callable[[str], str]) -> str:
    if line.startswith("|"):
        # GitHub needs a bar in a table's code to be escaped. Python-Markdown would show the backslash.
        line = CODE_SPAN.sub(lambda span: span[0].replace(r"\|", "|"), line)
    return CODE_SPAN_OR_LINK.sub(lambda m: f"]({relink(m['target'])})" if m["target"] else m[0], line)


def space_lists(blocks: list[Block]) -> list[Block]:
    """Adds the blank line before a list, and indents the content of its items by four spaces."""
    spaced: list[Block] = []
    padding: str | None = None  # what the current item's content lacks; None outside a list
    for block in blocks:
        if item := LIST_ITEM.match(block.text):
            if spaced and spaced[-1].text and (padding is None or spaced[-1].text.startswith(" ")):
                spaced.append(Block(""))
            padding = " " * (4 - item.end())
        elif padding is not None and block.text.startswith(" "):
            block = Block(textwrap.indent(block.text, padding), block.language)
        elif block.text:
            padding = None
        spaced.append(block)
    return spaced


def tab(title: str, content: list[Block]) -> Block:
    return Block(f'=== "{title}"\n\n{textwrap.indent(join(content).strip(), "    ")}\n')


def tabs_from_code(blocks: list[Block]) -> list[Block]:
    """Makes tabs of fenced blocks in different languages that have only blank lines between them."""
    result: list[Block] = []
    for _, group in itertools.groupby(blocks, lambda block: block.language in LANGUAGES or not block.text):
        run = list(group)
        examples = {LANGUAGES[block.language]: block for block in run if block.language in LANGUAGES}
        each_language_once = len(examples) == sum(1 for block in run if block.text)
        if len(examples) > 1 and each_language_once:
            result += [Block(""), *(tab(title, [block]) for title, block in examples.items())]
        else:
            result += run
    return result


def tabs_from_headings(blocks: list[Block]) -> list[Block]:
    """Makes tabs of consecutive sections whose headings are the names of languages."""
    sections: list[list[Block]] = [[]]
    for block in blocks:
        if HEADING.fullmatch(block.text):
            sections.append([])
        sections[-1].append(block)

    result: list[Block] = []
    for is_language, group in itertools.groupby(sections, lambda section: title(section) in LANGUAGES.values()):
        run = list(group)
        if is_language and len(run) > 1:
            result += [tab(title(section), section[1:]) for section in run]
        else:
            result += itertools.chain.from_iterable(run)
    return result


def title(section: list[Block]) -> str:
    heading = HEADING.fullmatch(section[0].text) if section else None
    return heading[2] if heading else ""
