"""Checks a built site without the network: its links and anchors exist, and it loads nothing from other hosts."""

import os.path
import re
import sys
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit

CSS_URL = re.compile(r"""(?:url\(|@import)\s*["']?((?:https?:)?//[^"')\s]+)""")


class Page(HTMLParser):
    def __init__(self, path: Path) -> None:
        super().__init__()
        self.anchors: set[str] = set()
        self.links: list[str] = []  # what a reader can follow
        self.resources: list[str] = []  # what the browser loads with the page
        self.feed(path.read_text())

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        for name, value in attrs:
            if not value:
                continue
            if name == "id":
                self.anchors.add(value)
            elif name == "href" and tag == "a":
                self.links.append(value)
            elif name in ("href", "src"):
                self.resources.append(value)


def problems(site: Path) -> list[str]:
    pages = {path: Page(path) for path in sorted(site.rglob("*.html"))}
    if not pages:
        return [f"{site} has no pages"]

    def exists(source: Path, link: str) -> bool:
        url = urlsplit(link)
        if url.scheme or url.netloc:
            return True
        base = site if url.path.startswith("/") else source.parent
        target = Path(os.path.normpath(f"{base}/{unquote(url.path)}")) if url.path else source
        if target in pages:
            return not url.fragment or unquote(url.fragment) in pages[target].anchors
        return target.is_file() or target / "index.html" in pages

    found = []
    for path, page in pages.items():
        found += [f"{path}: broken link {link}" for link in page.links + page.resources if not exists(path, link)]
        found += [f"{path}: loads {link}" for link in page.resources if urlsplit(link).netloc]
    for path in site.rglob("*.css"):
        found += [f"{path}: loads {link}" for link in CSS_URL.findall(path.read_text())]
    return found


if __name__ == "__main__":
    if report := problems(Path(sys.argv[1])):
        sys.exit("\n".join(report))
