"""The child process of a Keeper. It runs as a script, and imports the package only when a lease needs it."""

import json
import math
import mmap
import os
import signal
import struct
import sys
import threading
import time
from collections.abc import Iterator
from typing import Any, NamedTuple

lazy from millrace._durations import encode_duration
lazy from millrace._environment import from_portable
lazy from millrace._http import Transport
lazy from millrace._outcome import Outcome
lazy from millrace._settle import Item, settle
lazy from millrace._threads import log

MAX_ITEMS = 1000  # of a request
MAX_PAUSE = 1.0  # seconds between scans
TIMEOUT = 30.0  # seconds; a request has its own, shorter limit


class Row(NamedTuple):
    """A lease. Its times are those of time.monotonic, which all processes share.

    The table has no lock. A row that is read during a change may be wrong once, which costs at most a refused request.
    """

    until: float  # after which it is no longer extended; 0 in a free row
    due: float  # when the worker is late with its extension
    visibility: float  # 0 in a row that was never used
    busy_until: float  # when its handler times out; after the handler, when one that began then would
    running: bool  # its handler has not ended
    reclaim: bool
    receipt: bytes


ROW = struct.Struct("=dddd??102p")
UNTIL = struct.Struct("=d")  # the start of a row


class _Extender:
    def __init__(self, settings: dict[str, Any]) -> None:
        access = from_portable(settings["connection"])
        self._transport = Transport(access.urls, access.authorization, access.tls, TIMEOUT)
        self._queue_path: str = settings["queue_path"]
        self._due: dict[Row, float] = {}  # of the rows that this process has extended, or cannot extend
        self._warned = False

    def extend(self, late: list[Row]) -> None:
        now = time.monotonic()
        self._due = {row: self._due.get(row, now) for row in late}
        rows = [row for row, due in self._due.items() if due <= now]
        for first in range(0, len(rows), MAX_ITEMS):
            self._send(rows[first : first + MAX_ITEMS])

    def _send(self, rows: list[Row]) -> None:
        items = [
            Item(
                row.receipt.decode("latin-1"),
                Outcome("extend", visibility=encode_duration(row.visibility)),
                row.reclaim,
            )
            for row in rows
        ]
        sent_at = time.monotonic()
        errors, _ = settle(self._transport, self._queue_path, items, {}, max(rows[0].visibility / 6, 1))
        for row, error in zip(rows, errors, strict=True):
            if error is None:
                self._due[row] = sent_at + row.visibility / 3
                self._warned = False
            elif not error.retriable:
                self._due[row] = math.inf
            if error and error.code != "LEASE_LOST" and not self._warned:
                log.warning("millrace: cannot extend the leases of a busy worker: %s", error)
                self._warned = True


def _rows(table: mmap.mmap) -> Iterator[Row]:
    for offset in range(0, len(table), ROW.size):
        row = Row(*ROW.unpack_from(table, offset))
        if not row.visibility:
            return
        yield row


def _may_return(rows: list[Row], now: float) -> bool:
    """Once all handlers have outlasted their timeouts, the outcomes of other jobs may never be sent.

    If none runs, other code has the GIL, such as another queue's handler. It gets one timeout too.
    """
    used = [row for row in rows if row.until]
    running = [row for row in used if row.running]
    return any(now < row.busy_until for row in running or used)


def _is_stopped(pid: int) -> bool:
    """A worker that a signal or a debugger has stopped is not busy, and other workers should get its jobs."""
    try:
        with open(f"/proc/{pid}/stat", "rb") as file:
            return file.read().rpartition(b") ")[2].startswith((b"T", b"t"))
    except OSError:
        return False


def _exit_with_pipe() -> None:
    """The pipe ends when the worker does, or when it runs another program under the same process ID."""
    os.read(sys.stdin.fileno(), 1)
    os._exit(0)


def _is_orphan(worker: int) -> bool:
    """A fork of the worker keeps the pipe open. Windows has no fork, and the parent there may be a launcher."""
    return sys.platform != "win32" and os.getppid() != worker


def main() -> None:
    signal.signal(signal.SIGTERM, signal.SIG_IGN)  # systemd signals all processes, and the worker then drains
    table = mmap.mmap(sys.stdout.fileno(), 0, access=mmap.ACCESS_READ)
    settings = json.loads(sys.stdin.buffer.readline())
    threading.Thread(target=_exit_with_pipe, daemon=True).start()
    sys.path[:] = settings["path"]
    extender = None
    while not _is_orphan(settings["worker"]):
        rows = list(_rows(table))
        now = time.monotonic()
        late = [row for row in rows if row.due <= now < row.until]
        if late and _may_return(rows, now) and not _is_stopped(settings["worker"]):
            extender = extender or _Extender(settings)
            extender.extend(late)
        time.sleep(min(MAX_PAUSE, min((row.visibility for row in rows), default=1) / 10))


if __name__ == "__main__":
    main()
