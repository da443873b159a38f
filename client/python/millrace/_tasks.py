"""Tasks: functions whose calls are jobs."""

import asyncio
import contextlib
import contextvars
import functools
import inspect
import math
import re
import time
import weakref
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Unpack, overload

from ._async import AsyncClient
from ._calls import is_call_of, is_outcome_of, own_and_final_status, replaces_calls, same_job, task_name
from ._client import Client
from ._database import aadd_row, add_row
from ._durations import Duration, seconds
from ._early_id import EarlyID
from ._errors import MillraceError
from ._flows import Eventually, Step
from ._http import time_limit
from ._outbox import MIN_ID_WINDOW, Polling, Row, row_of_call
from ._outcome import task_result
from ._queues import (
    DEFAULTS,
    QUEUE,
    PublishOptions,
    Queues,
    Settings,
    TaskCall,
    TaskFailed,
    checked_aliases,
    new_id,
    refuse_capped_attempts,
    result_of,
    result_of_part,
)
from ._runner import check_handler
from ._schedules import Schedule, Schedules
from ._task_types import TaskTypes, signature_of
from ._types import Job, Key, Published, Status, key_bytes
from ._waiter import OnProgress

NAME_TIMEOUT = 2  # seconds for which a wait may be put off to read the name of its function

running_job = contextvars.ContextVar[Job]("the job of a running task")


def current_job() -> Job:
    """Returns the job of the task that a worker is running, or raises LookupError."""
    return running_job.get()


class Tasks:
    """The tasks of an application.

    `queues` has queue settings by name, such as {"mail": {"rate": "5/s"}}. `topics` has the settings of their topics
    by the same names, such as {"mail": {"partitions": 4}}. `revision` numbers these settings and the schedules, from
    1. Raise it when they change, so that a worker with older code cannot undo them. With a higher `revision`, or
    with `complete`, a worker returns the settings that they omit to their defaults.

    Arguments and results keep their types by the annotations, or are refused. With `strict_types=False`, plain tuples
    arrive as lists and dictionary keys as text.
    """

    def __init__(
        self,
        client: Client | None = None,
        *,
        prefix: str = "tasks",
        queues: Mapping[str, Settings] | None = None,
        topics: Mapping[str, Settings] | None = None,
        revision: int | None = None,
        strict_types: bool = True,
        complete: bool = False,
    ) -> None:
        if not isinstance(client, Client | None):
            raise TypeError("Tasks takes a Client, also in async code")
        self._queues = Queues(client or Client(), prefix, queues or {}, DEFAULTS, topics or {}, revision, complete)
        self._queue_names = {*(queues or ()), *(topics or ())}
        self._schedules = Schedules()
        self._strict_types = strict_types
        self._functions: dict[str, TaskTypes] = {}  # by name and by alias
        self._turns = weakref.WeakValueDictionary[object, asyncio.Lock]()

    @overload
    def task[**P, T](self, function: Callable[P, T], /) -> Task[P, T]: ...

    @overload
    def task[**P, T](
        self,
        function: None = None,
        /,
        *,
        name: str | None = None,
        aliases: Sequence[str] = (),
        queue: str = "default",
        **options: Unpack[PublishOptions],
    ) -> Callable[[Callable[P, T]], Task[P, T]]: ...

    def task(
        self,
        function: Callable[..., object] | None = None,
        /,
        *,
        name: str | None = None,
        aliases: Sequence[str] = (),
        queue: str = "default",
        **options: Unpack[PublishOptions],
    ) -> object:
        """Registers a function, by default as module.function. The other options are those of `publish`.

        A worker also runs it for calls that have one of the `aliases`, such as its former names.
        """

        def register[**P, T](function: Callable[P, T]) -> Task[P, T]:
            check_handler(function)
            task = Task(self, function, name or _name_of(function), queue, options)
            names = task.name, *checked_aliases(aliases)
            if taken := self._functions.keys() & names:
                raise ValueError(f"a task named {min(taken)!r} is already registered")
            self._functions.update(dict.fromkeys(names, task._types))
            self._queue_names.add(queue)
            return task

        return register if function is None else register(function)

    def handle(self, id: str) -> TaskHandle[Any]:
        """Returns the handle with this `id`, in any process."""
        if early_id := EarlyID.parse(id):
            return _OutboxHandle(self._queues, early_id, None, self._functions)
        match = re.fullmatch(r"(.+):(\d+):(\d+):(?:(\d+)|t(\d+))", id)
        if not match:
            raise ValueError(f"{id!r} is not the ID of a handle")
        offset, ticket = (None if number is None else int(number) for number in match.group(4, 5))
        published = Published(int(match[3]), offset, ticket, match[2])
        return TaskHandle(self._queues, match[1], published, None, self._functions)

    def _turn_of(self, queue: str, key: Key | None) -> asyncio.Lock:
        """Returns the lock that keeps the order of a key's calls of `aenqueue`, each of which runs on some thread."""
        if key is None:
            return asyncio.Lock()
        return self._turns.setdefault((asyncio.get_running_loop(), queue, key_bytes(key)), asyncio.Lock())

    def _run(self, job: Job) -> object:
        call = TaskCall.decode(job.value)
        running_job.set(job)  # each job has its own context
        types = call.find(self._functions)
        args, kwargs = types.arguments(call)
        result = types.function(*args, **kwargs)
        if inspect.isawaitable(result):
            return _awaited_result(result, types)
        return task_result(result, types.dump_result)


