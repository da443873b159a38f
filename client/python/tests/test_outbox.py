"""The outbox's writers and tasks, with real drivers, PostgreSQL and the relay."""

import asyncio
import contextlib
import json
import subprocess
import tempfile
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from datetime import UTC, datetime, timedelta
from typing import Any
from uuid import uuid4

import asyncpg
import psycopg
import pytest
import sqlalchemy
from psycopg.rows import dict_row
from servers import Relay, bury, forget_ids, hours_ago, outbox_schema, postgresql
from servers import relay as relay
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column
from test_processes import until
from test_tracing import ancestry, bill, exporter, named, tracer
from test_tracing import app as traced_app

from millrace import Client, MillraceError, TaskFailed, Tasks
from millrace.outbox import AsyncpgOutbox, PsycopgOutbox, SQLAlchemyOutbox
from millrace.testing import adrain_outbox, drain_outbox, working
from millrace.tracing import Tracing

pytestmark = pytest.mark.usefixtures("db", "millrace_client")
app = Tasks()


@app.task
def length(text: str) -> int:
    return len(text)


@pytest.fixture(scope="module")
def server() -> Iterator[None]:
    with tempfile.TemporaryDirectory(dir="/tmp") as directory, pytest.MonkeyPatch.context() as patch:
        patch.setenv("PGHOST", directory)
        patch.setenv("PGUSER", "postgres")
        with postgresql(directory):
            yield


@pytest.fixture
def db(server: None) -> Iterator[psycopg.Connection]:
    with psycopg.connect(autocommit=True) as connection:
        connection.execute(outbox_schema())
        yield connection
        connection.execute("DROP TABLE millrace_outbox")


def is_empty(db: psycopg.Connection) -> bool:
    return not db.execute("SELECT FROM millrace_outbox").rowcount


@contextlib.contextmanager
def psycopg_connection() -> Iterator[Any]:
    with psycopg.connect(row_factory=dict_row) as connection:
        yield connection


@contextlib.contextmanager
def sqlalchemy_session() -> Iterator[Any]:
    engine = sqlalchemy.create_engine("postgresql+psycopg://", poolclass=sqlalchemy.NullPool)
    with Session(engine) as session, session.begin():
        yield session


@contextlib.asynccontextmanager
async def asyncpg_connection() -> AsyncIterator[Any]:
    async with asyncpg.create_pool(min_size=1) as pool, pool.acquire() as connection, connection.transaction():
        yield connection


@contextlib.asynccontextmanager
async def async_psycopg_connection() -> AsyncIterator[Any]:
    async with await psycopg.AsyncConnection.connect() as connection:
        yield connection


@contextlib.asynccontextmanager
async def async_sqlalchemy_session() -> AsyncIterator[Any]:
    engine = create_async_engine("postgresql+asyncpg://", poolclass=sqlalchemy.NullPool)
    async with AsyncSession(engine) as session, session.begin():
        yield session


@pytest.mark.parametrize(
    ("transaction", "outbox"), [(psycopg_connection, PsycopgOutbox()), (sqlalchemy_session, SQLAlchemyOutbox())]
)
def test_only_a_commit_publishes(transaction: Callable[[], Any], outbox: Any, millrace_client: Client) -> None:
    with contextlib.suppress(KeyError), transaction() as connection:
        connection.execute(*outbox.insert("sales", "rolled back"))
        length.using(outbox=connection).enqueue("rolled back")
        raise KeyError
    with transaction() as connection:
        connection.execute(*outbox.insert("sales", "100% :of $1"))
        handle = length.using(outbox=connection).using(priority="high").enqueue("four")
    assert millrace_client.request("GET", "/v1/topics")["topics"] == []
    with transaction() as connection:
        assert [drain_outbox(connection, millrace_client) for _ in range(2)] == [2, 0]
    assert [message.text() for message in millrace_client.read("sales").messages] == ["100% :of $1"]
    with working(app):
        assert handle.result(60) == 4


