"""Keeps the types of a task's arguments and result, by the annotations of its function."""

import functools
import inspect
import json
import sys
from annotationlib import Format
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

from ._annotated import (
    Changes,
    Hint,
    dump,
    evaluate,
    has_tuples_or_keys,
    is_beyond_json,
    is_evaluated,
    is_json,
    is_model,
    load,
)
from ._outcome import message_of
from ._queues import ResultUnavailable, TaskCall
from ._types import to_plain_json

# The field of a message that lists the arguments which the caller gave as JSON, whatever their annotations say.
AS_JSON = "as_json"
RESULT = "return"  # a keyword, so it names no parameter

Place = int | str  # the position or name of an argument, or RESULT


def signature_of(function: Callable[..., object], follow_wrapped: bool = False) -> inspect.Signature:
    """A decorator may supply arguments, and an annotation may name what only a type checker imports."""
    return inspect.signature(function, follow_wrapped=follow_wrapped, annotation_format=Format.FORWARDREF)


def _is_encodable(value: object) -> bool:
    """The encoder of the standard library also takes tuples, numbers as keys, and subclasses of JSON's types."""
    try:
        to_plain_json(value)
    except TypeError:
        return False
    return True


class TaskTypes:
    """The conversions of one function. A sender restores each value once, to see that it would arrive unchanged."""

    def __init__(self, name: str, function: Callable[..., object], strict: bool = True) -> None:
        self.name = name
        self.function = function
        self._strict = strict
        self._hints: dict[str, Hint] = {}

    @functools.cached_property
    def _signature(self) -> inspect.Signature:
        return signature_of(self.function, follow_wrapped=True)

    def _hint(self, name: str) -> Hint:
        """Annotations are evaluated at their first use, because they may name a class further down in the module."""
        if name in self._hints:
            return self._hints[name]
        signature = self._signature
        annotation = signature.return_annotation if name == RESULT else signature.parameters[name].annotation
        hint = evaluate(annotation, self.function, _globals_of(self.function))
        if hint is Any:  # a later call may find the names
            return Any
        is_restored = is_beyond_json(hint) or (self._strict and has_tuples_or_keys(hint))
        if not is_restored and not is_evaluated(hint):  # likewise for the names in an alias
            return Any
        self._hints[name] = hint if is_restored else Any
        return self._hints[name]

    def _argument_hints(self, args: Sequence[object], kwargs: Mapping[str, object]) -> Iterator[tuple[Place, Hint]]:
        parameters = self._signature.parameters.values()
        by_position = [p.name for p in parameters if p.kind in (p.POSITIONAL_ONLY, p.POSITIONAL_OR_KEYWORD)]
        by_keyword = {p.name for p in parameters if p.kind in (p.POSITIONAL_OR_KEYWORD, p.KEYWORD_ONLY)}
        by_position += [p.name for p in parameters if p.kind is p.VAR_POSITIONAL] * len(args)
        other_keywords = next((p.name for p in parameters if p.kind is p.VAR_KEYWORD), None)
        if self._decorator_supplies_arguments(args, kwargs):
            by_position = []
        for index in range(len(args)):
            yield index, self._hint(by_position[index]) if index < len(by_position) else Any
        for keyword in kwargs:
            name = keyword if keyword in by_keyword else other_keywords
            yield keyword, self._hint(name) if name else Any

    def _decorator_supplies_arguments(self, args: Sequence[object], kwargs: Mapping[str, object]) -> bool:
        """The positions of the caller's arguments are then unknown."""
        if not hasattr(self.function, "__wrapped__"):
            return False
        try:
            self._signature.bind(*args, **kwargs)
        except TypeError:
            return True
        return False

    def call(self, args: Sequence[object], kwargs: Mapping[str, object]) -> TaskCall:
        """Raises TypeError for an argument that would not arrive as it is."""
        values = _by_place(args, kwargs)
        as_json = []
        for place, hint in self._argument_hints(args, kwargs):
            values[place], is_restorable = self._dump(values[place], hint, place)
            if hint is not Any and not is_restorable:
                as_json.append(place)
        return TaskCall(self.name, *_split(values), {AS_JSON: as_json} if as_json else {})

    def arguments(self, call: TaskCall) -> tuple[list[object], dict[str, object]]:
        """A call that does not fit fails like any other, so a worker with newer code can get the retry."""
        values = _by_place(call.args, call.kwargs)
        as_json = call.more.get(AS_JSON)
        for place, hint in self._argument_hints(call.args, call.kwargs):
            if hint is Any or (isinstance(as_json, list) and place in as_json):
                continue
            try:
                values[place] = _restore(values[place], hint)
            except (TypeError, ValueError, OverflowError) as error:
                raise TypeError(self._misfit(place, error)) from None
        return _split(values)

    def dump_result(self, value: object) -> object:
        # Without an annotation nothing promises a type, and a refusal would lose the result of work that is done.
        if self._signature.return_annotation is inspect.Signature.empty:
            return self._to_data(value, RESULT)
        hint = self._hint(RESULT)
        data, is_restorable = self._dump(value, hint, RESULT)
        if self._strict and hint is not Any and not is_restorable:  # a result has no field in which to say so
            raise TypeError(f"{self._label(RESULT)} is read by its annotation, which does not describe it")
        return data

    def load_result(self, data: object) -> object:
        try:
            return _restore(data, self._hint(RESULT))
        except (TypeError, ValueError, OverflowError) as error:
            if self._strict:
                raise ResultUnavailable(self._misfit(RESULT, error)) from None
            return data

    def _to_data(self, value: object, place: Place) -> object:
        """Returns the value itself if it consists of JSON's types."""
        try:
            return value if is_json(value) else json.loads(to_plain_json(dump(value)))
        except RecursionError:
            raise ValueError(f"{self._label(place)} contains itself, or is nested too deeply") from None
        except TypeError as error:
            raise TypeError(f"{self._label(place)} has no JSON form: {error}") from None

    def _dump(self, value: object, hint: Hint, place: Place) -> tuple[object, bool]:
        """Returns the data for a value, and whether the annotation restores the value from it."""
        data = self._to_data(value, place)
        is_plain = data is value
        if is_plain and hint is Any:
            return value, True
        if is_plain:
            data = json.loads(to_plain_json(value))  # restoring must not share the caller's lists
        advice = "annotate it with its exact type, imported at run time"
        try:
            changes = Changes(value, _restore(data, hint))
            change = changes.first
            if changes.loses_attribute:
                advice = "only fields are sent, so make it one"
        except (TypeError, ValueError, OverflowError) as error:
            change = f"{type(value).__name__} does not fit the annotation ({message_of(error)})"
            if is_model(hint) and type(value) is hint:
                advice = "the model must accept the JSON that is written for it"
        if change is None and self._strict and changes.loses_zone:
            raise TypeError(
                f"{self._label(place)}: a time would arrive without its time zone; convert a datetime with "
                "astimezone(UTC), and send the zone's name as another value if it is needed"
            )
        if change is None or is_plain:
            return data, change is None
        if self._strict or not _is_encodable(value):
            raise TypeError(f"{self._label(place)}: {change}; {advice}")
        return data, False

    def _misfit(self, place: Place, error: Exception) -> str:
        return f"{self._label(place)} does not fit its annotation: {message_of(error)}"

    def _label(self, place: Place) -> str:
        if place == RESULT:
            return f"the result of {self.name}"
        return f"argument {place + 1 if isinstance(place, int) else repr(place)} of {self.name}"


def _restore(data: object, hint: Hint) -> object:
    """Is `load`, except that data which does not fit mere tuples and keys stays as it is.

    Senders without strict types store such data without listing it in AS_JSON, and their calls must run.
    """
    try:
        return load(data, hint)
    except TypeError, ValueError:
        if is_beyond_json(hint):
            raise
        return data


def _globals_of(function: Callable[..., object]) -> dict[str, Any]:
    inner = inspect.unwrap(function)
    if isinstance(inner, functools.partial):
        return _globals_of(inner.func)
    module = sys.modules.get(getattr(inner, "__module__", ""))
    return getattr(inner, "__globals__", None) or getattr(module, "__dict__", {})


def _by_place(args: Sequence[object], kwargs: Mapping[str, object]) -> dict[Place, object]:
    return dict([*enumerate(args), *kwargs.items()])


def _split(values: Mapping[Place, object]) -> tuple[list[object], dict[str, object]]:
    args = [value for place, value in values.items() if isinstance(place, int)]
    return args, {place: value for place, value in values.items() if isinstance(place, str)}
