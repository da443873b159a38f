"""Django's Task with the options of millrace, and a decorator that declares one with its types."""

from __future__ import annotations  # Django's classes are generic only in its type stubs

import collections
import functools
import time
from collections.abc import Callable, Coroutine, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from types import GenericAlias
from typing import (
    TYPE_CHECKING,
    Any,
    Concatenate,
    Literal,
    Protocol,
    TypedDict,
    Unpack,
    cast,
    overload,
    runtime_checkable,
)

from asgiref.sync import sync_to_async
from django import tasks
from django.tasks import DEFAULT_TASK_BACKEND_ALIAS, DEFAULT_TASK_QUEUE_NAME, TaskContext, TaskResult
from django.utils.json import normalize_json

from .._durations import Duration
from .._errors import Dead
from .._flows import Eventually, Step
from .._queues import PublishOptions, TaskCall, checked_aliases, result_of_part
from .._schedules import Schedule, Schedules
from .._task_types import signature_of
from .._types import ID, Fields, Job, Key, Priority, Status

if TYPE_CHECKING:
    _DjangoTask = tasks.Task
else:

    class _DjangoTask(tasks.Task):
        __class_getitem__ = classmethod(GenericAlias)


schedules = collections.defaultdict[str, Schedules](Schedules)  # by the alias of the backend


class _Calls[**P, R](Protocol):
    """A task that is covariant in its result, which Django's is not. Only then can a type checker unwrap that."""

    def call(self, *args: P.args, **kwargs: P.kwargs) -> R: ...


@runtime_checkable
class _Backend(Protocol):
    """What a task needs of millrace's backend, beyond the methods of Django's."""

    def get_progress(self, result_id: str) -> str | None: ...

    def cancel(self, result_id: str) -> TaskResult[..., Any]: ...

    def wait_result(self, result_id: str, timeout: Duration | None = None) -> TaskResult[..., Any]: ...

    async def await_result(self, result_id: str, timeout: Duration | None = None) -> TaskResult[..., Any]: ...

    def _step(self, queue: str, call: TaskCall, options: PublishOptions) -> Step[Any]: ...

    def _tasks(self) -> Mapping[str, tasks.Task[..., Any]]: ...


class Options(TypedDict, total=False):
    """What `using` can set besides Django's own options. None removes an option."""

    key: Key | None
    id: ID | None
    job_timeout: Duration | None
    max_attempts: int | None
    ttl: Duration | None
    headers: Mapping[str, str | bytes] | None
    on_commit: bool | str | None


class Declared(Options, total=False):
    """What the decorator can set."""

    priority: int
    queue_name: str
    backend: str
    aliases: Sequence[str]


@dataclass(frozen=True, kw_only=True)
class Task[**P, R](_DjangoTask[P, R]):
    """Backends of other kinds, such as Django's immediate one, run it without these options."""

    key: Key | None = None
    id: ID | None = None  # a repeat within the topic's id_window is not stored again
    job_timeout: Duration | None = None
    max_attempts: int | None = None
    ttl: Duration | None = None
    headers: Mapping[str, str | bytes] | None = field(default=None, hash=False)
    on_commit: bool | str | None = None  # or the alias of a database; None = the backend's OUTBOX or ON_COMMIT
    aliases: Sequence[str] = ()  # other dotted paths under which calls find it, such as former ones

    def __post_init__(self) -> None:
        object.__setattr__(self, "aliases", checked_aliases(self.aliases))
        super().__post_init__()

    def using(
        self,
        *,
        priority: int | None = None,
        queue_name: str | None = None,
        run_after: datetime | None = None,
        backend: str | None = None,
        **options: Unpack[Options],
    ) -> Task[P, R]:
        """Returns this task with other options."""
        if unknown := options.keys() - Options.__annotations__.keys():
            raise TypeError(f"unknown option: {', '.join(sorted(unknown))}")
        given = {"priority": priority, "queue_name": queue_name, "run_after": run_after, "backend": backend}
        changes: dict[str, Any] = {name: value for name, value in given.items() if value is not None}
        return replace(self, **changes, **options)

    def schedule(self, schedule: Schedule, /, *args: P.args, **kwargs: P.kwargs) -> None:
        """Declares a recurring call. The workers of its queue create, update and delete the broker's schedule."""
        if self.run_after:
            raise ValueError("a schedule cannot have the option run_after")
        call = self._checked_call(args, kwargs)
        schedules[self.backend].declare(self.queue_name, schedule, call, options_of(self))

    @overload
    def bind[T](
        self: _Calls[P, Coroutine[Any, Any, Eventually[T]]], /, *args: P.args, **kwargs: P.kwargs
    ) -> Step[T]: ...

    @overload
    def bind(self, /, *args: P.args, **kwargs: P.kwargs) -> Step[R]: ...

    def bind(self, /, *args: P.args, **kwargs: P.kwargs) -> Step[Any]:
        """Returns a call for `Then` or `Batch`, and stores nothing."""
        call = self._checked_call(args, kwargs)
        backend = self.get_backend()
        if not isinstance(backend, _Backend):  # a test may still call the task, and look at what it returns
            return call.step(None, options_of(self), functools.partial(_refuse_step, self.backend))
        return backend._step(self.queue_name, call, options_of(self))

    @overload
    def result_of[T](self: _Calls[P, Coroutine[Any, Any, Eventually[T]]], part: Status) -> T: ...

    @overload
    def result_of(self, part: Status) -> R: ...

    def result_of(self, part: Status) -> object:
        """Returns the result of a part that called this task. Raises TaskFailed or ResultUnavailable.

        Raises TypeError if the part called another task, and has not continued.
        """
        backend = self.get_backend()
        known = backend._tasks() if isinstance(backend, _Backend) else {}
        called = known.get(part.type or "", self)
        return result_of_part(part, self.module_path, is_other_task=called.module_path != self.module_path)

    def get_progress(self, result_id: str) -> str | None:
        """Returns what the running job of a call has last reported, or how many parts of its batch have ended."""
        backend = self._millrace_backend()
        self.get_result(result_id)
        return backend.get_progress(result_id)

    async def aget_progress(self, result_id: str) -> str | None:
        return await sync_to_async(self.get_progress)(result_id)

    def cancel(self, result_id: str) -> TaskResult[P, R]:
        """Cancels a call of this task unless it has finished, and returns its result. Raises as `get_result` does."""
        backend = self._millrace_backend()
        self.get_result(result_id)  # refuses the ID of another task
        return cast("TaskResult[P, R]", backend.cancel(result_id))

    async def acancel(self, result_id: str) -> TaskResult[P, R]:
        return await sync_to_async(self.cancel)(result_id)

    def wait_result(self, result_id: str, timeout: Duration | None = None) -> TaskResult[P, R]:
        """Returns the result once the call has finished, successfully or not, or raises TimeoutError."""
        backend = self._millrace_backend()
        self.get_result(result_id)
        return cast("TaskResult[P, R]", backend.wait_result(result_id, timeout))

    async def await_result(self, result_id: str, timeout: Duration | None = None) -> TaskResult[P, R]:
        backend = self._millrace_backend()
        await self.aget_result(result_id)
        return cast("TaskResult[P, R]", await backend.await_result(result_id, timeout))

    def _checked_call(self, args: Sequence[object], kwargs: Mapping[str, object]) -> TaskCall:
        context = [None] if self.takes_context else []
        signature_of(self.func).bind(*context, *args, **kwargs)
        return call_of(self, args, kwargs, {})

    def _millrace_backend(self) -> _Backend:
        backend = self.get_backend()
        if not isinstance(backend, _Backend):
            raise NotImplementedError(
                f"the backend {self.backend!r} cannot cancel or wait for a task, and has no progress"
            )
        return backend


