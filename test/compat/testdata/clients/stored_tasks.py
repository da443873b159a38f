"""The tasks of the archive tasks.tar.gz. make-data.sh runs this file with a release's client, and a test with today's.

The argument is a step. Each call's handle is kept in the file NAME.handle.
"""

import contextlib
import sys
from pathlib import Path

import millrace

app = millrace.Tasks()


@app.task(name="shop.total")
def total(prices: list[int], discount: int = 0) -> int:
    if not prices:
        raise millrace.Dead("no prices")
    return sum(prices) - discount


def keep(name: str, handle_id: str) -> None:
    Path(f"{name}.handle").write_text(handle_id)


def finish() -> None:
    """Needs a worker."""
    failed = total.using(id="failed").enqueue([])
    done = total.using(id="done").enqueue([2, 3])
    keep("failed", failed.id)
    keep("done", done.id)
    done.result(timeout=20)
    with contextlib.suppress(millrace.TaskFailed):
        failed.result(timeout=20)


def enqueue() -> None:
    keep("ready", total.using(id="ready").enqueue([10, 20], discount=5).id)
    total.using(id="delayed", delay="1h").enqueue([7])
    cancelled = total.using(id="cancelled").enqueue([1])
    cancelled.cancel()
    keep("cancelled", cancelled.id)


def report() -> None:
    """Needs a worker."""
    for name in "done", "ready", "failed", "cancelled":
        handle = app.handle(Path(f"{name}.handle").read_text())
        try:
            print(name, handle.result(timeout=60))
        except millrace.TaskFailed:
            print(name, handle.status().state)


if __name__ == "__main__":
    {"finish": finish, "enqueue": enqueue, "report": report}[sys.argv[1]]()
