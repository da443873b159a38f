"""Converts typed values to JSON data, and restores them by their annotations.

The data names no class, so a message can only become the types that the worker's own code has declared.
"""

import contextlib
import dataclasses
import functools
import json
import sys
import types
import typing
from annotationlib import Format, get_annotations
from collections import abc
from collections.abc import Callable, Iterable, Iterator, Mapping
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import Annotated, Any, Literal, TypeVar, Union, get_args, get_origin
from uuid import UUID

from ._aliases import as_arguments, as_input
from ._flows import Event, Flow, Step
from ._types import to_plain_json

type Hint = Any  # an evaluated annotation

_JSON_SCALARS = (str, int, float, bool, type(None))
_LISTS = (list, abc.Sequence, abc.MutableSequence, abc.Collection, abc.Iterable)
_SETS = {set: set, frozenset: frozenset, abc.Set: set, abc.MutableSet: set}
_DICTS = (dict, frozendict, abc.Mapping, abc.MutableMapping)


def _expect[T](data: object, kind: type[T]) -> T:
    if type(data) is not kind:
        raise TypeError(f"expected {kind.__name__}, not {type(data).__name__}")
    return data


def _parse_datetime(data: object) -> datetime:
    text = _expect(data, str)
    if len(text) <= len("2000-01-01"):  # fromisoformat would take it for midnight
        raise ValueError(f"{text!r} has no time of day")
    return datetime.fromisoformat(text)


def _parse_decimal(data: object) -> Decimal:
    try:
        return Decimal(str(data))  # other languages may send a number
    except ArithmeticError:
        raise ValueError(f"{data!r:.100} is not a decimal number") from None


_PARSERS: Mapping[type, Callable[[Any], object]] = {
    UUID: lambda data: UUID(_expect(data, str)),
    Decimal: _parse_decimal,
    datetime: _parse_datetime,
    date: lambda data: date.fromisoformat(_expect(data, str)),
    time: lambda data: time.fromisoformat(_expect(data, str)),
    timedelta: lambda data: timedelta(seconds=data),
}


def _kind_of(hint: Hint) -> Hint:
    """Returns list for both list and list[int]."""
    return get_origin(hint) or hint


def _is_class(hint: Hint, base: type) -> bool:
    return isinstance(hint, type) and issubclass(hint, base)


def is_model(hint: Hint) -> bool:
    """Pydantic is never imported here. An application that has a model has imported it."""
    pydantic = sys.modules.get("pydantic")
    return pydantic is not None and _is_class(hint, pydantic.BaseModel) and hasattr(hint, "model_validate_json")


def _is_named_tuple(hint: Hint) -> bool:
    return _is_class(hint, tuple) and hasattr(hint, "_fields")


def _is_typed_dict(hint: Hint) -> bool:
    """typing.is_typeddict does not know those of typing_extensions."""
    return _is_class(hint, dict) and hasattr(hint, "__required_keys__")


def _fields_of(value: Any) -> dict[str, object]:
    return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}


def is_json(value: Any) -> bool:
    """Reports whether a value consists of exactly the types that json.loads returns."""
    kind = type(value)
    if kind is list:
        return all(map(is_json, value))
    if kind is dict:
        return all(type(key) is str and is_json(item) for key, item in value.items())
    return kind in _JSON_SCALARS


def dump(value: Any) -> object:
    """Returns data for the JSON encoder, which refuses whatever is left that has no JSON form."""
    kind = type(value)  # isinstance would evaluate a lazy object, such as Django's
    if kind in _JSON_SCALARS or issubclass(kind, Step | Event):
        return value
    if issubclass(kind, Enum):
        return dump(value.value)
    if issubclass(kind, UUID | Decimal):
        return str(value)
    if issubclass(kind, date | time):
        return value.isoformat()
    if issubclass(kind, timedelta):
        return value.total_seconds()
    if issubclass(kind, list | tuple):
        return [dump(item) for item in value]
    if issubclass(kind, set | frozenset):
        # Sorted, because a repeated call must have the same message in every process.
        return sorted(map(dump, value), key=to_plain_json)
    if issubclass(kind, dict | frozendict):
        return {dump(key): dump(item) for key, item in value.items()}
    if is_model(kind):
        data = value.model_dump(mode="json", by_alias=True, round_trip=True, exclude=_unset_fields(value))
        return as_input(value, data)
    if dataclasses.is_dataclass(kind):
        return dump(_fields_of(value))
    return value


def _unset_fields(value: Any) -> dict[Any, Any]:
    """Returns Pydantic's `exclude` for the fields, at any depth, that are None only because nobody has set them.

    Sent as null, they would count as set, and an update by `model_dump(exclude_unset=True)` would clear them. Other
    defaults are sent, because the worker might compute another value, or need one to choose a member of a union.
    """
    members: Iterable[tuple[object, object]] = ()
    unset = {}
    if is_model(type(value)):
        if value.__pydantic_root_model__:
            return _unset_fields(value.root)
        members = value
        optional = (name for name, field in type(value).model_fields.items() if field.default is None)
        unset = {name: True for name in optional if name not in value.model_fields_set and getattr(value, name) is None}
    elif isinstance(value, dict | frozendict):
        members = (item for item in value.items() if item[0] != "__all__")  # in `exclude`, this key means every key
    elif isinstance(value, list | tuple):
        members = enumerate(value)
    return {place: nested for place, member in members if (nested := _unset_fields(member))} | unset