def _name_of(function: Callable[..., object]) -> str:
    """A script has the name under which the worker imports it."""
    module: str | None = function.__module__
    if module == "__main__":
        script = inspect.unwrap(function).__globals__
        spec = script.get("__spec__")
        module = spec.name if spec else inspect.getmodulename(script.get("__file__", "")) or module
    return f"{module}.{function.__qualname__}"


async def _awaited_result(result: Awaitable[object], types: TaskTypes) -> object:
    return task_result(await result, types.dump_result)


class Task[**P, R]:
    """A registered function. Calling it runs it here and now."""

    def __init__(self, app: Tasks, function: Callable[P, R], name: str, queue: str, options: PublishOptions) -> None:
        if unknown := options.keys() - PublishOptions.__optional_keys__:
            raise TypeError(f"unknown option: {', '.join(sorted(unknown))}")
        refuse_capped_attempts(name, options.get("max_attempts"), queue, app._queues._settings)
        functools.update_wrapper(self, function, updated=())
        self.name = name
        self.queue = queue
        self._app = app
        self._function = function
        self._signature = signature_of(function)
        self._types = app._functions.get(name) or TaskTypes(name, function, app._strict_types)
        self._options = options
        self._outbox: object = None  # the application's connection

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        return self._function(*args, **kwargs)

    def using(
        self, *, queue: str | None = None, outbox: object = None, **options: Unpack[PublishOptions]
    ) -> Task[P, R]:
        """Returns this task with other options.

        `outbox` is a connection or session of psycopg, asyncpg or SQLAlchemy. `enqueue` then adds the call to the
        outbox table in its transaction, and does not call the broker. An asynchronous one needs `aenqueue`.
        """
        task = Task(self._app, self._function, self.name, queue or self.queue, self._options | options)
        task._outbox = self._outbox if outbox is None else outbox
        return task

    def enqueue(self, /, *args: P.args, **kwargs: P.kwargs) -> TaskHandle[R]:
        """Stores a call. Arguments that do not fit the function or its annotations raise TypeError."""
        call = self._checked_call(args, kwargs)
        if self._outbox is not None:
            row, handle = self._for_outbox(call)
            add_row(self._outbox, row)
            return handle
        queues = self._app._queues
        published = queues.enqueue(self.queue, call, **self._options)
        return TaskHandle(queues, self.queue, published, self.name, self._app._functions)

    async def aenqueue(self, /, *args: P.args, **kwargs: P.kwargs) -> TaskHandle[R]:
        if self._outbox is None:
            async with self._app._turn_of(self.queue, self._options.get("key")):
                return await asyncio.to_thread(self.enqueue, *args, **kwargs)
        row, handle = self._for_outbox(self._checked_call(args, kwargs))
        await aadd_row(self._outbox, row)
        return handle

    def _for_outbox(self, call: TaskCall) -> tuple[Row, TaskHandle[R]]:
        queues = self._app._queues
        own_id = self._options.get("id")
        token = new_id() if own_id in (None, "") else str(own_id)
        row = row_of_call(queues, self.queue, call, self._options | {"id": token})
        early_id = EarlyID.of(self.queue, token, self._options, row.value())
        return row, _OutboxHandle(queues, early_id, self.name, self._app._functions)

    @overload
    def bind[T](self: Task[P, Coroutine[Any, Any, Eventually[T]]], /, *args: P.args, **kwargs: P.kwargs) -> Step[T]: ...

    @overload
    def bind[T](self: Task[P, Eventually[T]], /, *args: P.args, **kwargs: P.kwargs) -> Step[T]: ...

    def bind(self, /, *args: P.args, **kwargs: P.kwargs) -> Step[Any]:
        """Returns a call for `Then` or `Batch`, and stores nothing. It checks the arguments as `enqueue` does."""
        queues = self._app._queues
        prepare = functools.partial(queues.prepare_step, self.queue)
        return self._checked_call(args, kwargs).step(queues.topic(self.queue), self._options, prepare)

    @overload
    def result_of[T](self: Task[P, Coroutine[Any, Any, Eventually[T]]], part: Status) -> T: ...

    @overload
    def result_of[T](self: Task[P, Eventually[T]], part: Status) -> T: ...

    def result_of(self, part: Status) -> object:
        """Returns the result of a part that called this task. Raises TaskFailed or ResultUnavailable.

        Raises TypeError if the part called another task, and has not continued.
        """
        called = self._app._functions.get(part.type or "", self._types)
        data = result_of_part(part, self.name, is_other_task=called.function is not self._function)
        return self._types.load_result(data)

    def _checked_call(self, args: Sequence[object], kwargs: Mapping[str, object]) -> TaskCall:
        self._signature.bind(*args, **kwargs)
        # Not in `using`, which may run before the module that declares the queue is imported.
        if self.queue not in self._app._queue_names:
            known = ", ".join(sorted(self._app._queue_names))
            raise ValueError(f"unknown queue {self.queue!r}; use one of {known}, or add it to Tasks(queues=...)")
        return self._types.call(args, kwargs)

    def schedule(self, schedule: Schedule, /, *args: P.args, **kwargs: P.kwargs) -> None:
        """Declares a recurring call. The workers of its queue create, update and delete the broker's schedule."""
        self._signature.bind(*args, **kwargs)
        self._app._schedules.declare(self.queue, schedule, self._types.call(args, kwargs), self._options)
        self._app._queue_names.add(self.queue)


