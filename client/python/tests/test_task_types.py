"""The types of tasks' arguments and results. Its annotations are strings, as in many applications."""

from __future__ import annotations

import asyncio
import enum
import functools
import json
import subprocess
import sys
import threading
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time, timedelta, timezone, tzinfo
from decimal import Decimal
from typing import TYPE_CHECKING, Annotated, Any, Generic, Literal, NamedTuple, NewType, TypedDict, TypeVar, assert_type
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import pydantic
import pytest

import millrace
from millrace import Batch, Client, ResultUnavailable, Schedule, TaskFailed, Tasks, Then
from millrace._queues import TaskCall
from millrace._task_types import TaskTypes
from millrace.testing import working

if TYPE_CHECKING:
    from fractions import Fraction

T = TypeVar("T")
type Tree[Leaf] = Leaf | list[Tree[Leaf]]
type ByKey[V, K] = dict[K, V]
UserID = NewType("UserID", UUID)
ID = UUID(int=7)
NOON = datetime(2027, 1, 5, 12, tzinfo=UTC)
BERLIN = ZoneInfo("Europe/Berlin")
app = Tasks(queues={"default": {"max_attempts": 1}})


class Level(enum.StrEnum):
    HIGH = "high"


class Size(enum.IntEnum):
    LARGE = 3


class Access(enum.Flag):
    READ = 1
    WRITE = 2


@dataclass(frozen=True)
class Line:
    price: Decimal
    size: Size = Size.LARGE


@dataclass
class Order:
    id: UUID
    lines: list[Line]
    parent: Order | None = None
    token: UUID = field(init=False, default_factory=uuid4)


@dataclass
class RushOrder(Order):
    pass


@dataclass
class Page(Generic[T]):  # noqa: UP046 (applications still have this form)
    items: list[T]


@dataclass
class Card:
    kind: Literal["card"]


@dataclass
class Cash:
    kind: Literal["cash"]


@dataclass
class PartlyImported:
    day: date
    share: Fraction | None = None


class Point(NamedTuple):
    x: int
    day: date


class Booking(TypedDict):
    day: date


class Customer(pydantic.BaseModel):
    model_config = pydantic.ConfigDict(strict=True)
    id: UUID
    since: datetime = pydantic.Field(alias="Since")


class Login(pydantic.BaseModel):
    password: pydantic.SecretStr


class Change(pydantic.BaseModel):
    name: str | None = None
    email: str | None = None
    token: UUID = pydantic.Field(default_factory=uuid4)
    others: dict[str, list[Change]] | None = None


ORDER = Order(ID, [Line(Decimal("1.10"))], Order(ID, []))
CUSTOMER = Customer(id=ID, Since=NOON)


def types_of(annotation: object, strict: bool = True) -> TaskTypes:
    def function(value: object) -> object:
        return value

    function.__annotations__ = {"value": annotation, "return": annotation}
    return TaskTypes("f", function, strict)


def delivered(types: TaskTypes, *args: object, **kwargs: object) -> tuple[list[object], dict[str, object]]:
    return types.arguments(TaskCall.decode(types.call(args, kwargs).encode().encode()))


