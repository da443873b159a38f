"""Pydantic's aliases in the arguments and results of tasks."""

import json
from dataclasses import dataclass
from typing import Any

import pydantic
import pytest
from pydantic import AliasChoices, AliasGenerator, AliasPath, BaseModel, ConfigDict, Field, RootModel
from pydantic.alias_generators import to_camel, to_pascal
from test_task_types import delivered, types_of

from millrace import Client, Tasks
from millrace.testing import working

app = Tasks(queues={"default": {"max_attempts": 1}})


class Reply(BaseModel):
    order_id: int = Field(serialization_alias="orderId")


class Webhook(BaseModel, frozen=True):
    order_id: int = Field(validation_alias="orderId")


class Defaults(BaseModel):
    read: int = Field(0, validation_alias="in")
    written: int = Field(0, serialization_alias="out")
    unset: int | None = Field(None, validation_alias="absent")


class Swapped(BaseModel):
    left: int = Field(validation_alias="right")
    right: int = Field(validation_alias="left")


class Paths(BaseModel, extra="forbid"):
    second: str = Field(validation_alias=AliasPath("names", 1))
    last: str = Field(validation_alias=AliasPath("names", -1))
    city: str = Field(validation_alias=AliasPath("homes", 0, "city"))


class Overlapping(BaseModel):
    state: str = Field(validation_alias=AliasPath("order", "state"))
    same_id: int = Field(validation_alias=AliasPath("order", "orderId"))
    order: Webhook


class Choices(BaseModel):
    first: int = Field(validation_alias=AliasChoices(AliasPath("a", "b"), "c"))
    own: int = Field(validation_alias=AliasChoices("other", "own"))


class Generated(BaseModel):
    model_config = ConfigDict(alias_generator=AliasGenerator(validation_alias=to_camel, serialization_alias=to_pascal))
    order_id: int


class AlsoByName(BaseModel, populate_by_name=True):
    order_id: int = Field(validation_alias="orderId")


class OnlyByName(BaseModel, validate_by_name=True, validate_by_alias=False):
    order_id: int = Field(alias="orderId")


class Constructed(Webhook, frozen=True):
    def __init__(self, **data: Any) -> None:
        super().__init__(orderId=data["orderId"])  # type: ignore[call-arg]


@pydantic.dataclasses.dataclass
class Parcel:
    order_id: int = Field(validation_alias="orderId", serialization_alias="order")


@dataclass
class Envelope:
    hook: Webhook


class Mail(BaseModel):
    envelope: Envelope


class Nested(BaseModel, extra="allow"):
    __pydantic_extra__: dict[str, Reply] = Field(init=False)
    replies: dict[int, list[Reply | None]] = Field(alias="Replies")
    hooks: frozenset[Webhook] = Field(serialization_alias="Hooks")
    root: RootModel[tuple[Webhook]]
    parcel: Parcel


HOOK = {"orderId": 7}
REPLY = {"order_id": 7}


@pytest.mark.parametrize(
    ("model", "data"),
    [
        (Reply, REPLY),
        (Webhook, HOOK),
        (Defaults, {"in": 1, "written": 2}),
        (Swapped, {"right": 1, "left": 2}),
        (Paths, {"names": [None, "b", "z"], "homes": [{"city": "Oslo"}]}),
        (Overlapping, {"order": {"orderId": 7, "state": "paid"}}),
        (Choices, {"a": {"b": 1}, "own": 2}),
        (Generated, HOOK),
        (AlsoByName, REPLY),
        (OnlyByName, REPLY),
        (Constructed, HOOK),
        (Mail, {"envelope": {"hook": HOOK}}),
        (Nested, {"Replies": {"1": [None, REPLY]}, "hooks": [HOOK], "root": [HOOK], "parcel": HOOK, "more": REPLY}),
    ],
)
def test_a_model_is_sent_as_it_is_read(model: type[BaseModel], data: object) -> None:
    value, types = model.model_validate(data), types_of(model)
    assert json.loads(types.call([value], {}).encode())["args"] == [data]
    assert delivered(types, value) == ([value], {})
    assert types.load_result(types.dump_result(value)) == value


def test_a_dataclass_is_sent_by_its_names() -> None:
    value, types = pydantic.TypeAdapter(Parcel).validate_python(HOOK), types_of(Parcel)
    assert types.dump_result(value) == REPLY
    assert delivered(types, value) == ([value], {})


def test_a_custom_serializer_keeps_its_shape() -> None:
    class Packed(BaseModel):
        hook: Webhook

        @pydantic.field_serializer("hook")
        def pack(self, hook: Webhook) -> list[int]:
            return [hook.order_id, 0]

        @pydantic.field_validator("hook", mode="before")
        @classmethod
        def unpack(cls, packed: list[int]) -> object:
            return {"orderId": packed[0]}

    assert types_of(Packed).dump_result(Packed.model_validate({"hook": [7]})) == {"hook": [7, 0]}


def test_the_advice_for_a_model_that_cannot_read_itself() -> None:
    class Partial(BaseModel):
        needed: int = Field(exclude=True)

    with pytest.raises(TypeError, match="must accept the JSON that is written for it"):
        types_of(Partial).dump_result(Partial(needed=1))


@app.task
def answer(hook: Webhook) -> Reply:
    return Reply(order_id=hook.order_id)


def test_through_the_broker(millrace_client: Client) -> None:
    with working(app):
        assert answer.enqueue(Webhook.model_validate(HOOK)).result(60) == Reply(order_id=7)
