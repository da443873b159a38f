"""Writes the generator's input to bin/site-source: the converted pages, the theme and the navigation.

It runs in the root of the repository, after TypeDoc and go_api.py.
"""

import json
import os.path
import re
import shutil
import sys
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit

import github_markdown

REPOSITORY_URL = "https://github.com/millrace-mq/millrace/blob/main"
DOCS = Path("docs")
INDEX = DOCS / "README.md"
STAGE = Path("bin/site-source")
MERMAID = Path("bin/site-tools/node_modules/@mermaid-js/tiny/dist/mermaid.tiny.js")

# The pages from outside docs, with their paths in the site.
OTHER_PAGES = {
    Path("client/python/README.md"): Path("applications/python-client.md"),
    Path("client/typescript/README.md"): Path("applications/typescript-client.md"),
    Path("CHANGELOG.md"): Path("operations/changelog.md"),
    Path("CONTRIBUTING.md"): Path("contributing/contributing.md"),
    Path("SECURITY.md"): Path("contributing/security-policy.md"),
}
API_PAGES = {
    STAGE / "go-api.md": Path("reference/go-api.md"),
    Path("site/python-api.md"): Path("reference/python-api.md"),
    STAGE / "typedoc/README.md": Path("reference/typescript-api.md"),
}

# The directory that has the pages for each heading of the index.
READERS = {
    "For application developers": "applications",
    "For operators": "operations",
    "Reference": "reference",
    "For contributors": "contributing",
}

Files = dict[Path, Path]  # from the path in the repository to the path in the site
type Navigation = list[str | dict[str, Navigation]]


def site_files() -> Files:
    files = {path: path.relative_to(DOCS) for path in sorted(DOCS.rglob("*")) if path.is_file()}
    for source, path in files.items():
        if path.name == "README.md":
            files[source] = path.with_name("index.md")
    return files | OTHER_PAGES | API_PAGES


def resolve(source: Path, link: str) -> Path:
    return Path(os.path.normpath(source.parent / urlsplit(link).path))


def relink(files: Files, source: Path, link: str) -> str:
    """Points a link at its page in the site, or else at its file in the repository."""
    url = urlsplit(link)
    if url.scheme or not url.path:
        return link
    target = resolve(source, link)
    anchor = f"#{url.fragment}" if url.fragment else ""
    if target in files:
        return os.path.relpath(files[target], files[source].parent) + anchor
    if not target.exists():
        sys.exit(f"{source}: broken link {link}")
    return f"{REPOSITORY_URL}/{target}{anchor}"


def navigation(files: Files) -> Navigation:
    """Follows the index: a tab for each heading, and in it a section for each row of the heading's table."""
    sections = dict(re.findall(r"^## ([^\n]*)\n(.*?)(?=^## |\Z)", INDEX.read_text(), re.MULTILINE | re.DOTALL))
    tabs: Navigation = [{"Overview": ["index.md"]}]
    for heading, directory in READERS.items():
        unplaced = {
            source: str(path) for source, path in files.items() if path.parts[0] == directory and path.suffix == ".md"
        }
        tab: Navigation = []
        for subject, cell in re.findall(r"^\| (.*?) \| (.*) \|$", sections[heading], re.MULTILINE):
            linked = [resolve(INDEX, link) for link in re.findall(r"\]\((.*?)\)", cell)]
            pages: Navigation = [unplaced.pop(source) for source in linked if source in unplaced]
            if pages:
                tab.append({subject[0].upper() + subject[1:]: pages})
        if directory == "reference":
            tab.append({"Client APIs": [unplaced.pop(source) for source in API_PAGES]})
        if unplaced:
            tab.append({"More": list(unplaced.values())})
        tabs.append({heading: tab})
    return tabs


def main() -> None:
    files = site_files()
    for source, path in files.items():
        staged = STAGE / "pages" / path
        staged.parent.mkdir(parents=True, exist_ok=True)
        if path.suffix == ".md":
            staged.write_text(github_markdown.convert(source.read_text(), partial(relink, files, source)))
        else:
            shutil.copy(source, staged)

    shutil.copytree("site/theme", STAGE / "theme")
    shutil.copy(MERMAID, STAGE / "theme/assets")
    shutil.copytree("client/python/millrace", STAGE / "python/millrace")
    configuration = Path("site/zensical.yml").read_text()
    (STAGE / "zensical.yml").write_text(f"{configuration}\nnav: {json.dumps(navigation(files))}\n")


if __name__ == "__main__":
    main()
