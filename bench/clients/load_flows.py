"""One side of the benchmark of flows in Python: load_flows.py URL. A Redis URL selects Celery.

Its protocol and its rates are those of load_flows.mjs. Each side's own worker command imports this module.
"""

import json
import os
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import millrace

URL = os.environ.get("BENCH_URL") or sys.argv[1]
PARTS = 1000
STEPS = 100
PROCESSES = 4
TIMEOUT = 120  # seconds
QUEUE = "flows"  # the workers of load_tasks.py serve the default queues of the same brokers


class Side(NamedTuple):
    app: object
    command: list[str]
    version: str
    batch: Callable[[], int]  # returns how many parts the callback saw
    chain: Callable[[], int]  # returns how many steps ran


def with_millrace() -> Side:
    app = millrace.Tasks(millrace.Client(URL), prefix=QUEUE)

    @app.task(name="part")
    def part() -> None:
        pass

    @app.task(name="callback")
    def callback() -> int:
        return sum(part.state == "acked" for part in millrace.current_job().parts)

    @app.task(name="split")
    def split() -> millrace.Batch[int]:
        return millrace.Batch([part.bind() for _ in range(PARTS)], callback.bind())

    @app.task(name="step")
    def step(number: int) -> int | millrace.Then[int]:
        return number if number == STEPS else millrace.Then(step.bind(number + 1))

    return Side(
        app,
        ["millrace", "load_flows"],
        "millrace-client",
        batch=lambda: split.enqueue().result(TIMEOUT),
        chain=lambda: step.enqueue(1).result(TIMEOUT),
    )


def with_celery() -> Side:
    import celery

    app = celery.Celery(broker=URL, backend=URL)
    app.conf.task_default_queue = QUEUE

    def do_nothing() -> None:
        pass

    def count(results: list[None]) -> int:
        return len(results)

    def add_one(done: int) -> int:
        return done + 1

    part = app.task(name="part")(do_nothing)
    callback = app.task(name="callback")(count)
    step = app.task(name="step")(add_one)
    return Side(
        app,
        ["celery", "--quiet", "--app", "load_flows", "worker", "--pool", "prefork"],
        f"Celery {celery.__version__}",
        batch=lambda: celery.chord([part.s() for _ in range(PARTS)])(callback.s()).get(TIMEOUT),
        chain=lambda: celery.chain([step.s() for _ in range(STEPS)]).delay(0).get(TIMEOUT),
    )


side = with_celery() if URL.startswith("redis:") else with_millrace()
app = side.app


def turn(load: str, seconds: float) -> float:
    run, expected = (side.batch, PARTS) if load == "batch" else (side.chain, STEPS)
    began = time.monotonic()
    flows = 0
    while flows == 0 or time.monotonic() - began < seconds:
        if (result := run()) != expected:
            sys.exit(f"the result of a {load} is {result}")
        flows += 1
    return flows / (time.monotonic() - began)


if __name__ == "__main__":
    command = [sys.executable, "-m", *side.command, "--concurrency", str(PROCESSES)]
    subprocess.Popen(command, cwd=Path(__file__).parent, env={**os.environ, "BENCH_URL": URL}, stdout=sys.stderr)
    turn("chain", 0)  # waits for the worker
    print(json.dumps({"version": side.version}), flush=True)
    for request in map(json.loads, sys.stdin):
        print(json.dumps({"rate": turn(request["load"], request["seconds"])}), flush=True)
