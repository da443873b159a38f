"""Publishing in a transaction of PostgreSQL.

A writer returns the arguments of the driver's `execute`. They add a message to an outbox table, and
`millrace-gateway outbox relay` publishes it after the commit. A writer never calls the broker or the database.
"""

from abc import ABC, abstractmethod
from collections.abc import Mapping
from typing import TYPE_CHECKING

from ._database import for_psycopg, orm_insert
from ._durations import Duration
from ._hook import Hook
from ._outbox import TABLE, Row, insert_sql, row_of
from ._types import ID, Key, Outgoing, Priority

if TYPE_CHECKING:
    from sqlalchemy import Insert

__all__ = ["AsyncpgOutbox", "Outbox", "PsycopgOutbox", "SQLAlchemyOutbox"]


class Outbox[S](ABC):
    """What the writers share. `table` may include a schema. The `publish` of `hook` surrounds each call of `insert`."""

    def __init__(self, *, table: str = TABLE, hook: Hook | None = None) -> None:
        self._table = table
        self._sql = insert_sql(table)
        self._hook = hook

    def insert(
        self,
        topic: str,
        value: object,
        *,
        key: Key | None = None,
        id: ID | None = None,
        delay: Duration | None = None,
        priority: Priority | None = None,
        ttl: Duration | None = None,
        headers: Mapping[str, str | bytes] | None = None,
        job_timeout: Duration | None = None,
        max_attempts: int | None = None,
    ) -> S:
        """Takes the arguments of `Client.publish`. The delay counts from now, and a missing ID is generated."""
        message = Outgoing(
            value,
            key=key,
            id=id,
            delay=delay,
            priority=priority,
            ttl=ttl,
            headers=headers,
            job_timeout=job_timeout,
            max_attempts=max_attempts,
        )
        return self._statement(row_of(self._hook, topic, message))

    @abstractmethod
    def _statement(self, row: Row) -> S: ...


class PsycopgOutbox(Outbox[tuple[str, tuple[str, str]]]):
    """`cursor.execute(*outbox.insert(topic, value))`. It also suits Django's cursors."""

    def _statement(self, row: Row) -> tuple[str, tuple[str, str]]:
        sql, _ = for_psycopg(self._sql)
        return sql, (row.topic, row.message)


class AsyncpgOutbox(Outbox[tuple[str, str, str]]):
    """`await connection.execute(*outbox.insert(topic, value))`."""

    def _statement(self, row: Row) -> tuple[str, str, str]:
        return self._sql, row.topic, row.message


class SQLAlchemyOutbox(Outbox["tuple[Insert, dict[str, object]]"]):
    """`session.execute(*outbox.insert(topic, value))`, with a session or a connection, blocking or asynchronous.

    A session first sends its pending changes, unless its `autoflush` is off.
    """

    def _statement(self, row: Row) -> tuple[Insert, dict[str, object]]:
        return orm_insert(self._table), row._asdict()
