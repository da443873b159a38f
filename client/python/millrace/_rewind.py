"""The result of rewinding a queue."""

from dataclasses import dataclass
from datetime import datetime
from typing import Any


@dataclass(frozen=True)
class RewoundPartition:
    """`truncated` means that the replay begins at the oldest retained message, and earlier ones were removed."""

    partition: int
    offset: int
    messages: int
    truncated: bool = False


@dataclass(frozen=True)
class Rewound:
    """`messages` counts the finished ones from the position on that match the filter. It is an upper bound."""

    messages: int
    partitions: list[RewoundPartition]
    time: datetime | None = None  # that the position was understood as, if it is a time
    waiting: int = 0  # the ready and retrying jobs, which start over with all their attempts


@dataclass(frozen=True)
class WithdrawnRewind:
    """`waiting` counts the partitions whose replay had not begun, and `messages` the finished jobs left out of one."""

    waiting: int
    messages: int


def decode_rewound(answer: dict[str, Any]) -> Rewound:
    partitions = [
        RewoundPartition(p["partition"], p["from"], p["messages"], p.get("truncated", False))
        for p in answer["partitions"]
    ]
    time = datetime.fromisoformat(answer["time"]) if "time" in answer else None
    return Rewound(answer["messages"], partitions, time, answer.get("waiting", 0))
