"""Converts typed values to JSON data, and restores them by their annotations.

The data names no class, so a message can only become the types that the worker's own code has declared.
"""

import contextlib
import dataclasses
import functools
import inspect
import json
import operator
import sys
import types
import typing
from annotationlib import Format, get_annotations
from collections import abc
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import Annotated, Any, Literal, TypeVar, Union, get_args, get_origin
from uuid import UUID

from ._aliases import as_arguments, as_input, has_aliases
from ._flows import Event, Flow, Step
from ._types import to_plain_json

type Hint = Any  # an evaluated annotation
type Converter = Callable[[Any], object]

_CACHE_SIZE = 1024  # types; a program can create any number of them
_UNEVALUATED = object()  # stands for an alias that names what is not defined, or not yet
_MISSING = object()  # stands for an attribute that an object lacks
_JSON_SCALARS = (str, int, float, bool, type(None))
_SCALAR_KINDS = frozenset(_JSON_SCALARS)  # faster, but an annotation may have no hash
_ATOMS = _SCALAR_KINDS | {UUID, Decimal}  # the usual types that have neither parts nor a zone
_TIMES = (datetime, time)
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


_PARSERS: Mapping[type, Converter] = {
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


def _field_names(kind: type) -> list[str]:
    return [field.name for field in dataclasses.fields(kind)]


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
    kind: type = type(value)  # isinstance would evaluate a lazy object, such as Django's
    return value if kind in _SCALAR_KINDS else _dumper(kind)(value)


@functools.lru_cache(_CACHE_SIZE)
def _dumper(kind: type) -> Converter:
    if issubclass(kind, Step | Event):
        return _unchanged
    if issubclass(kind, Enum):
        return lambda value: dump(value.value)
    if issubclass(kind, UUID | Decimal):
        return str
    if issubclass(kind, date | time):
        return lambda value: value.isoformat()
    if issubclass(kind, timedelta):
        return lambda value: value.total_seconds()
    if issubclass(kind, list | tuple):
        return lambda value: [dump(item) for item in value]
    if issubclass(kind, set | frozenset):
        # Sorted, because a repeated call must have the same message in every process.
        return lambda value: sorted(map(dump, value), key=to_plain_json)
    if issubclass(kind, dict | frozendict):
        return lambda value: {dump(key): dump(item) for key, item in value.items()}
    if is_model(kind):
        return _dump_model
    if dataclasses.is_dataclass(kind):
        names = _field_names(kind)
        return lambda value: {name: dump(getattr(value, name)) for name in names}
    return _unchanged


def _unchanged(value: object) -> object:
    return value


def _dump_model(value: Any) -> object:
    data = value.model_dump(mode="json", by_alias=True, round_trip=True, exclude=_unset_fields(value))
    return as_input(value, data)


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
    """Python evaluates an alias at its first use, and again after a failure."""
    try:
        return _substituted(_kind_of(alias).__value__, _variables_of(alias))
    except Exception:
        return _UNEVALUATED


def is_evaluated(hint: Hint) -> bool:
    """Reports whether all aliases in an annotation have their values. Until then, its meaning can change."""
    return all(part is not _UNEVALUATED for part in _parts_of(hint))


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


def _parts_of(hint: Hint, seen: list[Hint] | None = None) -> Iterator[Hint]:
    """Yields an annotation, and those of its arguments and of a TypedDict's members at any depth."""
    hint = _unwrapped(hint)
    seen = seen or []
    if hint in seen:
        return
    seen.append(hint)
    yield hint
    kind = _kind_of(hint)
    if kind is Literal:
        return
    members = _member_hints(kind).values() if _is_typed_dict(kind) else ()
    for part in *members, *get_args(hint):
        yield from _parts_of(part, seen)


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
    return _loader(hint)(data)


def _loader(hint: Hint) -> Converter:
    """Interprets an annotation once, and returns the function that loads its values."""
    if (unwrapped := _unwrapped(hint)) is not _UNEVALUATED:
        hint = unwrapped
    try:
        hash(hint)
    except TypeError:  # Annotated can have any object
        return _new_loader(hint)
    return _shared_loader(hint, repr(hint))


@functools.lru_cache(_CACHE_SIZE)
def _shared_loader(hint: Hint, _text: str) -> Converter:
    """The text tells A | B from B | A, which are equal but prefer different members."""
    return _new_loader(hint)


def _new_loader(hint: Hint) -> Converter:
    is_final = is_evaluated(hint)
    convert = _converter(_unwrapped(hint))
    if is_final:
        return convert

    def convert_provisionally(data: object) -> object:
        nonlocal convert, is_final
        if not is_final and is_evaluated(hint):
            convert, is_final = _converter(_unwrapped(hint)), True
        return convert(data)

    return convert_provisionally


def _converter(hint: Hint) -> Converter:
    """Each converter but an Enum's lets None pass, because `due: date = None` is common.

    Those that can nest check it themselves, since a further frame for each level would limit the depth of a value.
    """
    kind, arguments = _kind_of(hint), get_args(hint)
    if kind is Union:
        return _union_converter(arguments)
    if kind is Literal:
        return _or_none(functools.partial(_load_literal, arguments))
    if not isinstance(kind, type):
        return _unchanged
    if kind in _PARSERS:
        return _or_none(_PARSERS[kind])
    if issubclass(kind, Enum):
        return kind
    if is_model(kind):
        # As JSON, because a strict model accepts text for a date only there.
        return _or_none(lambda data: typing.cast(Any, kind).model_validate_json(to_plain_json(data)))
    if dataclasses.is_dataclass(kind):
        return _Dataclass(kind, _Members.of_class(hint)).load
    if _is_typed_dict(kind):
        members = _Members.of_class(hint)
        return lambda data: None if data is None else members.load(data)
    if _is_named_tuple(kind):
        members, names = _Members.of_class(hint), typing.cast(Any, kind)._fields
        return lambda data: None if data is None else kind(**members.load(_by_name(names, data)))
    return _collection_converter(kind, arguments)


def _or_none(convert: Converter) -> Converter:
    return lambda data: None if data is None else convert(data)


def _by_name(names: Iterable[object], data: object) -> dict[object, object]:
    return dict(zip(names, _expect(data, list), strict=True))


def _collection_converter(kind: type, arguments: tuple[Hint, ...]) -> Converter:
    first, second = (*arguments, Any, Any)[:2]
    if kind in _DICTS:
        return _dict_converter(frozendict if kind is frozendict else dict, first, second)
    if kind is tuple and arguments and second is not Ellipsis:
        members, indexes = _Members(dict(enumerate(arguments))), range(len(arguments))
        return lambda data: None if data is None else tuple(members.load(_by_name(indexes, data)).values())
    if kind is tuple or kind in _SETS or kind in _LISTS:
        collect = tuple if kind is tuple else _SETS.get(kind, list)
        item_loader = functools.cache(lambda: _loader(first))  # at first use, because an alias may contain itself
        return lambda data: None if data is None else collect([item_loader()(item) for item in _expect(data, list)])
    return _unchanged


def _dict_converter(collect: Converter, key_hint: Hint, item_hint: Hint) -> Converter:
    loaders = functools.cache(lambda: (_key_loader(key_hint), _loader(item_hint)))  # an alias may contain itself

    def convert(data: object) -> object:
        if data is None:
            return None
        load_key, load_item = loaders()
        return collect({load_key(key): load_item(item) for key, item in _expect(data, dict).items()})

    return convert


def _key_loader(hint: Hint) -> Converter:
    """JSON has turned a key that is a number into text."""
    hint = _unwrapped(hint)
    load_key = _loader(hint)
    has_numbers = _is_class(hint, Enum) and not any(isinstance(member.value, str) for member in hint)
    if has_numbers or hint in (int, float, bool):
        return lambda text: load_key(json.loads(text))
    return load_key


class _Members:
    """Loads the members of a class by name, or those of a tuple by index."""

    def __init__(self, hints: Mapping[Any, Hint]) -> None:
        self._hints = hints

    @staticmethod
    def of_class(hint: Hint) -> _Members:
        variables = _variables_of(hint)
        hints = _member_hints(_kind_of(hint))
        return _Members({name: _substituted(member, variables) for name, member in hints.items()})

    @functools.cached_property
    def _loaders(self) -> list[tuple[object, Converter]]:
        """Are made at first use, because a class may contain itself.

        Tags come first. Otherwise each wrong member of a union would load a whole tree before it fails.
        """
        hints = sorted(self._hints.items(), key=lambda member: not _is_tag(member[1]))
        return [(name, load_member) for name, hint in hints if (load_member := _loader(hint)) is not _unchanged]

    def load(self, data: object) -> dict[Any, object]:
        members = _expect(data, dict).copy()
        for name, load_member in self._loaders:
            if name in members:
                members[name] = load_member(members[name])
        return members


def _is_tag(hint: Hint) -> bool:
    kind = _kind_of(_unwrapped(hint))
    return kind is Literal or _is_class(kind, Enum)


class _Dataclass:
    def __init__(self, kind: type, members: _Members) -> None:
        self._kind = kind
        self._members = members
        self._computed = {field.name for field in dataclasses.fields(kind) if not field.init}
        self._has_aliases = has_aliases(kind)
        self._accepted: Collection[str] | None = None  # the names that last fitted the constructor

    def load(self, data: object) -> object:
        if data is None:
            return None
        names = _expect(data, dict).keys()
        if names != self._accepted and not self._has_aliases:
            self._check_names(set(names))
        given = self._members.load(data)
        if not self._computed and not self._has_aliases:
            return self._kind(**given)
        computed = {name: given.pop(name) for name in self._computed if name in given}
        value = self._kind(**(as_arguments(self._kind, given) if self._has_aliases else given))
        for name, item in computed.items():
            object.__setattr__(value, name, item)  # the class may be frozen
        return value

    def _check_names(self, names: set[str]) -> None:
        """Fails as the constructor would, but before the members are loaded. In a union, names can serve as a tag."""
        if self._signature:
            try:
                self._signature.bind(**dict.fromkeys(names - self._computed))
            except TypeError as error:
                raise TypeError(f"{self._kind.__name__}: {error}") from None
        self._accepted = names

    @functools.cached_property
    def _signature(self) -> inspect.Signature | None:
        try:
            return inspect.signature(self._kind, follow_wrapped=False, annotation_format=Format.STRING)
        except Exception:  # a constructor in C has none, and an annotation can be any expression
            return None


def _variables_of(hint: Hint) -> Mapping[Hint, Hint]:
    return dict(zip(getattr(_kind_of(hint), "__parameters__", ()), get_args(hint), strict=False))


def _substituted(hint: Hint, variables: Mapping[Hint, Hint]) -> Hint:
    """Turns list[T] into list[Order] in a Page[Order]."""
    if isinstance(hint, TypeVar):
        return variables.get(hint, Any)
    if get_origin(hint) and (parameters := getattr(hint, "__parameters__", ())):
        return hint[tuple(variables.get(parameter, Any) for parameter in parameters)]
    return hint


def _load_literal(choices: Iterable[object], data: object) -> object:
    for choice in choices:
        if dump(choice) == data:
            return choice
    raise ValueError(f"{data!r:.100} is not one of the literal values")


def _union_converter(members: tuple[Hint, ...]) -> Converter:
    """Takes the first member that fits. Members that JSON has come last, because they fit anything."""
    numbers = [kind for kind in (int, float, bool) if kind in members]
    ordered = sorted(members, key=lambda member: (_unwrapped(member) in _JSON_SCALARS, not is_beyond_json(member)))
    loaders = [_loader(member) for member in ordered if member is not type(None)]

    def convert(data: object) -> object:
        if data is None or type(data) in numbers:
            return data
        problems = []
        for load_member in loaders:
            try:
                return load_member(data)
            except (TypeError, ValueError) as error:
                problems.append(str(error))
        raise ValueError("; ".join(problems))

    return _unchanged if loaders[0] is _unchanged else convert


class Changes:
    """How a restored value differs from the one that was sent."""

    def __init__(self, sent: object, received: object) -> None:
        self.first: str | None = None  # a change of type or value; it never quotes a value, which may be secret
        self.loses_zone = False  # one whose offset varies; the offset alone describes any other, such as UTC
        self.loses_attribute = False  # `first` is about an attribute that is not a field
        self._compare([sent], [received])

    def _compare(self, sent: Sequence[object], received: Sequence[object]) -> None:
        if len(sent) != len(received):
            self.first = f"{type(sent).__name__} would arrive with another value"
            return
        for index, before in enumerate(sent):  # a zip with `strict` takes longer to start than a few fields take
            after = received[index]
            kind: type = type(before)
            if type(before) is not type(after):
                self.first = f"{kind.__name__} would arrive as {type(after).__name__}"
            elif kind in _ATOMS and before == after:
                continue
            elif split := _splitter(kind):
                self._compare(split(before), split(after))
                if not self.first and _has_fields(kind):
                    self._compare_hidden(before, after)
            elif not (self._same_time(before, after) if issubclass(kind, _TIMES) else before == after):
                self.first = f"{kind.__name__} would arrive with another value"
            if self.first:
                return

    def _compare_hidden(self, sent: object, received: object) -> None:
        """An attribute that is not a field arrives only if the class computes the same value again."""
        arrived = _hidden_attributes(received)
        for name, before in _hidden_attributes(sent).items():
            after = arrived.get(name, _MISSING)
            # An object such as a lock equals no other, so only its type can be compared.
            is_opaque = type(before).__eq__ is object.__eq__ and not isinstance(before, Enum)
            if not (is_opaque and type(before) is type(after)):
                self._compare([before], [after])
            if self.first:
                self.first = f"the attribute {name} of {type(sent).__name__} would not arrive"
                self.loses_attribute = True
                return

    def _same_time(self, before: object, after: object) -> bool:
        self.loses_zone |= _has_varying_zone(before) and not _has_varying_zone(after)
        # A time in a repeated hour equals none in another zone, not even the same instant with a fixed offset.
        return dump(before) == dump(after) if isinstance(before, datetime) else before == after


@functools.lru_cache(_CACHE_SIZE)
def _has_fields(kind: type) -> bool:
    return is_model(kind) or (dataclasses.is_dataclass(kind) and not issubclass(kind, Enum))


def _hidden_attributes(value: Any) -> Mapping[str, object]:
    """Returns the private attributes of a model, or what a dataclass has besides its fields and cached properties."""
    kind: Any = type(value)
    if is_model(kind):
        return value.__pydantic_private__ or {}
    attributes = getattr(value, "__dict__", {})
    return {
        name: attributes[name]
        for name in attributes.keys() - kind.__dataclass_fields__.keys()
        if not name.startswith("__") and not isinstance(getattr(kind, name, None), functools.cached_property)
    }


def _has_varying_zone(value: object) -> bool:
    return isinstance(value, _TIMES) and value.tzinfo is not None and value.tzinfo.utcoffset(None) is None


@functools.lru_cache(_CACHE_SIZE)
def _splitter(kind: type) -> Callable[[Any], Sequence[object]] | None:
    """Returns a function that lists the parts of a value in a fixed order, if values of this type have parts."""
    if is_model(kind):
        return lambda value: [*dict(value).items()]
    if dataclasses.is_dataclass(kind) and not issubclass(kind, Enum):
        names = _field_names(kind)
        if len(names) > 1:  # only then does it return a tuple
            return operator.attrgetter(*names)
        return lambda value: [getattr(value, name) for name in names]
    if issubclass(kind, dict | frozendict):
        return lambda value: [*value.items()]
    if issubclass(kind, set | frozenset):
        return lambda value: sorted(value, key=_as_text)
    if issubclass(kind, list | tuple):
        return lambda value: value
    return None


def _as_text(value: object) -> str:
    return to_plain_json(dump(value))
