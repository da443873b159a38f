"""One side of the benchmark of the Python client: load.py Client|AsyncClient|dramatiq URL.

Its protocol and its jobs are those of load.mjs. Workers run in a process of their own.
"""

import asyncio
import contextlib
import itertools
import json
import multiprocessing
import platform
import sys
import threading
import time
import uuid
from collections.abc import Awaitable, Callable, Iterator
from multiprocessing.connection import Connection

import dramatiq
from dramatiq.brokers.redis import RedisBroker
from dramatiq.results import Results
from dramatiq.results.backends import RedisBackend

import millrace

DATA = {"text": "x" * 89}
BULK = 1000
Handler = Callable[[object], str | None]

processes = multiprocessing.get_context("forkserver")
processes.set_forkserver_preload(["millrace", "dramatiq.brokers.redis", "dramatiq.results.backends"])


def new_id() -> str:
    return uuid.uuid4().hex


class Blocking:
    def __init__(self, url: str, name: str, results: bool) -> None:
        self.name = name
        self.client = millrace.Client(url)
        self.client.ensure_queue(name, "q")

    async def add(self) -> None:
        self.client.publish(self.name, DATA, id=new_id())

    async def add_many(self, count: int) -> None:
        self.client.publish_many(self.name, [DATA] * count, ids=[new_id() for _ in range(count)])

    async def round_trip(self) -> None:
        job = self.client.publish(self.name, DATA, id=new_id())
        assert self.client.wait(self.name, "q", job, timeout=30).result == "ok"

    def work(self, handler: Handler, concurrency: int) -> None:
        self.client.work(self.name, "q", lambda job: handler(job.json()), concurrency=concurrency)


class Async:
    def __init__(self, url: str, name: str, results: bool) -> None:
        self.name = name
        self.client = millrace.AsyncClient(url)
        millrace.Client(url).ensure_queue(name, "q")

    async def add(self) -> None:
        await self.client.publish(self.name, DATA, id=new_id())

    async def add_many(self, count: int) -> None:
        await self.client.publish_many(self.name, [DATA] * count, ids=[new_id() for _ in range(count)])

    async def round_trip(self) -> None:
        job = await self.client.publish(self.name, DATA, id=new_id())
        assert (await self.client.wait(self.name, "q", job, timeout=30)).result == "ok"

    def work(self, handler: Handler, concurrency: int) -> None:
        async def handle(job: millrace.Job) -> str | None:
            return handler(job.json())

        asyncio.run(self.client.work(self.name, "q", handle, concurrency=concurrency))


class Dramatiq:
    def __init__(self, url: str, name: str, results: bool) -> None:
        self.backend = RedisBackend(url=url)
        self.broker = RedisBroker(url=url, namespace=name)
        self.broker.add_middleware(Results(backend=self.backend, store_results=results))
        self.actor = dramatiq.actor(lambda data: self.handler(data), actor_name="job", broker=self.broker)

    async def add(self) -> None:
        self.actor.send(DATA)

    async def add_many(self, count: int) -> None:
        for _ in range(count):  # its group() does the same
            self.actor.send(DATA)

    async def round_trip(self) -> None:
        assert self.actor.send(DATA).get_result(backend=self.backend, block=True, timeout=30_000) == "ok"

    def work(self, handler: Handler, concurrency: int) -> None:
        self.handler: Handler = handler
        dramatiq.Worker(self.broker, worker_threads=concurrency).start()
        threading.Event().wait()


Queue = Blocking | Async | Dramatiq
SIDES: dict[str, type[Queue]] = {"Client": Blocking, "AsyncClient": Async, "dramatiq": Dramatiq}


def open_queue(name: str, results: bool) -> Queue:
    return SIDES[sys.argv[1]](sys.argv[2], name, results)


def answer_jobs(name: str) -> None:
    open_queue(name, True).work(lambda _: "ok", 1)


def count_jobs(name: str, concurrency: int, marks: tuple[int, int], times: Connection) -> None:
    """Reports the times at which two numbers of jobs have started."""
    numbers = itertools.count(1)

    def handler(_: object) -> None:
        if next(numbers) in marks:
            times.send(time.monotonic())

    open_queue(name, False).work(handler, concurrency)


@contextlib.contextmanager
def running(target: Callable[..., None], *args: object) -> Iterator[None]:
    process = processes.Process(target=target, args=args)
    process.start()
    try:
        yield
    finally:
        process.kill()
        process.join()


async def repeat(step: Callable[[], Awaitable[None]], seconds: float) -> float:
    began = time.monotonic()
    count = 0
    while time.monotonic() < began + seconds:
        await step()
        count += 1
    return count / (time.monotonic() - began)


work_rates: dict[int, float] = {}  # by concurrency; a turn gets as many jobs as the one before would have finished


async def turn(load: str, concurrency: int, seconds: float) -> float:
    name = "n" + new_id()
    queue = open_queue(name, load == "result")
    await queue.add()  # connects
    if load == "enqueue":
        return await repeat(queue.add, seconds)
    if load == "bulk":
        return BULK * await repeat(lambda: queue.add_many(BULK), seconds)
    if load == "result":
        with running(answer_jobs, name):
            await queue.round_trip()
            return await repeat(queue.round_trip, seconds)
    count = max(50, round(work_rates.get(concurrency, 1000) * seconds))
    margin = 4 * concurrency  # the start and the end are not measured
    await queue.add_many(count + 2 * margin)
    times, sender = processes.Pipe(duplex=False)
    with running(count_jobs, name, concurrency, (margin, margin + count), sender):
        sender.close()
        began = times.recv()
        work_rates[concurrency] = count / (times.recv() - began)
    return work_rates[concurrency]


if __name__ == "__main__":
    print(json.dumps({"version": f"dramatiq {dramatiq.__version__}, Python {platform.python_version()}"}), flush=True)
    for line in sys.stdin:
        print(json.dumps({"rate": asyncio.run(turn(**json.loads(line)))}), flush=True)
