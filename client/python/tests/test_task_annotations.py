"""Annotations and values of tasks that refer to themselves, resolve late, or are at the edge of their type."""

import enum
import functools
from datetime import date, timedelta
from typing import TypedDict
from uuid import UUID

import pytest

from millrace._queues import TaskCall
from millrace._task_types import TaskTypes

ID = UUID(int=7)
DAY = date(2027, 1, 5)


class Comment(TypedDict):
    replies: list[Comment]  # first, so that the search for a type that JSON lacks meets the cycle
    day: date


class Answer(enum.Enum):
    YES = True
    UNKNOWN = None


def delivered(types: TaskTypes, value: object) -> object:
    (arrived,), _ = types.arguments(TaskCall.decode(types.call([value], {}).encode().encode()))
    return arrived


def test_an_annotation_may_refer_to_itself() -> None:
    def function(comment: Comment) -> None: ...

    thread = Comment(replies=[Comment(replies=[], day=DAY)], day=DAY)
    assert delivered(TaskTypes("f", function), thread) == thread


def test_a_member_whose_value_is_none_keeps_its_type() -> None:
    def function(answer: Answer) -> None: ...

    assert delivered(TaskTypes("f", function), Answer.UNKNOWN) is Answer.UNKNOWN


def test_a_name_that_is_defined_after_the_first_call_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    def function(id: object) -> None: ...

    function.__annotations__["id"] = "DefinedLater"
    types = TaskTypes("f", function)
    assert delivered(types, "text") == "text"
    monkeypatch.setitem(globals(), "DefinedLater", UUID)
    assert delivered(types, ID) == ID


def test_a_partial_function_has_the_names_of_its_module() -> None:
    def function(prefix: str, id: UUID) -> None: ...

    assert delivered(TaskTypes("f", functools.partial(function, "order")), ID) == ID


def test_a_value_that_contains_itself_is_refused() -> None:
    def function(items: list[object]) -> None: ...

    items: list[object] = []
    items.append(items)
    with pytest.raises(ValueError, match="argument 1 of f contains itself"):
        TaskTypes("f", function).call([items], {})


def test_a_number_beyond_the_range_of_its_type_names_the_argument() -> None:
    def function(delay: timedelta) -> None: ...

    with pytest.raises(TypeError, match="argument 1 of f does not fit its annotation"):
        TaskTypes("f", function).arguments(TaskCall("f", [1e30], {}, {}))
