"""Annotations and values of tasks that refer to themselves, resolve late, or are at the edge of their type."""

import enum
import functools
import sys
from dataclasses import dataclass, fields
from datetime import date, timedelta
from decimal import Decimal
from typing import TYPE_CHECKING, Annotated, Any, Literal, TypedDict, get_origin
from unittest import mock
from uuid import UUID

import pytest

from millrace import _annotated
from millrace._queues import TaskCall
from millrace._task_types import TaskTypes

if TYPE_CHECKING:
    from fractions import Fraction

ID = UUID(int=7)
DAY = date(2027, 1, 5)


class Comment(TypedDict):
    replies: list[Comment]  # first, so that the search for a type that JSON lacks meets the cycle
    day: date


class Answer(enum.Enum):
    YES = True
    UNKNOWN = None


@dataclass
class Box[T]:
    item: "T"  # noqa: UP037
    date: "date | None" = None  # noqa: UP037
    share: Fraction | None = None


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


def test_a_lazy_annotation_that_raises_does_not_affect_the_others() -> None:
    @dataclass
    class Report:
        day: date
        days: filter[date] | None = None  # the class is generic only for type checkers

    def function(report: Report, days: filter[date] | None = None) -> None: ...

    assert delivered(TaskTypes("f", function), Report(DAY)) == Report(DAY)


def test_a_string_may_name_a_type_parameter() -> None:
    def function[T](value: "tuple[Box[UUID], T]") -> None: ...  # noqa: UP037

    assert delivered(TaskTypes("f", function), (Box(ID, DAY), 1)) == (Box(ID, DAY), 1)


@dataclass
class Leaf:
    id: UUID


@dataclass
class And:
    parts: list[Query]
    kind: Literal["and"] = "and"


@dataclass
class Or:
    parts: list[Query]
    kind: Literal["or"] = "or"


@dataclass
class AtLeast:
    parts: list[Query]
    count: int


type Query = And | Or | AtLeast | Leaf


@pytest.mark.parametrize("node", [Or, functools.partial(AtLeast, count=1)])
def test_a_tree_in_a_union_is_loaded_once(node: Any) -> None:
    def function(query: Query) -> None: ...

    query: Query = Leaf(ID)
    for _ in range(8):
        query = node([query])
    types = TaskTypes("f", function)
    call = types.call([query], {})
    with mock.patch.object(_annotated, "UUID", wraps=UUID) as parse:
        assert types.arguments(call) == ([query], {})
    assert parse.call_count == 1


def test_annotations_are_not_interpreted_for_each_value() -> None:
    def function(leaves: list[Leaf | None]) -> None: ...

    def interpretations(count: int) -> int:
        with (
            mock.patch.object(_annotated, "get_origin", wraps=get_origin) as origins,
            mock.patch("dataclasses.fields", wraps=fields) as field_lists,
        ):
            delivered(types, [Leaf(ID)] * count)
        return origins.call_count + field_lists.call_count

    types = TaskTypes("f", function)
    interpretations(1)
    assert interpretations(100) == interpretations(1)


def test_equal_unions_keep_their_own_order() -> None:
    def function(numbers: list[Decimal | UUID], ids: list[UUID | Decimal]) -> None: ...

    digits = "0" * 31 + "7"
    arrived, _ = TaskTypes("f", function).arguments(TaskCall("f", [[digits], [digits]], {}, {}))
    assert arrived == [[Decimal(7)], [ID]]


def test_an_annotation_need_not_be_hashable() -> None:
    type Marked = list[Annotated[UUID, []]]

    def function(ids: Marked) -> None: ...

    assert delivered(TaskTypes("f", function), [ID]) == [ID]


def test_an_alias_may_be_used_before_its_names_are_defined(monkeypatch: pytest.MonkeyPatch) -> None:
    type Items = list[Later]  # type: ignore[name-defined]  # noqa: F821

    @dataclass
    class Order:
        items: Items
        extras: str | Items | None

    def direct(items: Items) -> None: ...

    def nested(orders: list[Order]) -> None: ...

    direct_types, nested_types = TaskTypes("f", direct), TaskTypes("g", nested)
    assert delivered(direct_types, []) == []
    assert delivered(nested_types, [Order([], [])]) == [Order([], [])]
    monkeypatch.setitem(globals(), "Later", UUID)
    assert delivered(nested_types, [Order([ID], [ID])]) == [Order([ID], [ID])]
    assert delivered(direct_types, [ID]) == [ID]


@dataclass
class Node:
    next: Node | None


def test_a_level_of_a_chain_takes_at_most_four_frames() -> None:
    data: object = None
    for _ in range(sys.getrecursionlimit() // 4 - 25):
        data = {"next": data}
    assert isinstance(_annotated.load(data, Node), Node)
