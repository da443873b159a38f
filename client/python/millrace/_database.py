"""Runs SQL on an application's own connection, in its transaction. No driver is a dependency of this package."""

import functools
import inspect
import re
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Literal

from ._outbox import TABLE, Row, insert_sql

if TYPE_CHECKING:
    from sqlalchemy import Insert, TextClause

Rows = list[tuple[Any, ...]]
Driver = Literal["asyncpg", "sqlalchemy", "psycopg"]

PLACEHOLDER = re.compile(r"\$(\d)")  # each statement here has PostgreSQL's own, once each and in order


def for_psycopg(sql: str, *args: object) -> tuple[str, tuple[object, ...]]:
    return PLACEHOLDER.sub("%s", sql), args


def _for_sqlalchemy(sql: str, *args: object) -> tuple[TextClause, dict[str, object]]:
    from sqlalchemy import text

    return text(PLACEHOLDER.sub(r":p\1", sql)), {f"p{number}": arg for number, arg in enumerate(args, 1)}


@functools.cache
def orm_insert(name: str) -> Insert:
    """Returns a statement before which a session sends its pending changes, and so locks their rows.

    The order of a key's messages depends on those locks. SQLAlchemy 2.0 does this only for a mapped class.
    """
    from sqlalchemy import column, insert, quoted_name, table
    from sqlalchemy.orm import registry

    class OutboxRow:
        pass

    *schema, bare = (quoted_name(part, quote=True) for part in name.split("."))
    # Unlike a Table, this is not moved to a tenant's schema by schema_translate_map.
    outbox = table(bare, column("topic"), column("message"), schema=schema[0] if schema else None)
    registry().map_imperatively(OutboxRow, outbox, primary_key=list(outbox.c))
    return insert(OutboxRow).execution_options(dml_strategy="raw", preserve_rowcount=True)


def add_row(connection: Any, row: Row) -> None:
    """Inserts into the default table, on a connection that `execute` takes."""
    if _blocking_driver_of(connection) == "sqlalchemy":
        connection.execute(orm_insert(TABLE), row._asdict())
    else:
        execute(connection, insert_sql(), *row)


async def aadd_row(connection: Any, row: Row) -> None:
    """Inserts into the default table, on a connection that `aexecute` takes."""
    if _async_driver_of(connection) == "sqlalchemy":
        await connection.execute(orm_insert(TABLE), row._asdict())
    else:
        await aexecute(connection, insert_sql(), *row)


def execute(connection: Any, sql: str, *args: object) -> Rows:
    """Takes a connection of psycopg or Django, or a session or connection of SQLAlchemy."""
    if _blocking_driver_of(connection) == "sqlalchemy":
        result = connection.execute(*_for_sqlalchemy(sql, *args))
        return _tuples(result.all()) if result.returns_rows else []
    with connection.cursor() as cursor:
        cursor.execute(*for_psycopg(sql, *args))
        return _tuples(cursor.fetchall()) if cursor.description else []


async def aexecute(connection: Any, sql: str, *args: object) -> Rows:
    """Takes an asynchronous connection of asyncpg or psycopg, or such a session or connection of SQLAlchemy."""
    driver = _async_driver_of(connection)
    if driver == "asyncpg":
        return _tuples(await connection.fetch(sql, *args))
    if driver == "sqlalchemy":
        result = await connection.execute(*_for_sqlalchemy(sql, *args))
        return _tuples(result.all()) if result.returns_rows else []
    async with connection.cursor() as cursor:
        await cursor.execute(*for_psycopg(sql, *args))
        return _tuples(await cursor.fetchall()) if cursor.description else []


def _blocking_driver_of(connection: object) -> Driver:
    driver = _driver_of(connection)
    if _is_async(connection):
        raise TypeError(f"{type(connection).__name__} is asynchronous; use the async form of this call")
    return driver


def _async_driver_of(connection: object) -> Driver:
    driver = _driver_of(connection)
    if not _is_async(connection):  # on another thread, it might be another connection
        raise TypeError(f"{type(connection).__name__} is not asynchronous; use the blocking form of this call")
    return driver


def _driver_of(connection: object) -> Driver:
    """Refuses a pool or an engine, which would run the statement outside the application's transaction."""
    packages = _packages_of(connection)
    if "sqlalchemy" in packages:
        if hasattr(connection, "execute"):
            return "sqlalchemy"
    elif hasattr(connection, "cursor"):
        return "asyncpg" if "asyncpg" in packages else "psycopg"
    raise TypeError(f"give the connection or session of the transaction, not a {type(connection).__name__}")


def _packages_of(connection: object) -> set[str]:
    return {cls.__module__.partition(".")[0] for cls in type(connection).__mro__}


def _is_async(connection: object) -> bool:
    # A connection from asyncpg's pool hides its coroutine functions behind plain ones.
    return "asyncpg" in _packages_of(connection) or inspect.iscoroutinefunction(getattr(connection, "execute", None))


def _tuples(rows: Sequence[Any]) -> Rows:
    """A connection of psycopg can be set to return dictionaries."""
    return [tuple(row.values() if isinstance(row, Mapping) else row) for row in rows]
