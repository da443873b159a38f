"""Calls that are published when a transaction commits: by the process that enqueued them, or from an outbox."""

import json
from typing import NamedTuple

from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, connections
from django.db.backends.base.base import BaseDatabaseWrapper

from .._database import add_row, execute
from .._early_id import RESULT_HEADER, EarlyID
from .._outbox import TABLE, Row
from .._queues import TaskCall
from .._types import decode, encode_headers

# The expression is the message ID. It must equal that of the migration's index.
FIND_ROWS = f"""SELECT message, refusal FROM {TABLE}
    WHERE left(split_part(message, '"', 4), 32) = $1 AND topic = $2 ORDER BY seq"""


def database_alias(setting: bool | str) -> str | None:
    """Reads the value of ON_COMMIT, OUTBOX or on_commit."""
    return DEFAULT_DB_ALIAS if setting is True else setting or None


def open_transaction(on_commit: bool | str) -> str | None:
    """Returns the alias of the database whose commit a call must wait for, if any. It opens no connection."""
    alias = database_alias(on_commit)
    if alias is None:
        return None
    connection = connections[alias]
    is_manual = connection.connection is not None and not connection.get_autocommit()  # which on_commit refuses
    return connection.alias if connection.in_atomic_block or is_manual else None


class Unpublished(NamedTuple):
    """A call in the outbox."""

    call: TaskCall
    refusal: str | None  # why the relay has set it aside


def add_to_outbox(database: str, row: Row) -> None:
    add_row(_outbox_connection(database), row)


def find_in_outbox(database: str, topic: str, id: EarlyID) -> Unpublished | None:
    (own_header,) = encode_headers({RESULT_HEADER: str(id)})
    for message, refusal in execute(_outbox_connection(database), FIND_ROWS, id.token, topic):
        line = json.loads(message)
        if own_header in line.get("headers", ()):  # other calls may have the same message ID
            return Unpublished(TaskCall.decode(decode(line, "value") or b""), refusal)
    return None


def _outbox_connection(database: str) -> BaseDatabaseWrapper:
    connection = connections[database]
    if connection.vendor != "postgresql":
        raise ImproperlyConfigured(f"OUTBOX needs PostgreSQL, but the database {database!r} is {connection.vendor}")
    return connection