@dataclass(frozen=True)
class TaskHandle[R]:
    """One enqueued call."""

    _queues: Queues = field(repr=False)
    queue: str
    published: Published
    _name: str | None = field(default=None, repr=False, compare=False)  # of the function, if known
    _functions: Mapping[str, TaskTypes] = field(default_factory=dict, repr=False, compare=False)

    @property
    def id(self) -> str:
        """Text for `Tasks.handle`."""
        at = self.published
        position = f"t{at.ticket}" if at.offset is None else at.offset
        return f"{self.queue}:{at.topic_id}:{at.partition}:{position}"

    def _job(self) -> tuple[str, str, Published]:
        return self._queues.topic(self.queue), QUEUE, self.published

    def status(self) -> Status:
        """Returns the status of the call, or of the last job that its flow, replacements and redrives lead to."""
        _, last = own_and_final_status(self._queues.client, self._queues.topic(self.queue), self.published)
        return last

    def _wait_for_relay(self, timeout: Duration | None) -> Duration | None:
        """Returns what is left of the timeout once the call is published."""
        return timeout

    async def _await_relay(self, timeout: Duration | None) -> Duration | None:
        return timeout

    def _name_before_wait(self, timeout: Duration | None) -> str | None:
        """Returns the name of the function. A saved ID lacks it, and the message may be removed during the wait."""
        if self._name is not None:
            return self._name
        limit = NAME_TIMEOUT if timeout is None else min(NAME_TIMEOUT, seconds(timeout))
        with contextlib.suppress(MillraceError, TimeoutError), time_limit(limit):  # the wait reports or outlasts these
            return task_name(self._queues.client, self._queues.topic(self.queue), self.published)
        return None

    def _result_of(self, last: Status, name: str | None) -> object:
        outcome = self._outcome(last, name)
        data = result_of(outcome)
        types = self._functions.get(self._last_function(outcome) or "") or self._functions.get(name or "")
        return types.load_result(data) if types else data

    def _last_function(self, outcome: Status) -> str | None:
        """Returns the name of a flow's last function. Its annotation is exact, even if the first one has none."""
        if not outcome.chained:
            return None
        with contextlib.suppress(MillraceError, TimeoutError), time_limit(NAME_TIMEOUT):  # the result is known
            return task_name(self._queues.client, outcome.topic or self._queues.topic(self.queue), outcome)
        return None

    def _outcome(self, last: Status, name: str | None) -> Status:
        """Takes the answer of a wait, which may be about a later job, and even a call of another function."""
        client, topic = self._queues.client, self._queues.topic(self.queue)
        if same_job(topic, self.published, last):
            return last
        try:
            own = client.status(*self._job())
        except MillraceError as error:
            if error.code != "UNKNOWN_JOB":
                raise
            # Retention has removed the call during the wait.
            if replaces_calls(client, topic) and not is_call_of(client, topic, last, name):
                raise TaskFailed(
                    "the task was replaced by a job that is not known to call the same function"
                ) from error
            return last
        return last if is_outcome_of(client, topic, own, last, name) else own

    def cancel(self) -> Status:
        """Cancels the call, or the rest of its flow, unless it has ended, and returns its status."""
        return self._queues.client.cancel(*self._job())

    @overload
    def result[T](
        self: TaskHandle[Coroutine[Any, Any, Eventually[T]]],
        timeout: Duration | None = None,
        *,
        on_progress: OnProgress | None = None,
    ) -> T: ...

    @overload
    def result[T](
        self: TaskHandle[Eventually[T]], timeout: Duration | None = None, *, on_progress: OnProgress | None = None
    ) -> T: ...

    def result(self, timeout: Duration | None = None, *, on_progress: OnProgress | None = None) -> object:
        """Waits for the result of the call, or of its flow. Raises TaskFailed, ResultUnavailable or TimeoutError."""
        timeout = self._wait_for_relay(timeout)
        name = self._name_before_wait(timeout)
        last = self._queues.client.wait(*self._job(), timeout=timeout, on_progress=on_progress)
        return self._result_of(last, name)

    async def astatus(self) -> Status:
        return await asyncio.to_thread(self.status)

    async def acancel(self) -> Status:
        return await asyncio.to_thread(self.cancel)

    @overload
    async def aresult[T](
        self: TaskHandle[Coroutine[Any, Any, Eventually[T]]],
        timeout: Duration | None = None,
        *,
        on_progress: OnProgress | None = None,
    ) -> T: ...

    @overload
    async def aresult[T](
        self: TaskHandle[Eventually[T]], timeout: Duration | None = None, *, on_progress: OnProgress | None = None
    ) -> T: ...

    async def aresult(self, timeout: Duration | None = None, *, on_progress: OnProgress | None = None) -> object:
        timeout = await self._await_relay(timeout)
        name = self._name or await asyncio.to_thread(self._name_before_wait, timeout)
        client = AsyncClient._sharing(self._queues.client)
        last = await client.wait(*self._job(), timeout=timeout, on_progress=on_progress)
        return await asyncio.to_thread(self._result_of, last, name)


