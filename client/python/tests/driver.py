"""Calls the client for test/testenv/behavior/sdk_driver_test.go, which describes the protocol."""

import asyncio
import contextlib
import functools
import itertools
import json
import logging
import socketserver
import sys
import threading
from base64 import b64decode, b64encode
from collections.abc import Awaitable, Iterable, Sequence
from concurrent.futures import Future, wait
from dataclasses import asdict
from typing import Any

import millrace

Fields = dict[str, Any]
Results = Sequence[millrace.Published | BaseException]


def line(m: millrace.Message) -> Fields:
    return {"partition": m.partition, "offset": m.offset, "key": m.key, "value_base64": b64encode(m.value).decode()}


def finish(end: Fields) -> object:
    match end["verb"]:
        case "fail":
            raise ValueError(end["text"])
        case "cause":
            raise RuntimeError("wrapped") from ValueError(end["text"])
        case "retry":
            raise millrace.RetryIn(end["seconds"], end["text"])
        case "snooze":
            raise millrace.Snooze(end["seconds"], end["text"])
        case "dead":
            raise millrace.Dead(end["text"])
        case "then":
            *also, step = [millrace.Step(value, topic=end.get("topic")) for value in end["steps"]]
            return millrace.Then(step, also=also)
        case "batch":
            *parts, callback = [millrace.Step(value) for value in end["steps"]]
            return millrace.Batch(parts, callback, allow_failed_parts=True)
        case "release":
            raise millrace.Release
    return b64decode(end["bytes"]) if "bytes" in end else end["text"] or None


def finish_set(ends: list[Fields]) -> list[object]:
    def entry(end: Fields) -> object:
        try:
            return finish(end)
        except Exception as error:
            return error

    for end in ends:
        if end["verb"] == "fail_set":
            raise ValueError(end["text"])
    return [entry(end) for end in ends]


async def gather[T](calls: Iterable[Awaitable[T]]) -> list[T | BaseException]:
    return await asyncio.gather(*calls, return_exceptions=True)


def publish_bulk(client: millrace.Client, messages: list[Fields]) -> Results:
    try:
        return client.publish_many("t", [millrace.Outgoing(b64decode(m["bytes"]), **m["options"]) for m in messages])
    except millrace.BatchError as error:
        return error.results


def publish_each(urls: list[str], messages: list[Fields]) -> Results:
    client = millrace.AsyncClient(urls, timeout=10)
    return asyncio.run(gather(client.publish("t", b64decode(m["bytes"]), **m["options"]) for m in messages))


@functools.cache
def kept_client(*urls: str) -> millrace.Client:
    return millrace.Client(urls, timeout=10)


def consume(client: millrace.Client, a: Fields) -> None:
    logging.disable(logging.WARNING)  # the other workers print no traceback for a failure either
    numbers = itertools.count(1)
    stop = threading.Event()

    def handle(job: millrace.Job) -> object:
        if next(numbers) == a["deliveries"]:
            stop.set()
        is_first = job.attempt == 1 and job.value != a["step"].encode()
        return finish(a["end"]) if is_first else None

    if a["size"]:
        client.work_many("t", a["queue"], lambda jobs: [handle(job) for job in jobs], size=a["size"], stop=stop)
    else:
        client.work("t", a["queue"], handle, concurrency=a["concurrency"], stop=stop)


def replay(client: millrace.Client, bytes_wanted: int) -> None:
    for page in client.follow("t"):
        bytes_wanted -= sum(len(m.value) for m in page.messages)
        if bytes_wanted <= 0:
            return


def administer(client: millrace.Client, method: str, a: Fields) -> object:
    match method:
        case "ensure_topic":
            return asdict(client.ensure_topic(**a))
        case "describe_queue":
            return asdict(client.describe_queue("t", **a))
        case "pause_queue":
            client.pause_queue("t", **a, wait=True)
        case "resume_queue":
            client.resume_queue("t", **a)
        case "redrive_queue":
            return asdict(client.redrive_queue("t", **a))
        case "list_schedules":
            return [schedule.name for schedule in client.list_schedules("t")]
        case "delete_schedule":
            return client.delete_schedule("t", **a)
        case "await_reply":
            try:
                return client.wait("t", a["queue"], millrace.Published(**a["job"]), require_worker=True).ended
            except millrace.NoWorkerError:
                return False
    return None