@pytest.mark.parametrize(
    ("annotation", "value", "data"),
    [
        (UUID, ID, str(ID)),
        (UserID, ID, str(ID)),
        (Annotated[Decimal, "EUR"], Decimal("1.10"), "1.10"),
        (date | datetime, NOON, "2027-01-05T12:00:00+00:00"),
        (datetime | date, NOON.date(), "2027-01-05"),
        (time, time(9, 30), "09:30:00"),
        (timedelta, timedelta(days=1, microseconds=1), 86400.000001),
        (Level, Level.HIGH, "high"),
        (Literal[Level.HIGH], Level.HIGH, "high"),
        (Access, Access.READ | Access.WRITE, 3),
        (str | UUID, ID, str(ID)),
        (str | UUID, "no UUID", "no UUID"),
        (Decimal | int, 5, 5),
        (date, None, None),
        (Point, Point(1, NOON.date()), [1, "2027-01-05"]),
        (Booking, {"day": NOON.date()}, {"day": "2027-01-05"}),
        (set[str], set("cba"), ["a", "b", "c"]),
        (tuple[Level, ...], (Level.HIGH,), ["high"]),
        (tuple[int, Level], (1, Level.HIGH), [1, "high"]),
        (dict[int, Level], {1: Level.HIGH}, {"1": "high"}),
        (Mapping[Size, UUID], {Size.LARGE: ID}, {"3": str(ID)}),
        (dict[UUID, int], {ID: 1}, {str(ID): 1}),
        (frozendict[UUID, Level], frozendict({ID: Level.HIGH}), {str(ID): "high"}),
        (frozendict[str, int], frozendict(a=1), {"a": 1}),
        (Tree[UUID], [ID, [ID]], [str(ID), [str(ID)]]),
        (ByKey[UUID, int], {1: ID}, {"1": str(ID)}),
        (Card | Cash, Cash("cash"), {"kind": "cash"}),
        (Page[Line], Page([Line(Decimal(2))]), {"items": [{"price": "2", "size": 3}]}),
        (PartlyImported, PartlyImported(NOON.date()), {"day": "2027-01-05", "share": None}),
        (Sequence["Customer"], [CUSTOMER], [{"id": str(ID), "Since": "2027-01-05T12:00:00Z"}]),
    ],
)
@pytest.mark.parametrize("strict", [False, True])
def test_a_value_keeps_its_type(
    annotation: object, value: object, data: object, strict: bool, caplog: pytest.LogCaptureFixture
) -> None:
    types = types_of(annotation, strict)
    assert json.loads(types.call([value], {}).encode()) == {"task": "f", "args": [data], "kwargs": {}}
    assert types.dump_result(value) == data
    for arrived in delivered(types, value)[0][0], delivered(types, value=value)[1]["value"], types.load_result(data):
        assert (type(arrived), arrived) == (type(value), value)
    assert not caplog.records


def test_a_time_in_a_repeated_hour_keeps_its_instant() -> None:
    second = datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=BERLIN)
    assert delivered(types_of(datetime, strict=False), second)[0] == [datetime(2026, 10, 25, 1, 30, tzinfo=UTC)]


@pytest.mark.parametrize("zone", [ZoneInfo("UTC"), ZoneInfo("Etc/GMT+5"), timezone(timedelta(hours=1))])
def test_a_zone_with_one_offset_is_accepted(zone: tzinfo) -> None:
    moment = NOON.astimezone(zone)
    customer = Customer(id=ID, Since=moment)
    assert delivered(types_of(datetime), moment)[0] == [moment]
    assert delivered(types_of(Customer), customer)[0] == [customer]


def test_a_model_may_restore_its_zone() -> None:
    class Meeting(pydantic.BaseModel):
        start: datetime

        @pydantic.field_validator("start")
        @classmethod
        def in_berlin(cls, start: datetime) -> datetime:
            return start.astimezone(BERLIN)

    assert delivered(types_of(Meeting), Meeting(start=NOON))[0] == [Meeting(start=NOON)]


@pytest.mark.parametrize(
    ("annotation", "value", "problem"),
    [
        (object, ID, "UUID would arrive as str; annotate"),
        ("Fraction | UUID", ID, "imported at run time"),
        (list[Any], [ORDER], "Order would arrive as dict"),
        (set[Any], {ID}, "UUID would arrive as str"),
        (Order, RushOrder(ID, []), "RushOrder would arrive as Order"),
        (Order, Order(str(ID), []), "str would arrive as UUID"),  # type: ignore[arg-type]
        (date, NOON, "datetime does not fit the annotation"),
        (dict[str | UUID, int], {ID: 1, str(ID): 2}, "another value"),
        (Login, Login(password=pydantic.SecretStr("hunter2")), "SecretStr would arrive with another value"),
        (str, Level.HIGH, "Level would arrive as str"),
        (object, (1, 2), "tuple would arrive as list"),
        (dict, {1: "a"}, "int would arrive as str"),
        (bytes, b"", "has no JSON form"),
        (datetime, NOON.astimezone(BERLIN), "without its time zone; convert"),
        (list[time], [time(9, tzinfo=BERLIN)], "without its time zone"),
        (Customer, Customer(id=ID, Since=NOON.astimezone(BERLIN)), "without its time zone"),
    ],
)
def test_a_value_that_would_change_is_refused(annotation: object, value: object, problem: str) -> None:
    with pytest.raises(TypeError, match=f"argument 1 of f.*{problem}") as refusal:
        types_of(annotation).call([value], {})
    assert "hunter2" not in str(refusal.value)
    with pytest.raises(TypeError, match=f"the result of f.*{problem}"):
        types_of(annotation).dump_result(value)