def evaluate(annotation: object, owner: object, names: dict[str, Any]) -> Hint:
    """Evaluates the strings in an annotation. It is Any if they name what only a type checker imports."""
    holder = types.SimpleNamespace(__annotations__={"hint": annotation})
    parameters = {parameter.__name__: parameter for parameter in getattr(owner, "__type_params__", ())}
    try:
        return typing.get_type_hints(holder, names, parameters)["hint"]
    except Exception:  # an annotation can be any expression
        return Any


@functools.cache
def _member_hints(kind: type) -> Mapping[str, Hint]:
    with contextlib.suppress(Exception):
        # The name lets a class that is defined in a function refer to itself.
        return typing.get_type_hints(kind, localns={kind.__name__: kind})
    # One annotation that cannot be evaluated must not take the others with it.
    hints: dict[str, Hint] = {}
    for base in reversed(kind.__mro__):
        # The module comes last, because the default of `date: date` is not its type.
        names = {**vars(base), **getattr(sys.modules.get(base.__module__), "__dict__", {})}
        annotations = get_annotations(base, format=Format.FORWARDREF)
        hints |= {name: evaluate(annotation, base, names) for name, annotation in annotations.items()}
    return hints


def _unwrapped(hint: Hint) -> Hint:
    """Removes the parts of an annotation that do not change the type of the value."""
    if _kind_of(hint) is Annotated:
        return _unwrapped(get_args(hint)[0])
    if isinstance(hint, typing.NewType):
        return _unwrapped(hint.__supertype__)
    if isinstance(_kind_of(hint), typing.TypeAliasType):
        return _unwrapped(_value_of_alias(hint))
    if _is_class(get_origin(hint), Flow):  # a handle returns the last result of a flow
        return _unwrapped(get_args(hint)[0])
    return hint


def _value_of_alias(alias: Hint) -> Hint:
    """Is like `evaluate`. Python evaluates an alias at its first use."""
    try:
        return _substituted(_kind_of(alias).__value__, _variables_of(alias))
    except Exception:
        return Any


def is_beyond_json(hint: Hint) -> bool:
    """Reports whether an annotation names a type, other than a plain tuple, that JSON does not have."""
    return any(map(_is_foreign, _parts_of(hint)))


def has_tuples_or_keys(hint: Hint) -> bool:
    """Reports whether an annotation names a tuple, or a dictionary whose keys are not text."""
    for part in _parts_of(hint):
        kind, arguments = _kind_of(part), get_args(part)
        has_other_keys = kind in _DICTS and arguments and arguments[0] not in (str, Any)
        if kind is tuple or has_other_keys:
            return True
    return False


def _parts_of(hint: Hint, enclosing: tuple[Hint, ...] = ()) -> Iterator[Hint]:
    """Yields an annotation, and those of its arguments and of a TypedDict's members at any depth."""
    hint = _unwrapped(hint)
    if hint in enclosing:
        return
    yield hint
    kind = _kind_of(hint)
    if kind is Literal:
        return
    members = _member_hints(kind).values() if _is_typed_dict(kind) else ()
    for part in *members, *get_args(hint):
        yield from _parts_of(part, (*enclosing, hint))


def _is_foreign(hint: Hint) -> bool:
    kind = _kind_of(hint)
    if kind is Literal:
        return any(isinstance(choice, Enum) for choice in get_args(hint))
    if isinstance(kind, type) and (kind in _PARSERS or kind in _SETS or kind is frozendict or issubclass(kind, Enum)):
        return True
    return is_model(kind) or _is_named_tuple(kind) or dataclasses.is_dataclass(kind)


def load(data: object, hint: Hint) -> object:
    """Returns the value that JSON data has under an annotation. It converts, and leaves other checks to the task.

    Raises TypeError or ValueError, or whatever the constructor of an application's class raises.
    """
    hint = _unwrapped(hint)
    kind, arguments = _kind_of(hint), get_args(hint)
    if data is None and not _is_class(kind, Enum):  # `due: date = None` is common
        return None
    if kind is Union:
        return _load_union(data, arguments)
    if kind is Literal:
        return _load_literal(data, arguments)
    if not isinstance(kind, type):
        return data
    if kind in _PARSERS:
        return _PARSERS[kind](data)
    if issubclass(kind, Enum):
        return kind(data)
    if is_model(kind):
        # As JSON, because a strict model accepts text for a date only there.
        return typing.cast(Any, kind).model_validate_json(to_plain_json(data))
    if dataclasses.is_dataclass(kind):
        return _load_dataclass(_load_members(_expect(data, dict), hint), kind)
    if _is_typed_dict(kind):
        return _load_members(_expect(data, dict), hint)
    if _is_named_tuple(kind):
        members = zip(typing.cast(Any, kind)._fields, _expect(data, list), strict=True)
        return kind(**_load_members(dict(members), hint))
    return _load_collection(data, kind, arguments)