class Call(socketserver.StreamRequestHandler):
    disable_nagle_algorithm = True

    def send(self, **event: object) -> None:
        self.wfile.write(json.dumps(event, default=lambda time: time.isoformat()).encode() + b"\n")

    def handle(self) -> None:
        call = json.loads(self.rfile.readline())
        self.urls = call["urls"]
        try:
            kept = contextlib.nullcontext(kept_client(*self.urls)) if call["keep"] else None
            with kept or millrace.Client(self.urls, timeout=10) as client:
                self.send(returned=self.run(client, call["method"], call["args"]))
        except (millrace.MillraceError, TimeoutError) as error:
            self.send(error=str(error))

    def run(self, client: millrace.Client, method: str, a: Fields) -> object:
        value = b64decode(a["bytes"]) if "bytes" in a else a.get("text")
        match method:
            case "publish":
                return asdict(client.publish("t", value, **a["options"]))
            case "publish_many":
                results = publish_bulk(client, a["messages"]) if a["bulk"] else publish_each(self.urls, a["messages"])
                return [{"error": str(r)} if isinstance(r, BaseException) else asdict(r) for r in results]
            case "wait_many":
                jobs = [millrace.Published(**job) for job in a["jobs"]]
                shared = millrace.AsyncClient(self.urls, timeout=10)
                statuses = asyncio.run(gather(shared.wait("t", a["queue"], job) for job in jobs))
                return [{"error": str(s)} if isinstance(s, BaseException) else asdict(s) for s in statuses]
            case "ask":
                if "async" in sys.argv:
                    call = millrace.AsyncClient(self.urls).ask("t", "q", value, timeout=a["timeout"], **a["options"])
                    return b64encode(asyncio.run(call)).decode()
                return b64encode(client.ask("t", "q", value, timeout=a["timeout"], **a["options"])).decode()
            case "schedule":
                client.ensure_schedule("t", a["options"]["key"], value, every=1, **a["options"])
            case "request":
                return client.request(**a)
            case "declare":
                return client.ensure_queue("t", "q", **a)
            case "read":
                page = client.read("t", **a)
                return {"messages": [line(m) for m in page.messages], "cursor": page.cursor}
            case "follow":
                for page in client.follow("t"):
                    for m in page.messages:
                        self.send(message=line(m))
            case "status":
                job = a["job"] if isinstance(a["job"], str) else millrace.Published(**a["job"])
                if a.get("cancel"):
                    return asdict(client.cancel("t", a["queue"], job))
                try:
                    if a["wait"]:
                        return asdict(client.wait("t", a["queue"], job, timeout=a["wait"]))
                except TimeoutError:
                    pass
                if a.get("follow"):
                    return asdict(client.status("t", a["queue"], job, follow=True))
                return asdict(client.status("t", a["queue"], job))
            case "work":
                self.work(client, a)
            case "consume":
                consume(client, a)
            case "replay":
                replay(client, **a)
            case _:
                return administer(client, method, a)
        return None

    def work(self, client: millrace.Client, options: Fields) -> None:
        numbers = itertools.count(1)
        ends: dict[int, Future[Fields]] = {}
        jobs: dict[int, millrace.Job] = {}
        stop = threading.Event()

        def listen() -> None:
            for end in map(json.loads, self.rfile):
                if end["verb"] == "stop":
                    stop.set()
                elif end["verb"] == "progress":
                    jobs[end["job"]].progress(end["text"])
                else:
                    ends[end["job"]].set_result(end)

        def start(job: millrace.Job, set_size: int = 0) -> int:
            n = next(numbers)
            ends[n] = Future()
            jobs[n] = job
            parts = [{"state": part.state, "result": part.result} for part in job.parts]
            self.send(job=n, attempt=job.attempt, message=line(job), parts=parts, set_size=set_size)
            return n

        def plain(job: millrace.Job) -> object:
            n = start(job)
            while not wait([ends[n]], 0.02).done:
                if job.cancelled.is_set():
                    self.send(cancelled=n)
                    break
            return finish(ends[n].result())

        async def coroutine(job: millrace.Job) -> object:
            n = start(job)
            end = asyncio.wrap_future(ends[n])
            while not end.done():
                try:
                    await asyncio.shield(end)
                except asyncio.CancelledError:
                    self.send(cancelled=n)
            return finish(end.result())

        def plain_set(jobs: list[millrace.Job]) -> list[object]:
            started = [ends[start(job, len(jobs))] for job in jobs]
            return finish_set([end.result() for end in started])

        async def coroutine_set(jobs: list[millrace.Job]) -> list[object]:
            started = [asyncio.wrap_future(ends[start(job, len(jobs))]) for job in jobs]
            while not all(end.done() for end in started):
                with contextlib.suppress(asyncio.CancelledError):  # as plain_set, it ignores its cancellation
                    await asyncio.wait(started)
            return finish_set([end.result() for end in started])

        options["create"] = "match" in options
        threading.Thread(target=listen, daemon=True).start()
        if "size" in options:
            client.work_many("t", handler=coroutine_set if "async" in sys.argv else plain_set, stop=stop, **options)
        else:
            client.work("t", handler=coroutine if "async" in sys.argv else plain, stop=stop, **options)


socketserver.ThreadingTCPServer.request_queue_size = 128
with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Call) as server:
    print(server.server_address[1], flush=True)
    server.serve_forever()