@pytest.mark.parametrize(
    ("annotation", "value"), [(UUID, str(ID)), (UUID | str, str(ID)), (Line, {"price": 1}), (date, "tomorrow")]
)
def test_json_arrives_as_it_was_given_whatever_the_annotation(annotation: object, value: object) -> None:
    assert delivered(types_of(annotation), value) == ([value], {})
    assert delivered(types_of(annotation), value=value) == ([], {"value": value})


@pytest.mark.parametrize(
    ("annotation", "value", "plain"),
    [
        (tuple[int, int], (1, 2), [1, 2]),
        (tuple, (1, 2), [1, 2]),
        (dict[int, str], {1: "a"}, {"1": "a"}),
        (list[dict[int, str]] | None, [{1: "a"}], [{"1": "a"}]),
    ],
)
def test_plain_tuples_and_keys_are_restored(annotation: object, value: object, plain: object) -> None:
    types = types_of(annotation)
    assert delivered(types, value)[0] == [value]
    assert types.load_result(types.dump_result(value)) == value
    assert delivered(types, plain)[0] == [plain]
    assert delivered(types_of(annotation, strict=False), value)[0] == [plain]


@pytest.mark.parametrize(
    ("annotation", "data"),
    [(tuple[int, int], [1, 2, 3]), (dict[int, int], {"all": 1}), (list[int], "1,2"), (Literal["a"], "b")],
)
def test_stored_json_that_contradicts_a_plain_annotation_still_runs(annotation: object, data: object) -> None:
    types = types_of(annotation)
    assert types.arguments(TaskCall("f", [data], {}, {})) == ([data], {})
    assert types.load_result(data) == data


def test_a_result_without_an_annotation_is_stored_as_json() -> None:
    assert TaskTypes("f", lambda: None).dump_result((1, {2: ID})) == [1, {"2": str(ID)}]


def test_an_attribute_that_is_no_field_arrives_or_is_refused() -> None:
    class Model(pydantic.BaseModel):
        _discount: int = pydantic.PrivateAttr(0)
        _lock: object = pydantic.PrivateAttr(default_factory=threading.Lock)

    @dataclass
    class Plain:
        def __post_init__(self) -> None:
            self._discount = 0

        @functools.cached_property
        def total(self) -> int:
            return 7

    plain = Plain()
    assert plain.total == 7
    values: list[Model | Plain] = [Model(), plain]
    for value in values:
        types = types_of(type(value))
        types.call([value], {})
        value._discount = 300
        with pytest.raises(TypeError, match=r"the attribute _discount of \w+ would not arrive; only fields are sent"):
            types.call([value], {})


def test_a_result_must_fit_its_annotation() -> None:
    with pytest.raises(TypeError, match="does not describe it"):
        types_of(date).dump_result("never")
    with pytest.raises(ResultUnavailable, match="does not fit its annotation"):
        types_of(date).load_result("never")


def test_without_strict_types_json_changes_what_it_can_encode() -> None:
    assert repr(delivered(types_of(str, strict=False), Level.HIGH)[0]) == "['high']"
    types = types_of(date, strict=False)
    assert types.dump_result("never") == types.load_result("never") == "never"


def test_a_model_keeps_which_optional_fields_are_set() -> None:
    change = Change(name=None, others={"ann": [Change(), Change(email="a@example.com")]})
    (arrived,), _ = delivered(types_of(Change), change)
    assert isinstance(arrived, Change) and arrived.others
    assert arrived == change
    assert arrived.model_fields_set == {"name", "token", "others"}
    assert [other.model_fields_set for other in arrived.others["ann"]] == [{"token"}, {"token", "email"}]
    wildcard = Change(others={"__all__": [Change()], "ann": [Change(name="Ann")]})
    assert delivered(types_of(Change), wildcard) == ([wildcard], {})
    changes = pydantic.RootModel[list[Change]]
    assert '"name"' not in types_of(changes).call([changes([Change()])], {}).encode()