@pytest.mark.parametrize(
    ("transaction", "outbox"),
    [
        (asyncpg_connection, AsyncpgOutbox()),
        (async_psycopg_connection, PsycopgOutbox()),
        (async_sqlalchemy_session, SQLAlchemyOutbox()),
    ],
)
def test_only_a_commit_publishes_in_async_code(
    transaction: Callable[[], Any], outbox: Any, millrace_client: Client
) -> None:
    async def main() -> None:
        with contextlib.suppress(KeyError):
            async with transaction() as connection:
                await connection.execute(*outbox.insert("sales", "rolled back"))
                await length.using(outbox=connection).aenqueue("rolled back")
                raise KeyError
        async with transaction() as connection:
            await connection.execute(*outbox.insert("sales", "committed"))
            handle = await length.using(outbox=connection).aenqueue("four")
            with pytest.raises(TypeError, match="is asynchronous"):
                length.using(outbox=connection).enqueue("never awaited")
        with pytest.raises(TimeoutError, match="relay"):
            await handle.aresult(0.05)
        async with transaction() as connection:
            assert [await adrain_outbox(connection, millrace_client) for _ in range(2)] == [2, 0]
        with working(app):
            assert await handle.aresult(60) == 4

    asyncio.run(main())
    assert [message.text() for message in millrace_client.read("sales").messages] == ["committed"]


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)


@pytest.fixture
def orders(db: psycopg.Connection) -> Iterator[None]:
    """Makes the outbox refuse a row that comes before its order."""
    db.execute("CREATE TABLE orders (id int PRIMARY KEY)")
    db.execute("CREATE FUNCTION has_order() RETURNS boolean LANGUAGE sql AS 'SELECT EXISTS (SELECT FROM orders)'")
    db.execute("ALTER TABLE millrace_outbox ADD CHECK (has_order())")
    yield
    db.execute("DROP FUNCTION has_order CASCADE; DROP TABLE orders")


@pytest.mark.usefixtures("orders")
@pytest.mark.parametrize("as_task", [False, True])
def test_sqlalchemy_sends_pending_changes_first(db: psycopg.Connection, as_task: bool) -> None:
    with sqlalchemy_session() as session:
        session.add(Order(id=1))
        if as_task:
            length.using(outbox=session).enqueue("")
        else:
            session.execute(*SQLAlchemyOutbox().insert("sales", ""))
    assert not is_empty(db)


@pytest.mark.usefixtures("orders")
def test_sqlalchemy_sends_pending_changes_first_in_async_code(db: psycopg.Connection) -> None:
    async def main() -> None:
        async with async_sqlalchemy_session() as session:
            session.add(Order(id=1))
            await length.using(outbox=session).aenqueue("")

    asyncio.run(main())
    assert not is_empty(db)


@pytest.mark.usefixtures("orders")
def test_sqlalchemy_can_enqueue_during_a_flush(db: psycopg.Connection) -> None:
    with sqlalchemy_session() as session:
        sqlalchemy.event.listen(session, "after_flush", lambda *_: length.using(outbox=session).enqueue(""))
        session.add(Order(id=1))
    assert not is_empty(db)


@pytest.mark.parametrize("table", ["millrace_outbox", "user.order"])
def test_sqlalchemy_finds_the_table_from_a_tenants_connection(db: psycopg.Connection, table: str) -> None:
    db.execute('CREATE SCHEMA IF NOT EXISTS "user";' + outbox_schema("--table", table))
    engine = sqlalchemy.create_engine("postgresql+psycopg://", poolclass=sqlalchemy.NullPool)
    with engine.execution_options(schema_translate_map={None: "tenant", "user": "tenant"}).begin() as connection:
        assert connection.execute(*SQLAlchemyOutbox(table=table).insert("sales", "")).rowcount == 1


def test_the_relay_publishes_what_a_client_would(db: psycopg.Connection, millrace_client: Client, relay: Relay) -> None:
    messages: list[tuple[object, dict[str, Any]]] = [
        ({"é": "\0", "order": uuid4()}, {"key": uuid4(), "id": 17, "headers": {"type": "sale", "raw": b"\xff"}}),
        (b"\xff\0", {"key": b"\xfe", "id": uuid4(), "priority": "high", "job_timeout": 5, "max_attempts": 3}),
        ("null", {"key": "", "id": 'é"', "ttl": "1h", "delay": -1}),
        ("", {"id": "empty"}),
    ]
    millrace_client.ensure_queue("relayed", "q")
    for value, options in messages:
        db.execute(*PsycopgOutbox().insert("relayed", value, **options))
        millrace_client.publish("direct", value, **options)
    with relay():
        until(lambda: is_empty(db))
    relayed, direct = (
        {m.value: (m.key, m.headers, m.priority, m.tombstone) for m in millrace_client.read(topic).messages}
        for topic in ("relayed", "direct")
    )
    assert relayed == direct and len(direct) == len(messages)


