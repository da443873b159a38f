"""The application's code around each publish and each job."""

import contextlib
import copy
import inspect
import itertools
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import replace

from ._errors import raise_if_failure
from ._flows import Flow
from ._types import Job, Outgoing


class Hook:
    """Override either method with a context manager. It can replace an exception, but not suppress it."""

    def publish(self, topic: str, messages: Sequence[Outgoing]) -> contextlib.AbstractContextManager[object]:
        """Surrounds a call of `publish` or `publish_many`, with its retries. It may change each message.

        It is also called for the steps or events that a handler has returned, but ends before they are stored.
        """
        return contextlib.nullcontext()

    def job(self, job: Job) -> contextlib.AbstractContextManager[object]:
        """Surrounds a call of the handler, in the handler's process and context."""
        return contextlib.nullcontext()


@contextlib.contextmanager
def _around[T](manager: contextlib.AbstractContextManager[object], value: T) -> Iterator[T]:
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


def publishing[M: Outgoing](
    hook: Hook | None, topic: str, messages: Sequence[M]
) -> contextlib.AbstractContextManager[Sequence[M]]:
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
        if inspect.isawaitable(result):
            return _finish(stack.pop_all(), hook, job, result)
        return _publish_steps(hook, job, result)


async def _finish(stack: contextlib.ExitStack, hook: Hook, job: Job, result: Awaitable[object]) -> object:
    with stack:
        return _publish_steps(hook, job, await result)


def _publish_steps(hook: Hook, job: Job, result: object) -> object:
    """Shows the steps of a flow to the hook while the job's context lasts, so that a trace goes on in them.

    A failure that the handler has returned is raised here, so that the hook sees it too.
    """
    raise_if_failure(result)
    if not isinstance(result, Flow):
        return result
    flow = copy.copy(result)
    flow.steps = []
    for topic, steps in itertools.groupby(result.steps, lambda step: step.topic or job.topic):
        with publishing(hook, topic, list(steps)) as changed:
            flow.steps += changed
    return flow