def test_lazy_annotations_may_name_what_only_a_type_checker_imports() -> None:
    source = "type Shares = list[Fraction]\n@dataclass\nclass Lazy:\n day: date\n share: Fraction | None = None"
    names: dict[str, Any] = {"__name__": __name__, "dataclass": dataclass, "date": date}
    exec(compile(source, "lazy.py", "exec", dont_inherit=True), names)
    assert delivered(types_of(names["Shares"]), [1]) == ([[1]], {})
    lazy = names["Lazy"](NOON.date())
    assert delivered(types_of(names["Lazy"]), lazy) == ([lazy], {})


def test_variable_arguments() -> None:
    def function(level: Level, /, *days: date, size: Size, **ids: UUID) -> None: ...

    args, kwargs = [Level.HIGH, NOON.date(), NOON.date()], {"size": Size.LARGE, "level": ID}
    assert repr(delivered(TaskTypes("f", function), *args, **kwargs)) == repr((args, kwargs))


def test_decorators() -> None:
    def decorated(function: Callable[..., object]) -> TaskTypes:
        return TaskTypes("f", functools.wraps(function)(lambda *args, **kwargs: None))

    def plain(id: UUID) -> None: ...

    def with_session(session: Order, id: UUID) -> None: ...

    assert delivered(decorated(plain), ID) == ([ID], {})
    assert delivered(decorated(with_session), id=ID) == ([], {"id": ID})
    assert decorated(with_session).arguments(TaskCall("f", ["text"], {}, {})) == (["text"], {})


@app.task
def ship(order: Order, level: Level) -> Order:
    assert level.name == "HIGH"
    return order


@app.task
async def greet(customer: Customer) -> list[Customer]:
    return [customer]


@app.task
def price(line: Line) -> Decimal:
    return line.price * line.size


@app.task
def total() -> Decimal:
    return sum((price.result_of(part) for part in millrace.current_job().parts), Decimal())


@app.task
def bill(order: Order) -> Batch[Decimal]:
    return Batch([price.bind(line) for line in order.lines], total.bind())


@app.task
def checkout(order: Order) -> object:
    return Then(bill.bind(order))


@app.task
def undeclared() -> object:
    return ID


@app.task
def amount_due(customer: int, cents: int, credits: dict[int, int]) -> tuple[int, int]:
    return customer, cents - credits.get(customer, 0)


def test_through_the_broker(millrace_client: Client) -> None:
    async def greeted() -> list[Customer]:
        return await (await greet.aenqueue(CUSTOMER)).aresult(60)

    with working(app):
        handle = ship.enqueue(ORDER, level=Level.HIGH)
        assert assert_type(handle.result(60), Order) == app.handle(handle.id).result(60) == ORDER
        assert Tasks().handle(handle.id).result(60)["id"] == str(ID)  # a process without the function
        assert amount_due.enqueue(7, 1000, {7: 400}).result(60) == (7, 600)
        assert asyncio.run(greeted()) == [CUSTOMER]
        assert repr(bill.enqueue(ORDER).result(60)) == repr(checkout.enqueue(ORDER).result(60)) == "Decimal('3.30')"
        with pytest.raises(ResultUnavailable, match="UUID would arrive as str"):
            undeclared.enqueue().result(60)


def test_calls_from_other_languages(millrace_client: Client) -> None:
    def call(line: object) -> object:
        job = millrace_client.publish("tasks.default", {"task": price.name, "args": [line]})
        return app.handle(millrace.TaskHandle(app._queues, "default", job).id).result(60)

    with working(app):
        millrace_client.ensure_queue("tasks.default", "workers")
        assert call({"price": 0.1}) == Decimal("0.3")
        for line, problem in ({"price": "a"}, "not a decimal"), ({"price": 1, "vat": 2}, "vat"), ([], "expected dict"):
            with pytest.raises(TaskFailed, match=f"argument 1 of .*price does not fit its annotation.*{problem}"):
                call(line)


def test_a_schedule_takes_typed_arguments() -> None:
    scheduled = Tasks().task(price.__wrapped__)  # type: ignore[attr-defined]
    scheduled.schedule(Schedule("daily", every="24h"), Line(Decimal(1)))
    with pytest.raises(TypeError, match="Order does not fit"):
        scheduled.schedule(Schedule("hourly", every="1h"), ORDER)


def test_pydantic_is_not_imported() -> None:
    program = "import sys, millrace; millrace.Tasks().task(abs).bind(1); assert 'pydantic' not in sys.modules"
    subprocess.run([sys.executable, "-c", program], check=True)
