"""What a handler returns to continue its job with others."""

from collections import deque
from collections.abc import Callable, Iterable, ValuesView
from dataclasses import dataclass, field, fields, is_dataclass
from typing import TYPE_CHECKING, Any, Generic, TypeAlias, TypeVar

from ._errors import Dead
from ._types import Job, Outgoing

T = TypeVar("T")

if TYPE_CHECKING:
    import typing_extensions  # Python has defaults of type variables only from 3.13

    R = typing_extensions.TypeVar("R", covariant=True, default=Any)
else:
    R = TypeVar("R", covariant=True)


@dataclass(slots=True, kw_only=True)
class Step(Outgoing, Generic[R]):
    """A job of a flow. It has the options of `publish` except `id`, and by default the topic and queue of its parent.

    `task.bind` returns one whose type has the result of the task.
    """

    topic: str | None = None
    queue: str | None = None
    # A task sets it to create its queue. The worker calls it with the parent, before it sends the step.
    _prepare: Callable[[Job], None] | None = field(default=None, repr=False, compare=False)


class Flow(Generic[R]):
    """Jobs that are stored exactly once, with the ack of the job that returns them. R is the final result."""

    def __init__(self, steps: Iterable[Step[object]]) -> None:
        self.steps = list(steps)  # the job's handle follows the last one
        for step in self.steps:
            if not isinstance(step, Step):
                raise TypeError(f"a flow takes a Step or task.bind(...), not a {type(step).__name__}")


class Then(Flow[R]):
    """Continues the job with `step`, which its handle follows. The steps in `also` start too, but are not awaited."""

    def __init__(self, step: Step[R], *, also: Iterable[Step[object]] = ()) -> None:
        super().__init__([*also, step])


class Batch(Flow[R]):
    """Runs the parts, and when all have ended in any way, the callback. That finds their statuses in `job.parts`."""

    def __init__(self, parts: Iterable[Step[object]], callback: Step[R]) -> None:
        super().__init__([*parts, callback])


Eventually: TypeAlias = "T | Flow[Eventually[T]]"
"""What a function returns if its final result is a T, directly or at the end of a flow."""


def refuse_steps_in(result: object) -> None:
    """Raises Dead if a result is or contains a step or a flow. An ack would lose it, and no retry cures that."""
    pending = [result]
    seen: set[int] = set()
    while pending:
        value = pending.pop()
        if isinstance(value, Step | Flow):
            raise Dead(
                "a step or flow in a result does not run; wrap it in Then or Batch, and return only that: "
                "Then(step, also=others) or Batch(parts, callback)"
            ) from None
        if id(value) not in seen:
            seen.add(id(value))
            pending += _members(value)


def _members(value: object) -> Iterable[object]:
    """Other iterables are left alone, because reading one may run a query or never end."""
    if isinstance(value, dict):
        return [*value, *value.values()]
    if isinstance(value, list | tuple | set | frozenset | deque | ValuesView):
        return value
    if is_dataclass(value):
        return [getattr(value, member.name, None) for member in fields(value)]
    return ()
