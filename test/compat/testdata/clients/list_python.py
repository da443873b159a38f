"""Lists the public names, parameters and defaults of the package millrace, one fact on each line."""

import dataclasses
import inspect
import re
import typing
from collections.abc import AsyncGenerator, Callable, Iterator
from pathlib import Path

import millrace

SPECIAL_METHODS = {"__init__", "__enter__", "__exit__", "__aenter__", "__aexit__"}


def alternatives(hint: object) -> Iterator[str]:
    """Splits a type, so that a union may grow at any depth. Names lack their modules, which are private."""
    origin, arguments = typing.get_origin(hint), typing.get_args(hint)
    if origin in (typing.Union, typing.Literal):
        for argument in arguments:
            yield from alternatives(argument)
    elif isinstance(hint, list):  # the parameters of a Callable
        for argument in hint:
            yield from alternatives(argument)
    elif origin:
        if origin is AsyncGenerator and len(arguments) == 1:
            arguments += (None,)  # the default
        for i, argument in enumerate(arguments):
            yield from (f"{origin.__name__}[{i}: {name}]" for name in alternatives(argument))
    else:
        yield getattr(hint, "__name__", repr(hint))


def function_facts(name: str, function: Callable[..., object]) -> Iterator[str]:
    hints = typing.get_type_hints(function)
    asynchronous = inspect.iscoroutinefunction(function) or typing.get_origin(hints.get("return")) is AsyncGenerator
    yield f"{name} is {'async' if asynchronous else 'blocking'}"
    required = []
    for position, p in enumerate(list(inspect.signature(function).parameters.values())[1:]):
        label = p.name
        if p.kind in (p.VAR_POSITIONAL, p.VAR_KEYWORD):
            label = p.kind.description
        elif p.default is p.empty:
            required.append(p.name)
        else:
            default = f"{p.default:g}" if isinstance(p.default, float) else repr(p.default)
            yield f"{name}({label}) defaults to {default}"
        if p.kind in (p.POSITIONAL_ONLY, p.POSITIONAL_OR_KEYWORD):
            yield f"{name}({label}) has position {position}"
        if p.kind in (p.KEYWORD_ONLY, p.POSITIONAL_OR_KEYWORD):
            yield f"{name}({label}) is a keyword"
        yield from (f"{name}({label}) accepts {t}" for t in alternatives(hints.get(p.name)))
    yield f"{name} requires ({', '.join(required)})"
    yield from (f"{name} returns {t}" for t in alternatives(hints.get("return")))


def class_facts(name: str, cls: type) -> Iterator[str]:
    yield from (f"{name} is a {base.__name__}" for base in cls.__mro__[1:] if not base.__name__.startswith("_"))
    attributes = {member for member in dir(cls) if not hasattr(Exception, member)}
    if dataclasses.is_dataclass(cls):
        yield f"{name} is a dataclass"
        attributes.update(field.name for field in dataclasses.fields(cls))
    for base in cls.__mro__:
        if base.__module__.startswith("millrace"):
            attributes.update(re.findall(r"\bself\.(\w+)(?::[^=\n]+)? = ", inspect.getsource(base)))
    yield from (f"{name} has {member}" for member in attributes if not member.startswith("_"))
    for member, function in inspect.getmembers(cls, inspect.isfunction):
        if member in SPECIAL_METHODS or not member.startswith("_"):
            yield from function_facts(f"{name}.{member}", function)


def facts() -> Iterator[str]:
    for name in millrace.__all__:
        yield f"exports {name}"
        value = getattr(millrace, name)
        if isinstance(value, type):
            yield from class_facts(name, value)
        elif typing.get_origin(value):
            yield from (f"{name} includes {t}" for t in alternatives(value))
    for source in Path(millrace.__file__).parent.rglob("*.py"):
        for text in re.findall(r'"(MILLRACE_\w+|http://[\d.:]+)"', source.read_text()):
            yield f"is configured by {text}"


print("\n".join(sorted(set(facts()))))
