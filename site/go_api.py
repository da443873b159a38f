"""Prints the site's Go reference, which it converts from the output of `go doc`. Its argument is the go command."""

import html
import re
import subprocess
import sys

PACKAGES = ["./client", ".", "./broker/brokertest"]
INTRODUCTION = """# Go API

This page is generated from the source. [Use millrace from Go](../../docs/applications/go.md) has whole programs.
For error codes, positions and other names of package `protocol`, run `go doc ./protocol` in a clone.
"""

SECTION = re.compile(r"^(?:CONSTANTS|VARIABLES|FUNCTIONS|TYPES)$", re.MULTILINE)
DECLARATION_START = re.compile(r"^(?=(?:const|var|func|type) )", re.MULTILINE)
NAME = re.compile(r"(?P<kind>func|type) (?:\((?:\w+ )?\*?(?P<receiver>\w+)[^)]*\) )?(?P<name>\w+)")
# go doc indents a declaration's comment by this much, and an example in a comment by as much again.
INDENT = "    "


def comment_line(line: str) -> str:
    if line.startswith(INDENT):
        return line
    if line.startswith("# "):
        return f"**{line.removeprefix('# ')}**"
    return re.sub(r"[*\[\\]", r"\\\g<0>", html.escape(line, quote=False))


def heading(package: str, code: str) -> str:
    named = NAME.match(code)
    if not named:
        return ""  # constants and variables appear under the heading before them
    if named["receiver"]:
        return f"#### {named['receiver']}.{named['name']}"
    level = "###" if named["kind"] == "type" else "####"
    return f"{level} {package}.{named['name']}"


def declaration(package: str, text: str) -> str:
    code, _, comment = text.partition("\n" + INDENT)
    lines = [comment_line(line.removeprefix(INDENT)) for line in comment.splitlines()]
    return f"{heading(package, code)}\n\n```go\n{code.strip()}\n```\n\n" + "\n".join(lines)


def convert(text: str) -> str:
    """Returns the Markdown for the output of `go doc -all` for one package."""
    overview, *sections = SECTION.split(text)
    clause, *comment = overview.splitlines()
    package = clause.split()[1]
    parts = [f"## Package {package}", f"```go\n{clause}\n```", "\n".join(map(comment_line, comment))]
    for section in sections:
        parts += [declaration(package, entry) for entry in DECLARATION_START.split(section) if entry.strip()]
    return "\n\n".join(parts)


if __name__ == "__main__":
    print(INTRODUCTION)
    for path in PACKAGES:
        print(convert(subprocess.check_output([*sys.argv[1:], "doc", "-all", path], text=True)), end="\n\n")
