"""The worker command. Django's management command shares its flags and its loop."""

import argparse
import functools
import importlib
import logging
import math
import os
import re
import sys
import threading
import time
from collections.abc import Collection
from concurrent.futures import ThreadPoolExecutor, wait

from ._durations import seconds
from ._errors import MillraceError
from ._log import QueuedHandler
from ._pool import Processes
from ._queues import QUEUE, Queues
from ._runner import Handler
from ._schedules import Schedules, keep_in_sync
from ._signals import stop_on_signal
from ._tasks import Tasks
from ._threads import Callback, log
from ._types import Job


# argparse names these three in its errors.
def count(text: str) -> int:
    if int(text) < 1:
        raise ValueError(text)
    return int(text)


def duration(text: str) -> float:
    if seconds(text) < 0:
        raise ValueError(text)
    return seconds(text)


def queue(text: str) -> tuple[str, int | None]:
    name, equals, number = text.partition("=")
    return name, count(number) if equals else None


def _size(text: str) -> int:
    match = re.fullmatch(r"([1-9]\d*)(MiB|GiB)", text)
    if not match:
        raise argparse.ArgumentTypeError("give a size such as 500MiB or 2GiB")
    return int(match[1]) << (20 if match[2] == "MiB" else 30)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument
    add("--queue", type=queue, action="append", metavar="NAME[=N]", help="repeat for each queue (default: all)")
    add("--concurrency", type=count, metavar="N", help="jobs at a time in each queue (default: CPUs / queues)")
    add("--threads", action="store_true", help="run tasks on threads instead of in processes")
    add("--timeout", type=duration, help="how long a task may run (default: no limit)")
    add("--drain-timeout", type=duration, default="30s", help="how long tasks may run after a stop (default: 30s)")
    add("--max-jobs", type=count, metavar="N", help="replace a process after this many jobs")
    add("--max-memory", type=_size, metavar="SIZE", help="replace a process that is larger after a job")


def configure_logging() -> None:
    """Does nothing if the application has done it."""
    if not log.hasHandlers():
        layout = "%(asctime)s %(levelname)s %(name)s[%(process)d] %(message)s"
        redirected = sys.stderr is not sys.__stderr__ or sys.__stderr__ is None
        handler = logging.StreamHandler() if redirected else QueuedHandler(sys.stderr.fileno())
        logging.basicConfig(level=logging.INFO, format=layout, handlers=[handler])


def serve(
    queues: Queues,
    names: Collection[str],
    schedules: Schedules,
    handler: Handler,
    setup: Callback,
    args: argparse.Namespace,
) -> None:
    """Runs a worker for each queue, until a signal comes or one of them fails."""
    if args.threads and (args.max_jobs or args.max_memory):
        sys.exit("--max-jobs and --max-memory replace processes, so they cannot be used with --threads")
    chosen = dict(args.queue or dict.fromkeys(sorted(names)))
    if not chosen:
        sys.exit("there is no queue to serve: import the modules with the tasks, or give --queue")
    cpus = len(os.sched_getaffinity(0)) if sys.platform == "linux" else os.cpu_count() or 1
    processes = Processes(max_jobs=args.max_jobs, max_memory=args.max_memory, initializer=setup)
    stop = threading.Event()

    def work(name: str) -> None:
        concurrency = chosen[name] or args.concurrency or math.ceil(cpus / len(chosen))
        log.info("serving %s, %d at a time", queues.topic(name), concurrency)
        queues.client.work(
            queues.topic(name),
            QUEUE,
            handler,
            concurrency=concurrency,
            processes=False if args.threads else processes,
            timeout=args.timeout,
            drain_timeout=args.drain_timeout,
            create=False,
            stop=stop,
        )

    try:
        for name in chosen:
            _prepare(queues, name)
        keep_in_sync(queues, chosen, schedules, stop)
        with stop_on_signal() as signalled, ThreadPoolExecutor(len(chosen)) as threads:
            try:
                workers = [threads.submit(work, name) for name in chosen]
                while not signalled() and not wait(workers, 0.05).done:
                    pass
            finally:
                stop.set()
        for worker in workers:
            worker.result()
    except MillraceError as error:
        sys.exit(str(error))


def _prepare(queues: Queues, name: str) -> None:
    """Outlasts an outage, as a running worker does."""
    while True:
        try:
            return queues.prepare(name)
        except MillraceError as error:
            if not error.retriable:
                raise
            log.warning("cannot prepare %s, retrying: %s", queues.topic(name), error)
            time.sleep(1)


@functools.cache
def _load(target: str) -> Tasks:
    module, _, attribute = target.partition(":")
    members = vars(importlib.import_module(module))
    apps = {value for name, value in members.items() if attribute in ("", name) and isinstance(value, Tasks)}
    if len(apps) != 1:
        sys.exit(f"{target} has {len(apps)} Tasks objects; name one as MODULE:ATTRIBUTE")
    configure_logging()
    return apps.pop()


def _run(target: str, job: Job) -> object:
    return _load(target)._run(job)


def main() -> None:
    parser = argparse.ArgumentParser("millrace-worker", description="Runs tasks until SIGTERM or SIGINT.")
    parser.add_argument("target", metavar="MODULE[:ATTRIBUTE]", help="the module with the Tasks object")
    add_arguments(parser)
    args = parser.parse_args()
    sys.path.insert(0, os.getcwd())
    load = functools.partial(_load, args.target)
    app = load()
    serve(app._queues, app._queue_names, app._schedules, functools.partial(_run, args.target), load, args)