class _OutboxHandle[R](TaskHandle[R]):
    """A call that went into an outbox. It has no position until the relay has published it."""

    _early_id: EarlyID
    _position: Published | None = None
    _searched_at = -math.inf

    def __init__(self, queues: Queues, early_id: EarlyID, name: str | None, functions: Mapping[str, TaskTypes]) -> None:
        state = vars(self)  # it is frozen
        state.update(_queues=queues, queue=early_id.queue, _name=name, _functions=functions, _early_id=early_id)

    def __repr__(self) -> str:
        return f"TaskHandle(id={self.id!r})"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _OutboxHandle) and (self._queues, self.id) == (other._queues, other.id)

    def __hash__(self) -> int:
        return hash(self.id)

    @property
    def id(self) -> str:
        return str(self._early_id)

    @property
    def published(self) -> Published:
        if position := self._locate():
            return position
        raise MillraceError("UNKNOWN_JOB", "the call is still in the outbox, was rolled back, or has been removed", 404)

    def _locate(self) -> Published | None:
        if self._position is None:
            client, topic = self._queues.client, self._queues.topic(self.queue)
            began = time.monotonic()
            # The topic still remembers the ID of whatever was published since a recent attempt.
            if began - self._searched_at < MIN_ID_WINDOW / 2:
                self._position = self._early_id.locate_recent(client, topic)
            else:
                self._position = self._early_id.locate(client, topic, may_be_late=True)
            self._searched_at = began
        return self._position

    def _is_located(self, limit: float | None) -> bool:
        """Like `Client.wait`, it outlasts an outage."""
        try:
            with time_limit(math.inf if limit is None else limit):
                return self._locate() is not None
        except MillraceError as error:
            if not error.retriable:
                raise
            return False

    def _wait_for_relay(self, timeout: Duration | None) -> Duration | None:
        polling = Polling(timeout)
        while not self._is_located(polling.time_left()):
            time.sleep(polling.pause())
        return polling.time_left()

    async def _await_relay(self, timeout: Duration | None) -> Duration | None:
        polling = Polling(timeout)
        while not await asyncio.to_thread(self._is_located, polling.time_left()):
            await asyncio.sleep(polling.pause())
        return polling.time_left()
