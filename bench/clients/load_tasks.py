"""One side of the benchmark of tasks: load_tasks.py URL. A Redis URL selects Celery.

Its protocol is that of load.mjs. Each side's own worker command imports this module.
"""

import json
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import celery

import millrace

URL = os.environ.get("BENCH_URL") or sys.argv[1]
TMP = Path(tempfile.gettempdir())  # compare.py gives each side its own
PROCESSES = 4
MARGIN = 32  # tasks at the start that are not measured, because Celery has prefetched 16


def await_file(name: str) -> None:
    deadline = time.monotonic() + 120
    while not (TMP / name).exists():
        if time.monotonic() > deadline:
            raise TimeoutError(name)
        time.sleep(0.01)


def step(mark: str = "", gate: str = "") -> None:
    """Empty, except for the few calls that record the time, or hold the processes while the queue fills."""
    if mark:
        (TMP / mark).with_suffix(".new").write_text(str(time.monotonic()))
        (TMP / mark).with_suffix(".new").rename(TMP / mark)
    if gate:
        await_file(gate)


if URL.startswith("redis:"):
    app = celery.Celery(broker=URL)
    enqueue = app.task(name="step")(step).delay
    COMMAND = ["celery", "--quiet", "--app", "load_tasks", "worker", "--pool", "prefork"]
else:
    app = millrace.Tasks(millrace.Client(URL))
    enqueue = app.task(name="step")(step).enqueue
    COMMAND = ["millrace", "load_tasks"]


def turn(number: int, count: int) -> float:
    gate, first, last = f"gate{number}", f"first{number}", f"last{number}"
    for process in range(PROCESSES):
        enqueue(f"held{number}-{process}", gate)
        await_file(f"held{number}-{process}")
    for mark in [""] * MARGIN + [first] + [""] * (count - 1) + [last]:
        enqueue(mark)
    (TMP / gate).touch()
    await_file(first)
    await_file(last)
    return count / (float((TMP / last).read_text()) - float((TMP / first).read_text()))


if __name__ == "__main__":
    command = [sys.executable, "-m", *COMMAND, "--concurrency", str(PROCESSES)]
    subprocess.Popen(command, cwd=Path(__file__).parent, env={**os.environ, "BENCH_URL": URL}, stdout=sys.stderr)
    print(json.dumps({"version": f"Celery {celery.__version__}"}), flush=True)
    rate = 1000.0
    for number, line in enumerate(sys.stdin):
        rate = turn(number, max(500, round(rate * json.loads(line)["seconds"])))
        print(json.dumps({"rate": rate}), flush=True)
