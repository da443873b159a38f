"""Keeps a worker's leases while a handler holds the GIL, which stops all of the worker's threads.

The worker notes each lease in a table in shared memory. A small child process, which runs _keeper_main.py, extends
those that the worker has failed to extend in time. So a job costs no system call, and the child normally sends nothing.
"""

import contextlib
import json
import mmap
import os
import subprocess
import sys
import tempfile
from typing import IO

from . import _keeper_main
from ._environment import Access
from ._keeper_main import ROW, Row
from ._threads import log


class Keeper:
    """The worker's side. It is used under the worker's lock."""

    def __init__(self, access: Access, queue_path: str, rows: int) -> None:
        self._access = access
        self._queue_path = queue_path
        self._rows = rows
        self._started = False
        self._table: mmap.mmap | None = None
        self._process: subprocess.Popen[bytes] | None = None
        self._used: dict[object, int] = {}  # the number of each lease's row
        self._free: list[int] = []  # rows that were used before; reusing them keeps the child's scan short

    def note(self, lease: object, row: Row) -> None:
        """Adds or updates a lease. The first one starts the child, so that an idle worker needs none."""
        if not self._started:
            self._start()
        number = self._used.get(lease)
        if number is None:
            number = self._free.pop() if self._free else len(self._used)
        if self._table is not None and number < self._rows:
            self._used[lease] = number
            ROW.pack_into(self._table, number * ROW.size, *row)

    def forget(self, lease: object) -> None:
        number = self._used.pop(lease, None)
        if self._table is not None and number is not None:
            _keeper_main.UNTIL.pack_into(self._table, number * ROW.size, 0)
            self._free.append(number)

    def close(self) -> None:
        self._started = True
        if self._process:
            with contextlib.suppress(OSError), self._process:  # closes the pipe, and waits
                self._process.kill()
        if self._table is not None:
            self._table.close()
            self._table = None

    def _start(self) -> None:
        self._started = True
        try:
            with _anonymous_file() as file:
                file.truncate(self._rows * ROW.size)
                self._table = mmap.mmap(file.fileno(), 0)
                self._process = self._spawn(file)
        except (OSError, RuntimeError) as error:  # such as a TLS context that does not list its authorities
            log.warning(
                "a handler that holds the GIL may lose its job, because no process can extend leases: %s", error
            )

    def _spawn(self, table: IO[bytes]) -> subprocess.Popen[bytes]:
        # In a frozen or embedded program, sys.executable would start the application again.
        is_python = os.path.basename(sys.executable or "").lower().startswith("python")
        if not is_python or getattr(sys, "frozen", False):
            raise OSError(f"{sys.executable!r} is not a Python interpreter")
        settings = {
            "connection": self._access.portable(),  # only now, because a context may load an authority at its first use
            "queue_path": self._queue_path,
            "path": [os.path.dirname(os.path.dirname(__file__)), *map(str, sys.path)],
            "worker": os.getpid(),
        }
        command = [sys.executable, "-S", "-P", _keeper_main.__file__]
        # The standard streams are the files that every system passes on. Its own session keeps Ctrl-C away.
        process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=table, start_new_session=True)
        assert process.stdin
        with contextlib.suppress(BrokenPipeError):  # the child has printed why it has ended
            process.stdin.write(json.dumps(settings).encode() + b"\n")
            process.stdin.flush()  # it stays open, because its end ends the child
        return process


def _anonymous_file() -> IO[bytes]:
    if hasattr(os, "memfd_create"):  # a container may have no writable folder
        return open(os.memfd_create("millrace-leases"), "r+b")
    return tempfile.TemporaryFile()