def _refuse_step(alias: str, parent: Job) -> None:
    raise Dead(f"a step's task has the backend {alias!r}, which is not millrace's")


@overload
def task[**P, R](function: Callable[P, Eventually[R]], /) -> Task[P, R]: ...


@overload
def task[**P, R](
    *, takes_context: Literal[True], **options: Unpack[Declared]
) -> Callable[[Callable[Concatenate[TaskContext[Any, Any], P], Eventually[R]]], Task[P, R]]: ...


@overload
def task[**P, R](
    *, takes_context: Literal[False] = False, **options: Unpack[Declared]
) -> Callable[[Callable[P, Eventually[R]]], Task[P, R]]: ...


def task(
    function: Callable[..., object] | None = None, /, *, takes_context: bool = False, **options: Unpack[Declared]
) -> object:
    """Django's @task, but it returns a millrace Task with any backend, and type checkers know its options."""
    if unknown := options.keys() - Declared.__annotations__.keys():
        raise TypeError(f"unknown option: {', '.join(sorted(unknown))}")
    # In Django 6.0, these fields have no defaults.
    fields: dict[str, Any] = {
        "priority": 0,
        "queue_name": DEFAULT_TASK_QUEUE_NAME,
        "backend": DEFAULT_TASK_BACKEND_ALIAS,
        "run_after": None,
        **options,
    }

    def declare(function: Callable[..., object]) -> Task[..., object]:
        return Task(func=function, takes_context=takes_context, **fields)

    return declare if function is None else declare(function)


def call_of(task: tasks.Task[..., Any], args: Sequence[object], kwargs: Mapping[str, object], more: Fields) -> TaskCall:
    named = {name: normalize_json(value) for name, value in kwargs.items()}
    return TaskCall(task.module_path, [normalize_json(v) for v in args], named, {"priority": task.priority, **more})


def options_of(task: tasks.Task[..., Any]) -> PublishOptions:
    """Returns the options with which a call is published now."""
    options = PublishOptions(priority=_lane(task.priority))
    if task.run_after and (delay := task.run_after.timestamp() - time.time()) > 0:
        options["delay"] = delay
    if not isinstance(task, Task):  # it was declared for a backend of another kind
        return options
    if task.key is not None:
        options["key"] = task.key
    if task.id is not None and task.id != "":
        options["id"] = task.id
    if task.job_timeout is not None:
        options["job_timeout"] = task.job_timeout
    if task.max_attempts is not None:
        options["max_attempts"] = task.max_attempts
    if task.ttl is not None:
        options["ttl"] = task.ttl
    if task.headers:
        options["headers"] = task.headers
    return options


def _lane(priority: int) -> Priority:
    if priority > 0:
        return "critical" if priority >= 50 else "high"
    if priority < 0:
        return "background" if priority <= -50 else "low"
    return "normal"
