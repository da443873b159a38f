"""Stops workers on SIGTERM and SIGINT."""

import asyncio
import contextlib
import os
import signal
import threading
import time
from collections.abc import Callable, Iterator
from types import FrameType

REPEAT = 1.0  # seconds; a wrapper such as sudo or uv may forward a signal that its process group also got


class _Signals:
    """The signal handlers that all workers of the process share."""

    def __init__(self) -> None:
        self.workers = 0
        self.received: int | None = None
        self._received_at = 0.0
        self._previous = {number: signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGINT)}
        for number in self._previous:
            signal.signal(number, self._handle)

    def _handle(self, number: int, _: FrameType | None) -> None:
        if not self.workers:  # a server that had replaced this handler has put it back
            self.restore()
            if signal.getsignal(number) == self._previous[signal.Signals(number)]:
                signal.raise_signal(number)
        elif self.received is None:
            self.received, self._received_at = number, time.monotonic()
        elif time.monotonic() > self._received_at + REPEAT:
            signal.signal(number, signal.SIG_DFL)
            signal.raise_signal(number)

    def restore(self) -> None:
        for number, previous in self._previous.items():
            if signal.getsignal(number) == self._handle:
                signal.signal(number, previous or signal.SIG_DFL)

    def pass_on(self) -> None:
        """Calls the application's own handler, such as a web server's. Python's and asyncio's would only raise."""
        if self.received is None:
            return
        previous = self._previous[signal.Signals(self.received)]
        owner = getattr(getattr(previous, "func", None), "__self__", None)
        if callable(previous) and previous is not signal.default_int_handler and not isinstance(owner, asyncio.Runner):
            previous(self.received, None)


_installed: list[_Signals] = []  # at most one


def _uninstall() -> None:
    if _installed:
        _installed.pop().restore()


if hasattr(os, "register_at_fork"):  # otherwise a handler's child process would ignore terminate()
    os.register_at_fork(after_in_child=_uninstall)


@contextlib.contextmanager
def stop_on_signal() -> Iterator[Callable[[], bool]]:
    """Yields a test for whether a signal has come. A second signal ends the process."""
    if threading.current_thread() is not threading.main_thread():
        raise ValueError("only the main thread gets signals: pass stop= to work()")
    if not _installed:
        _installed.append(_Signals())
    signals = _installed[0]
    signals.workers += 1
    try:
        yield lambda: signals.received is not None
    finally:
        signals.workers -= 1
        if not signals.workers:
            _uninstall()
            signals.pass_on()  # only now, because a server that shuts down would cancel the running jobs
