"""The application's code around each publish and each job."""

import contextlib
import inspect
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import replace
from typing import TypeVar

from ._types import Job, Outgoing

T = TypeVar("T")


class Hook:
    """Override either method with a context manager. It can replace an exception, but not suppress it."""

    def publish(self, topic: str, messages: Sequence[Outgoing]) -> contextlib.AbstractContextManager[object]:
        """Surrounds a call of `publish` or `publish_many`, with its retries. It may change each message."""
        return contextlib.nullcontext()

    def job(self, job: Job) -> contextlib.AbstractContextManager[object]:
        """Surrounds a call of the handler, in the handler's process and context."""
        return contextlib.nullcontext()


@contextlib.contextmanager
def _around(manager: contextlib.AbstractContextManager[object], value: T) -> Iterator[T]:
    """A hook that forgets to raise an exception again must not turn a failure into a success."""
    failures = []
    try:
        with manager:
            try:
                yield value
            except BaseException as error:
                failures.append(error)
                raise
        if failures:
            raise failures[0]
    finally:
        failures.clear()  # a reference cycle would keep the failed job's memory


def publishing(
    hook: Hook | None, topic: str, messages: Sequence[Outgoing]
) -> contextlib.AbstractContextManager[Sequence[Outgoing]]:
    """Yields the messages to send. The hook gets copies."""
    if hook is None:
        return contextlib.nullcontext(messages)
    copies = tuple(replace(m, headers=dict(m.headers or {})) for m in messages)
    return _around(hook.publish(topic, copies), copies)


def call_handler(hook: Hook | None, handler: Callable[[Job], object], job: Job) -> object:
    """If the handler returns an awaitable, so does this, and the hook ends with it."""
    if hook is None:
        return handler(job)
    with contextlib.ExitStack() as stack:
        stack.enter_context(_around(hook.job(job), None))
        result = handler(job)
        return _finish(stack.pop_all(), result) if inspect.isawaitable(result) else result


async def _finish(stack: contextlib.ExitStack, result: Awaitable[object]) -> object:
    with stack:
        return await result
