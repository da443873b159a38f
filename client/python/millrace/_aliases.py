"""Moves the fields of Pydantic's classes to the places from which their validation reads them.

Pydantic writes a field under its serialization alias, and reads it by its validation alias. The sender bridges the two,
so a message has the model's declared input, as one from another language has.
"""

import dataclasses
import functools
from collections import defaultdict, deque
from collections.abc import Mapping
from typing import Any

type Path = tuple[str | int, ...]
type Entry = tuple[Path, object]


def as_input(value: Any, data: object) -> object:
    """Takes the data that Pydantic has written by alias for a value. A custom serializer can give it any shape."""
    if getattr(type(value), "__pydantic_root_model__", False):
        return as_input(value.root, data)
    if isinstance(data, list) and isinstance(value, list | tuple | set | frozenset | deque) and len(value) == len(data):
        return [as_input(*pair) for pair in zip(value, data, strict=True)]
    if not isinstance(data, dict):
        return data
    if isinstance(value, Mapping) and len(value) == len(data):
        return {key: as_input(member, item) for member, (key, item) in zip(value.values(), data.items(), strict=True)}
    kind: type = type(value)
    names = _names_by_key(kind)
    entries: list[Entry] = []
    for key, item in data.items():
        if key in names:
            entries.append((_path_of(kind, names[key], key), as_input(getattr(value, names[key]), item)))
        else:
            entries.append(((key,), as_input(_other_member(value, key), item)))
    return _assembled(entries)


def has_aliases(kind: type) -> bool:
    """Reports whether a dataclass is one of Pydantic's, whose constructor may rename its members."""
    return hasattr(kind, "__pydantic_fields__")


def as_arguments(kind: type, members: Mapping[str, object]) -> dict[str, object]:
    """Returns the keywords with which a dataclass's constructor takes the members of those names."""
    fields = _fields_of(kind)
    entries = [(_path_of(kind, name, name) if name in fields else (name,), item) for name, item in members.items()]
    arguments: dict[str, object] = _assembled(entries)
    return arguments


def _other_member(value: object, key: str) -> object:
    """Returns a member of a plain dataclass, or an extra of a model."""
    if dataclasses.is_dataclass(value):
        return getattr(value, key, None)
    extras = getattr(value, "__pydantic_extra__", None) or {}
    return extras.get(key)


def _fields_of(kind: type) -> Mapping[str, Any]:
    return getattr(kind, "__pydantic_fields__", {})


@functools.cache
def _names_by_key(kind: type) -> Mapping[str, str]:
    return {field.serialization_alias or name: name for name, field in _fields_of(kind).items() if not field.exclude}


@functools.cache
def _path_of(kind: type, name: str, key: str) -> Path:
    """Returns a place from which the class reads a field. It prefers the key that the field already has."""
    config = getattr(kind, "model_config", None) or getattr(kind, "__pydantic_config__", {})
    alias = _fields_of(kind)[name].validation_alias
    paths: list[Path] = []
    if alias is not None and config.get("validate_by_alias", True):
        paths += [tuple(getattr(choice, "path", [choice])) for choice in getattr(alias, "choices", [alias])]
    if not paths or config.get("validate_by_name") or config.get("populate_by_name"):
        paths.append((name,))
    return (key,) if (key,) in paths else paths[0]


def _assembled(entries: list[Entry]) -> Any:
    """Returns the nested dictionaries and lists that have each item at its path."""
    wholes = [item for path, item in entries if not path]
    parts = [(path, item) for path, item in entries if path]
    if wholes:
        if not parts or not isinstance(wholes[0], dict):
            return wholes[0]
        parts = [*(((key,), item) for key, item in wholes[0].items()), *parts]  # other fields read from inside this one
    groups: dict[Any, list[Entry]] = defaultdict(list)
    for path, item in parts:
        groups[path[0]].append((path[1:], item))
    members = {step: _assembled(group) for step, group in groups.items()}
    is_list = members and all(isinstance(step, int) for step in members)
    return _listed(members) if is_list else members


def _listed(items: Mapping[int, object]) -> list[object]:
    from_start = max(-1, *items) + 1
    from_end = -min(0, *items)
    return [items.get(index) for index in (*range(from_start), *range(-from_end, 0))]
