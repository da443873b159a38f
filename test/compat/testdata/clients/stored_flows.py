"""The tasks of the archive task-flows.tar.gz, which is written and read like that of stored_tasks.py."""

import sys
import time
from pathlib import Path

import millrace

app = millrace.Tasks()
HANDLE = Path("book.handle")


@app.task(name="shop.page")
def page(letter: str) -> str:
    archived = Path("stopped").exists()
    if letter == "b" and not archived:
        raise millrace.Snooze(1)
    return letter * 5000


@app.task(name="shop.collect")
def collect(title: str) -> str:
    text = "".join(page.result_of(part) for part in millrace.current_job().parts)
    return f"{title} {text.count('a')} {text.count('b')}"


@app.task(name="shop.book")
def book() -> millrace.Batch[str]:
    return millrace.Batch([page.bind("a"), page.bind("b")], collect.bind("letters"))


def begin() -> None:
    """Needs a worker. It leaves an open batch, one of whose parts has a large result."""
    handle = book.enqueue()
    HANDLE.write_text(handle.id)
    for _ in range(600):
        if handle.status().progress == "1 of 2 parts":
            return
        time.sleep(0.1)
    sys.exit(f"the first part has not ended: {handle.status()}")


def report() -> None:
    """Needs a worker."""
    print(app.handle(HANDLE.read_text()).result(timeout=60))


if __name__ == "__main__":
    {"begin": begin, "report": report}[sys.argv[1]]()
