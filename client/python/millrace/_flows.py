"""What a handler returns to continue its job with others, or to end it with events."""

from collections import deque
from collections.abc import Callable, Iterable, ValuesView
from dataclasses import dataclass, field, fields, is_dataclass, replace
from types import MethodType
from typing import Any

from ._errors import Dead
from ._types import Job, Outgoing


@dataclass(slots=True, kw_only=True)
class Step[R = Any](Outgoing):
    """A job of a flow. It has the options of `publish` except `id`, and by default the topic and queue of its parent.

    `task.bind` returns one whose type has the result of the task.
    """

    topic: str | None = None
    queue: str | None = None
    # A task sets it to create its queue. The worker calls it with the parent, before it sends the step.
    _prepare: Callable[[Job], None] | None = field(default=None, repr=False, compare=False)


class Flow[R = Any]:
    """Jobs that are stored exactly once, with the ack of the job that returns them. R is the final result."""

    def __init__(self, steps: Iterable[Step[object]]) -> None:
        self.steps = list(steps)  # the job's handle follows the last one
        for step in self.steps:
            if not isinstance(step, Step):
                raise TypeError(f"a flow takes a Step or task.bind(...), not a {type(step).__name__}")


class Then[R = Any](Flow[R]):
    """Continues the job with `step`, which its handle follows. The steps in `also` start too, but are not awaited."""

    def __init__(self, step: Step[R], *, also: Iterable[Step[object]] = ()) -> None:
        super().__init__([*also, step])


class Batch[R = Any](Flow[R]):
    """Runs the parts, and then the callback, which finds their statuses in `job.parts`.

    If a part is dead or has expired, the callback becomes a dead letter, unless `allow_failed_parts` is set.
    """

    def __init__(self, parts: Iterable[Step[object]], callback: Step[R], *, allow_failed_parts: bool = False) -> None:
        super().__init__([*parts, callback])
        if allow_failed_parts:
            self.steps[-1] = replace(callback, headers={**(callback.headers or {}), "x-allow-failed-parts": "yes"})


@dataclass(slots=True, kw_only=True)
class Event(Outgoing):
    """A message for `Emit`. It has the options of `publish` except `id`, and by default the topic of the job."""

    topic: str | None = None


class Emit(Flow[None]):
    """Ends the job, and publishes events exactly once with its ack. They reach every queue whose filter wants them."""

    def __init__(self, *events: Event) -> None:
        for event in events:
            if not isinstance(event, Event):
                raise TypeError(f"Emit takes an Event, not a {type(event).__name__}")
        super().__init__(Step(**{option.name: getattr(e, option.name) for option in fields(Event)}) for e in events)


type Eventually[T] = T | Flow[Eventually[T]]
"""What a function returns if its final result is a T, directly or at the end of a flow."""

_SCALARS = {str, bytes, int, float, bool, type(None)}


def refuse_steps_in(result: object) -> None:
    """Raises Dead if a result is or contains a step or a flow. An ack would lose it, and no retry cures that."""
    pending = [result]
    seen: set[int] = set()
    while pending:
        value = pending.pop()
        # Unlike isinstance, this does not evaluate a lazy object, such as Django's.
        if issubclass(type(value), (Event, Emit)):
            raise Dead("an event in a result is not published; return only Emit(*events)") from None
        if issubclass(type(value), (Step, Flow)) or _maps_to_steps(value):
            raise Dead(
                "a step or flow in a result does not run; wrap it in Then or Batch, and return only that: "
                "Then(step, also=others) or Batch(parts, callback)"
            ) from None
        if id(value) not in seen:
            seen.add(id(value))
            pending += [member for member in _members(value) if type(member) not in _SCALARS]


def _maps_to_steps(value: object) -> bool:
    """Recognizes map(task.bind, rows) and map(Step, rows). Reading a map would run the application's code."""
    if type(value) is not map:
        return False
    function: object = value.__reduce__()[1][0]
    if isinstance(function, MethodType):
        return function.__name__ == "bind" and str(function.__module__).startswith("millrace.")
    return function is Step


def _members(value: Any) -> Iterable[object]:
    """Other iterables are left alone, because reading one may run a query or never end."""
    kind = type(value)
    if issubclass(kind, (dict, frozendict)):
        return [*value, *value.values()]
    if issubclass(kind, (list, tuple, set, frozenset, deque, ValuesView)):
        return list(value)
    if is_dataclass(kind):
        return [getattr(value, member.name, None) for member in fields(kind)]
    return ()
