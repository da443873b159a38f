"""Makes the search of a built site list guides before generated entries.

Zensical orders results only by where the words match, so a name such as `retry_backoff` beats the guide to retries.
It has no setting for a page's weight. This gives each entry of the index a rank, and makes the search worker compare
ranks first.
"""

import json
import re
import sys
from enum import IntEnum
from pathlib import Path


class Rank(IntEnum):
    WRITTEN = 0  # guides, and the rules behind them
    GENERATED = 1
    BACKGROUND = 2  # history, and pages for contributors


GENERATED = re.compile(r"reference/(\w+-api|cli|config|gateway|metrics|protocol|routes|settings)\.html")
BACKGROUND = re.compile(r"contributing/|operations/changelog\.html")

# The statement with which the minified worker sorts its results, such as `l.items.sort(ht(...s))`.
SORT = re.compile(r"\.items\.sort\([\w$]+\(\.\.\.[\w$]+\)\)")
# Sorting is stable, so the worker's own order holds within a rank. A result's id is its place in the index.
SORT_BY_RANK = ".sort((a, b) => self.ranks[a.id] - self.ranks[b.id])"
# The worker's first message brings the index.
READ_RANKS = """
self.addEventListener("message", ({ data: message }) => {
  self.ranks ??= message.data.items.map((item) => item.rank);
});
"""


def rank(location: str) -> Rank:
    if GENERATED.match(location):
        return Rank.GENERATED
    if BACKGROUND.match(location):
        return Rank.BACKGROUND
    return Rank.WRITTEN


def sort_by_rank(worker: str) -> str:
    changed, count = SORT.subn(lambda sort: sort[0] + SORT_BY_RANK, worker)
    if count != 1:
        sys.exit("Zensical's search worker has changed: update SORT in site/rank_search.py, and try a search")
    return changed + READ_RANKS


def main(site: Path) -> None:
    index_file = site / "search.json"
    index = json.loads(index_file.read_text())
    for item in index["items"]:
        item["rank"] = rank(item["location"])
    index_file.write_text(json.dumps(index, separators=(",", ":")))

    (worker,) = site.glob("assets/javascripts/workers/search.*.js")
    worker.write_text(sort_by_rank(worker.read_text()))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