def test_a_delay_counts_from_the_insert(db: psycopg.Connection, millrace_client: Client, relay: Relay) -> None:
    millrace_client.ensure_queue("sales", "q")
    earliest = datetime.now(UTC) + timedelta(days=1)
    db.execute(*PsycopgOutbox().insert("sales", "later", id="later", delay="1d"))
    latest = datetime.now(UTC) + timedelta(days=1, milliseconds=1)
    with relay():
        until(lambda: is_empty(db))
    status = millrace_client.status("sales", "q", "later")
    assert status.state == "delayed" and status.next_attempt and earliest <= status.next_attempt <= latest


def test_each_row_gets_an_id() -> None:
    rows = [PsycopgOutbox().insert("sales", "same", id=id)[1][1] for id in (None, None, "")]
    assert len({json.loads(row)["id"] for row in rows} - {""}) == 3


def test_another_table(db: psycopg.Connection, millrace_client: Client) -> None:
    db.execute("CREATE SCHEMA app;" + outbox_schema("--table", "app.order"))
    db.execute(*PsycopgOutbox(table="app.order").insert("sales", "event"))
    assert drain_outbox(db, millrace_client, table="app.order") == 1


def test_draining_keeps_a_refused_row(db: psycopg.Connection, millrace_client: Client) -> None:
    for value in "first", "second":
        db.execute(*PsycopgOutbox().insert("sales", value, id="same"))
    with pytest.raises(MillraceError, match="ID_CONFLICT"):
        drain_outbox(db, millrace_client)
    assert db.execute("SELECT FROM millrace_outbox").rowcount == 1


def test_bad_input_raises_before_the_commit(db: psycopg.Connection) -> None:
    for table in "", "a.b.c", 'x"; --', "Outbox", "outbox\n", "x" * 56:
        with pytest.raises(ValueError, match="TABLE"):
            PsycopgOutbox(table=table)
    for topic in "", "..", "two words", "sales\n", "x" * 201:
        with pytest.raises(ValueError, match="topic"):
            PsycopgOutbox().insert(topic, "value")
    bad: dict[str, Any] = {"id": "é" * 128, "priority": "urgent", "max_attempts": 0, "job_timeout": -1}
    for name, value in bad.items():
        with pytest.raises(ValueError, match=name):
            PsycopgOutbox().insert("sales", "value", **{name: value})
    for outside in True, sqlalchemy.create_engine("postgresql+psycopg://"):
        with pytest.raises(TypeError, match="connection or session"):
            length.using(outbox=outside).enqueue("")
    with pytest.raises(TypeError, match="not asynchronous"):
        asyncio.run(length.using(outbox=db).aenqueue(""))

    async def with_a_pool() -> None:
        async with asyncpg.create_pool(min_size=1) as pool:
            await length.using(outbox=pool).aenqueue("")

    with pytest.raises(TypeError, match="not a Pool"):
        asyncio.run(with_a_pool())
    assert is_empty(db)


def test_the_limits_of_the_protocol_apply_before_the_commit(db: psycopg.Connection, millrace_client: Client) -> None:
    def at_the_limits(excess: int) -> dict[str, dict[str, Any]]:
        return {
            "key": {"key": "é" * 32767 + "x" * excess},
            "name of a header": {"headers": {"x" * (255 + excess): ""}},
            "headers": {"id": "1", "job_timeout": 1, "max_attempts": 1, "headers": {"h": bytes(65478 + excess)}},
            "delay": {"delay": timedelta(days=3650, milliseconds=excess)},
        }

    for name, options in at_the_limits(1).items():
        with pytest.raises(ValueError, match=name):
            PsycopgOutbox().insert("sales", "value", **options)
    for size in 50 << 20, (50 << 20) + 1:
        with pytest.raises(ValueError, match="message"):
            PsycopgOutbox().insert("sales", bytes(size))
    for options in at_the_limits(0).values():
        db.execute(*PsycopgOutbox().insert("sales", "value", **options))
    assert drain_outbox(db, millrace_client) == 4


def test_a_handle_waits_for_the_relay(db: psycopg.Connection, relay: Relay) -> None:
    handle, later = length.using(outbox=db).enqueue("four"), length.using(outbox=db, delay="1d").enqueue("")
    assert app.handle(handle.id) == handle != later
    with pytest.raises(MillraceError, match="still in the outbox"):
        handle.cancel()
    with pytest.raises(TimeoutError):
        handle.result(0.1)
    with relay(), working(app):  # the relay waits for the worker to create the topic
        assert handle.result(60) == app.handle(handle.id).result(60) == 4
        until(lambda: is_empty(db))
    assert (handle.status().state, later.status().state, later.cancel().state) == ("acked", "delayed", "cancelled")
    with pytest.raises(TaskFailed, match="cancelled"):
        app.handle(later.id).result(60)