def _load_collection(data: object, kind: type, arguments: tuple[Hint, ...]) -> object:
    first, second = (*arguments, Any, Any)[:2]
    if kind in _DICTS:
        items = {_load_key(key, first): load(item, second) for key, item in _expect(data, dict).items()}
        return frozendict(items) if kind is frozendict else items
    if kind is tuple and arguments and second is not Ellipsis:
        return tuple(load(item, hint) for item, hint in zip(_expect(data, list), arguments, strict=True))
    if kind is tuple or kind in _SETS or kind in _LISTS:
        collect = tuple if kind is tuple else _SETS.get(kind, list)
        return collect(load(item, first) for item in _expect(data, list))
    return data


def _load_key(text: str, hint: Hint) -> object:
    """JSON has turned a key that is a number into text."""
    hint = _unwrapped(hint)
    has_numbers = _is_class(hint, Enum) and not any(isinstance(member.value, str) for member in hint)
    if has_numbers or hint in (int, float, bool):
        return load(json.loads(text), hint)
    return load(text, hint)


def _load_members(data: Mapping[str, object], hint: Hint) -> dict[str, object]:
    hints, variables = _member_hints(_kind_of(hint)), _variables_of(hint)
    return {name: load(item, _substituted(hints.get(name, Any), variables)) for name, item in data.items()}


def _variables_of(hint: Hint) -> Mapping[Hint, Hint]:
    return dict(zip(getattr(_kind_of(hint), "__parameters__", ()), get_args(hint), strict=False))


def _substituted(hint: Hint, variables: Mapping[Hint, Hint]) -> Hint:
    """Turns list[T] into list[Order] in a Page[Order]."""
    if isinstance(hint, TypeVar):
        return variables.get(hint, Any)
    if get_origin(hint) and (parameters := getattr(hint, "__parameters__", ())):
        return hint[tuple(variables.get(parameter, Any) for parameter in parameters)]
    return hint


def _load_dataclass(members: dict[str, object], kind: type) -> object:
    computed = {field.name for field in dataclasses.fields(kind) if not field.init}
    given = {name: item for name, item in members.items() if name not in computed}
    value = kind(**as_arguments(kind, given))
    for name in computed & members.keys():
        object.__setattr__(value, name, members[name])  # the class may be frozen
    return value


def _load_literal(data: object, choices: Iterable[object]) -> object:
    for choice in choices:
        if dump(choice) == data:
            return choice
    raise ValueError(f"{data!r:.100} is not one of the literal values")


def _load_union(data: object, members: tuple[Hint, ...]) -> object:
    """Takes the first member that fits. Members that JSON has come last, because they fit anything."""
    if type(data) in (int, float, bool) and type(data) in members:
        return data
    problems = []
    for member in sorted(members, key=lambda member: (_unwrapped(member) in _JSON_SCALARS, not is_beyond_json(member))):
        if member is type(None):
            continue
        try:
            return load(data, member)
        except (TypeError, ValueError) as error:
            problems.append(str(error))
    raise ValueError("; ".join(problems))


def difference(sent: object, received: object) -> str | None:
    """Describes the first change of type or value, if there is one. It never quotes a value, which may be secret."""
    for before, after in _pairs(sent, received):
        kind = type(before)
        if kind is not type(after):
            return f"{kind.__name__} would arrive as {type(after).__name__}"
        # A time in a repeated hour equals none in another zone, not even the same instant with a fixed offset.
        is_equal = dump(before) == dump(after) if issubclass(kind, datetime) else before == after
        if not is_equal:
            return f"{kind.__name__} would arrive with another value"
    return None


def loses_zone(sent: object, received: object) -> bool:
    """Reports whether a time has lost a zone whose offset varies. The offset alone describes any other, such as UTC."""
    return any(_has_varying_zone(before) and not _has_varying_zone(after) for before, after in _pairs(sent, received))


def _has_varying_zone(value: object) -> bool:
    return isinstance(value, datetime | time) and value.tzinfo is not None and value.tzinfo.utcoffset(None) is None


def _pairs(sent: Any, received: Any) -> Iterator[tuple[object, object]]:
    """Yields the innermost parts of two values that correspond to each other."""
    kind = type(sent)
    if kind is not type(received):
        yield sent, received
    elif is_model(kind):
        yield from _pairs(dict(sent), dict(received))
    elif dataclasses.is_dataclass(kind) and not issubclass(kind, Enum):
        yield from _pairs(_fields_of(sent), _fields_of(received))
    elif issubclass(kind, dict | frozendict):
        yield from _pairs([*sent.items()], [*received.items()])
    elif issubclass(kind, set | frozenset):
        yield from _pairs(sorted(sent, key=_as_text), sorted(received, key=_as_text))
    elif issubclass(kind, list | tuple) and len(sent) == len(received):
        for before, after in zip(sent, received, strict=True):
            yield from _pairs(before, after)
    else:
        yield sent, received


def _as_text(value: object) -> str:
    return to_plain_json(dump(value))
