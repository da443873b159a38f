"""Errors of requests, and the exceptions with which a handler settles its job."""

from ._types import Duration, seconds


class MillraceError(Exception):
    """A request failed. `code` is the broker's, or UNAVAILABLE; `status` is 0 without a response."""

    def __init__(self, code: str, detail: str, status: int = 0) -> None:
        super().__init__(code, detail, status)
        self.code = code
        self.detail = detail
        self.status = status

    def __str__(self) -> str:
        return f"{self.code}: {self.detail}"

    @property
    def retriable(self) -> bool:
        """Whether the same request may succeed later, or on another node."""
        return self.status in (0, 408, 429) or (self.status >= 500 and self.status != 501)


class UnknownOutcomeError(MillraceError):
    """The request may or may not have taken effect."""


def unknown_outcome(detail: object) -> UnknownOutcomeError:
    return UnknownOutcomeError("UNKNOWN_OUTCOME", str(detail).removeprefix("UNKNOWN_OUTCOME: "))


class Dead(Exception):
    """Dead-letters the job without further attempts. The argument is the reason."""


class Release(Exception):
    """Makes the job ready again at once, without using an attempt."""


class _Delayed(Exception):
    def __init__(self, delay: Duration, reason: object = "") -> None:
        super().__init__(reason)
        self.delay = min(max(0, seconds(delay)), 49 * 24 * 3600)


class RetryIn(_Delayed):
    """Fails this attempt, and retries after `delay` instead of the queue's backoff."""


class Snooze(_Delayed):
    """Puts the job back for `delay`, without using an attempt."""
