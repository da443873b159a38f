"""Errors of requests, and the exceptions with which a handler settles its job."""

from ._durations import Duration, seconds
lazy from ._types import Fields, Published  # that module imports this one

LIMIT_CODES = {"THROTTLED", "QUOTA", "NO_SPACE"}  # the broker works, and accepts the request when it has room
LIMIT_PREFIX = "a limit refused the settlement: "


class MillraceError(Exception):
    """A request failed. `code` is the broker's, or UNAVAILABLE; `status` is 0 without a response."""

    _setting = ""
    _emitted = False  # it has refused a publish of a handler to its own topic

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


def still_unknown(first: UnknownOutcomeError, later: MillraceError) -> UnknownOutcomeError:
    """Returns the outcome of a write whose retry failed: the first attempt may still take effect."""
    if later is first:
        return first
    error = unknown_outcome(f"{first.detail}; then {later}")
    error.__cause__ = later
    return error


def says_exists(error: MillraceError) -> bool:
    last = error.__cause__ if isinstance(error.__cause__, MillraceError) else error
    return last.code == "EXISTS"


def not_sent(why: str) -> MillraceError:
    return MillraceError("UNAVAILABLE", f"not sent, because {why}")


def from_problem(problem: Fields, status: int = 0) -> MillraceError:
    """Converts the broker's description of an error."""
    detail = "; ".join(filter(None, [problem["detail"], problem.get("hint")]))
    if problem["code"] in LIMIT_CODES and problem.get("setting", "") not in detail:
        detail += f" ({problem['setting']})"
    error = MillraceError(problem["code"], detail, status or problem["status"])
    error._setting = problem.get("setting", "")
    return unknown_outcome(error) if error.status in (500, 504) else error


def without_detail(error: MillraceError) -> str:
    """Returns the code and the setting. The detail can name a topic, group or user that others may not see."""
    return f"{error.code} ({error._setting})" if error._setting else error.code


class FinalError(MillraceError):
    """An error of the client itself, which a retry does not cure."""

    @property
    def retriable(self) -> bool:
        return False


class NoWorkerError(FinalError):
    """The queue of a job that `wait` was given with `require_worker` has no worker. The job stays in the queue."""


class CallFailed(FinalError):
    """A call of `ask` has ended without an answer. `detail` has the reason, such as the handler's exception.

    `state` is "dead" if the handler has failed or its worker was lost, and "acked" if only the answer could not be
    stored. Otherwise the call was cancelled, replaced or filtered, or has expired.
    """

    def __init__(self, state: str, reason: str) -> None:
        super().__init__("CALL_FAILED", reason)
        self.state = state

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self.state, self.detail)


class BatchError(FinalError):
    """Some messages of `publish_many` failed. `results` has the position or the error of each message."""

    def __init__(self, results: list[Published | MillraceError]) -> None:
        failed = [i for i, result in enumerate(results) if isinstance(result, MillraceError)]
        detail = f"{len(failed)} of {len(results)} messages failed; at index {failed[0]}: {results[failed[0]]}"
        super().__init__("BATCH_FAILED", detail)
        self.results = results

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self.results,)


def raise_if_failure(result: object) -> None:
    """An exception that a handler returns counts as raised. So does its class, which `raise` accepts too."""
    if isinstance(result, BaseException):
        raise result
    if isinstance(result, type) and issubclass(result, BaseException):
        raise result


class Dead(Exception):
    """Dead-letters the job without further attempts. The argument is the reason."""


class Release(Exception):
    """Makes the job ready again at once, without using an attempt."""


class _Delayed(Exception):
    def __init__(self, delay: Duration, reason: object = "") -> None:
        super().__init__(reason)
        self.delay = min(max(0, seconds(delay)), 49 * 24 * 3600)

    def __reduce__(self) -> tuple[object, ...]:
        # Bypasses __init__, whose parameters are not `args`, and may be others in a subclass.
        return Exception.__new__, (type(self), *self.args), vars(self)


class RetryIn(_Delayed):
    """Fails this attempt, and retries after `delay` instead of the queue's backoff."""


class Snooze(_Delayed):
    """Puts the job back for `delay`, without using an attempt."""