@pytest.mark.parametrize("id", ["", "order: 1/é:2"])
def test_a_result_is_found_after_a_long_wait(db: psycopg.Connection, millrace_client: Client, id: str) -> None:
    with hours_ago(30):
        handle = (length.using(id=id) if id else length).using(outbox=db).enqueue("four")
    with working(app):
        bury(length.enqueue)
        drain_outbox(db, millrace_client)
        handle.result(60)
    forget_ids("tasks.default", id or handle.id.split(":")[1])
    assert app.handle(handle.id).result(60) == 4


@pytest.mark.parametrize("delay", [0, "1d"])
def test_a_handle_ignores_another_call_with_its_id(db: psycopg.Connection, millrace_client: Client, delay: Any) -> None:
    call = length.using(id="order", delay=delay)
    first = call.enqueue("four")
    repeat = call.using(outbox=db).enqueue("four")
    assert drain_outbox(db, millrace_client) == 1
    other = call.using(outbox=db).enqueue("seventeen")
    assert repeat != other
    for handle in other, app.handle(other.id):
        for _ in range(2):  # the second attempt only asks the queue
            with pytest.raises(MillraceError, match="still in the outbox"):
                handle.cancel()
    with pytest.raises(MillraceError, match="UNKNOWN_JOB"):
        millrace_client.status("tasks.default", "workers", other.id)
    statuses = first.status(), repeat.status(), millrace_client.status("tasks.default", "workers", repeat.id)
    assert len({(status.offset, status.ticket) for status in statuses}) == 1


def test_each_use_of_an_id_has_its_own_result(db: psycopg.Connection, millrace_client: Client) -> None:
    call = length.using(id="order", outbox=db)
    with working(app):
        first, repeat = call.enqueue("four"), call.enqueue("four")
        drain_outbox(db, millrace_client)
        assert first.result(60) == repeat.result(60) == 4
        other = call.enqueue("seventeen")
        with pytest.raises(TimeoutError, match="relay"):
            other.result(0.2)
        forget_ids("tasks.default", "order")
        drain_outbox(db, millrace_client)
        assert [app.handle(handle.id).result(60) for handle in (first, other)] == [4, 9]
    assert [millrace_client.status("tasks.default", "workers", h.id).offset for h in (first, other)] == [0, 1]


@pytest.mark.parametrize("id", ["", "17", "order: 1/é:2+~%41", "é" * 127], ids=["none", "number", "escaped", "longest"])
def test_the_broker_decodes_the_id_of_a_handle(
    db: psycopg.Connection, millrace_client: Client, relay: Relay, id: str
) -> None:
    length.enqueue("earlier")
    handle = (length.using(id=id) if id else length).using(outbox=db).enqueue("four")
    drain_outbox(db, millrace_client)
    assert millrace_client.status("tasks.default", "workers", handle.id).offset == 1
    # The fixture `relay` has set the broker's address.
    subprocess.run(["millrace", "jobs", "cancel", "workers", "tasks.default", "--id", handle.id], check=True)
    assert handle.status().state == "cancelled"


def test_one_trace_leads_through_the_outbox_and_a_retry_to_an_event(db: psycopg.Connection, relay: Relay) -> None:
    exporter.clear()
    client = Client(hook=Tracing())
    client.ensure_queue("invoices", "mail")
    with tracer.start_as_current_span("request"), db.transaction():
        handle = bill.using(outbox=db).enqueue()
        db.execute(*PsycopgOutbox(hook=Tracing()).insert("invoices", "ordered"))
    with working(traced_app), relay():
        until(lambda: is_empty(db))
        client.wait("tasks.default", "workers", handle.published, timeout=60)
    stop = threading.Event()
    missing = {"ordered", "billed"}  # the worker's event can overtake the one from the outbox

    def mail(text: str) -> None:
        missing.discard(text)
        if not missing:
            stop.set()

    client.work("invoices", "mail", lambda job: mail(job.text()), stop=stop)

    assert [span.status.is_ok for span in named("process tasks.default")] == [False, True]
    assert sorted(ancestry(span) for span in named("process invoices")) == [
        ["request", "send invoices", "process invoices"],
        ["request", "send tasks.default", "process tasks.default", "send invoices", "process invoices"],
    ]
