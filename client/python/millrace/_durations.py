"""The rule for durations."""

import math
import re
from datetime import timedelta

Duration = float | timedelta | str
"""Seconds, a timedelta, or text such as "1h30m"."""

UNITS = {"ns": 1e-9, "us": 1e-6, "ms": 1e-3, "s": 1, "m": 60, "h": 3600, "d": 86400, "w": 604800}
TERM = re.compile(r"\s*(\d+(?:\.\d+)?)\s*(ns|us|ms|[smhdw])\s*")
NOT_A_DURATION = '{!r} is not a duration: give seconds, a timedelta, or text such as "1h30m"'


def seconds(duration: Duration) -> float:
    if isinstance(duration, timedelta):
        return duration.total_seconds()
    if isinstance(duration, str) and duration and not TERM.sub("", duration):
        return sum(float(number) * UNITS[unit] for number, unit in TERM.findall(duration))
    try:
        number = float(duration)
    except TypeError:
        raise TypeError(NOT_A_DURATION.format(duration)) from None
    except ValueError:
        number = math.nan
    if math.isnan(number):
        raise ValueError(NOT_A_DURATION.format(duration))
    return number


def milliseconds(duration: Duration) -> int:
    """Rounds up. A negative duration, such as the time until a moment that has passed, is 0."""
    number = seconds(duration)
    if number <= 0:
        return 0
    if math.isinf(number):
        raise ValueError("the duration must be finite")
    return max(1, math.ceil(round(number * 1000, 6)))  # 2.007 * 1000 is slightly more than 2007


def encode_duration(duration: Duration | None) -> str | None:
    return None if duration is None else f"{milliseconds(duration)}ms"


def encode_ttl(ttl: Duration | None) -> str | None:
    """A time to live that has run out must not become 0, which means forever."""
    return "1ms" if ttl is not None and seconds(ttl) < 0 else encode_duration(ttl)
