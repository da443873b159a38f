"""Measures the TypeScript and Python clients beside job libraries and Kafka's clients. make benchmarks runs it."""

import argparse
import contextlib
import json
import math
import os
import re
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from pathlib import Path
from statistics import median

HERE = Path(__file__).resolve().parent

Load = tuple[str, int]  # its name in the load scripts, and its concurrency
TYPESCRIPT_LOADS = [
    ("enqueue", 1),
    ("bulk", 1),
    ("work", 1),
    ("work", 100),
    ("result", 1),
]
TYPESCRIPT_TARGETS = {("work", 1): 1.2, ("result", 1): 1.2}  # least ratios to BullMQ with fsync
PYTHON_LOADS = [("enqueue", 1), ("bulk", 1), ("work", 1), ("work", 8), ("result", 1)]
BRIEF_TYPESCRIPT_LOADS = [("enqueue", 1), ("work", 1), ("work", 100)]
BRIEF_PYTHON_LOADS = [("enqueue", 1), ("work", 8)]
FLOW_LOADS = [("batch", 1), ("chain", 1)]
STREAM_LOAD = ("stream", 1)
KAFKA_WARM_UP_TURNS = 5  # for each of its clients
TITLES = {
    "enqueue": "enqueue, {} at a time",
    "bulk": "enqueue lists of 1,000",
    "work": "work, {} at a time",
    "tasks": "empty tasks, {} processes",
    "result": "enqueue and await the result",
    "batch": "batch of 1,000 empty parts, with a callback",
    "chain": "chain of 100 steps",
    "stream": "publish and read lists of 10,000",
}

cleanup = contextlib.ExitStack()


def start(*command: object) -> subprocess.Popen[str]:
    scratch = cleanup.enter_context(tempfile.TemporaryDirectory())  # a killed process leaves its files behind
    process = subprocess.Popen(
        [str(word) for word in command],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        env={"PATH": os.environ["PATH"], "PYTHONPATH": str(HERE.parents[1] / "client/python"), "TMPDIR": scratch},
        process_group=0,
    )

    def stop() -> None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()

    cleanup.callback(stop)
    return process


def start_server(ready: Callable[[], bool], *command: object) -> None:
    server = start(*command)
    while not ready():
        if server.poll() is not None:
            sys.exit(f"{command[0]} did not start")
        time.sleep(0.05)


def start_millrace(binary: str, data: Path) -> str:
    ports = data / "ports.json"
    flags = ["--listen", "127.0.0.1:0", "--api", "127.0.0.1:0", "--http", "off", "--log.level", "error"]
    start_server(ports.exists, binary, "server", "--data-dir", data / "millrace", "--port-file", ports, *flags)
    return f"http://{json.loads(ports.read_text())['api']}"


def start_redis(mode: str, data: Path) -> str:
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    log = data / mode / "log"
    log.parent.mkdir()
    log.touch()
    place = ["--bind", "127.0.0.1", "--port", port, "--dir", log.parent, "--logfile", log]
    storage = ["--save", "", "--appendonly", "yes", "--appendfsync", mode, "--auto-aof-rewrite-percentage", "0"]
    start_server(lambda: "Ready to accept" in log.read_text(), "redis-server", *place, *storage)
    return f"redis://127.0.0.1:{port}"


def cpu_ticks() -> tuple[int, int]:
    """Returns the CPU time that the host has taken from this machine, and all of its CPU time."""
    ticks = [int(word) for word in Path("/proc/stat").read_text().split()[1:9]]
    return ticks[-1], sum(ticks)


class Side:
    """A running load script, and the rates of its turns."""

    def __init__(self, *command: object) -> None:
        self._process = start(*command)
        self.version = self._read("version")
        self.rates: dict[Load, list[float]] = defaultdict(list)

    def _read(self, field: str) -> str:
        assert self._process.stdout
        return str(json.loads(self._process.stdout.readline() or sys.exit(f"{self._process.args!r} failed"))[field])

    def turn(self, load: Load, seconds: float) -> float:
        request = {"load": load[0], "concurrency": load[1], "seconds": seconds}
        print(json.dumps(request), file=self._process.stdin, flush=True)
        return float(self._read("rate"))


class Comparison:
    def __init__(self, loads: list[Load], ours: dict[str, Side], peer: str, peers: dict[str, Side]) -> None:
        self.loads = loads
        self.ours = ours
        self.peer = peer
        self.peers = peers  # by the appendfsync setting of their Redis
        self.targets: dict[Load, float] = {}  # least ratios to the peer with `always`

    def round(self, number: int, args: argparse.Namespace) -> None:
        """Round 0 only warms up."""
        sides = [*self.ours.values(), *self.peers.values()]
        for load in self.loads:
            for side in reversed(sides) if number % 2 else sides:
                if number:
                    side.rates[load].append(self.undisturbed_turn(side, load, args))
                else:
                    self.before_turn()
                    side.turn(load, args.seconds / 3)

    def undisturbed_turn(self, side: Side, load: Load, args: argparse.Namespace) -> float:
        """Repeats a turn by the rule of bench/peers/steal.go."""
        for _ in range(args.attempts):
            self.before_turn()
            stolen_before, all_before = cpu_ticks()
            rate = side.turn(load, args.seconds)
            stolen_after, all_after = cpu_ticks()
            if (stolen_after - stolen_before) / max(all_after - all_before, 1) < args.steal_limit:
                return rate
        sys.exit("the host took much of the CPU time in every attempt at a turn")

    def before_turn(self) -> None:
        pass

    def tables(self) -> str:
        text = ""
        for name, side in self.ours.items():
            header = [name, "jobs/s", *(f"ratio to {self.peer}, `{mode}`" for mode in self.peers)]
            text += f"| {' | '.join(header)} |\n{'|---' * len(header)}|\n"
            for load in self.loads:
                text += f"| {TITLES[load[0]].format(load[1])} | {median(side.rates[load]):,.0f} |"
                for peer in self.peers.values():
                    text += f" {ratio(side.rates[load], peer.rates[load])} |"
                text += "\n"
            text += "\n"
        return text

    def verdicts(self) -> str:
        text = ""
        for name, side in self.ours.items():
            for load, bound in self.targets.items():
                result = median(ratios(side.rates[load], self.peers["always"].rates[load]))
                verdict = "reached" if result >= bound else "missed"
                text += f"{name}, {TITLES[load[0]].format(load[1])}: {result:.2f}, target {bound}, {verdict}\n"
        return text


class FlowComparison(Comparison):
    """Its table has the time of one flow, and how many times as long the peer takes."""

    def __init__(self, name: str, ours: Side, peer: str, theirs: Side) -> None:
        super().__init__(FLOW_LOADS, {name: ours}, peer, {"always": theirs})

    def tables(self) -> str:
        ((name, ours),) = self.ours.items()
        theirs = self.peers["always"]
        text = f"| {name} | ms | {self.peer}, `always`, ms | ratio of the times |\n|---|---|---|---|\n"
        for load in self.loads:
            times = [f"{1000 / median(side.rates[load]):,.0f}" for side in (ours, theirs)]
            text += f"| {TITLES[load[0]]} | {' | '.join(times)} | {ratio(ours.rates[load], theirs.rates[load])} |\n"
        return text + "\n"


class StreamComparison(Comparison):
    def __init__(self, name: str, ours: Side, peer: str, theirs: Side) -> None:
        super().__init__([STREAM_LOAD], {name: ours}, peer, {"Kafka": theirs})

    def round(self, number: int, args: argparse.Namespace) -> None:
        if number == 0:
            self.peers["Kafka"].turn(STREAM_LOAD, KAFKA_WARM_UP_TURNS * args.seconds)
        super().round(number, args)

    def before_turn(self) -> None:
        os.sync()  # or millrace's flushes would wait for the write-back of Kafka's files

    def tables(self) -> str:
        ((name, side),) = self.ours.items()
        ours = side.rates[STREAM_LOAD]
        theirs = self.peers["Kafka"].rates[STREAM_LOAD]
        header = f"| {name} | msg/s | ratio to {self.peer} on Kafka |\n|---|---|---|\n"
        return f"{header}| {TITLES['stream']} | {median(ours):,.0f} | {ratio(ours, theirs)} |\n\n"


def ratios(ours: list[float], theirs: list[float]) -> list[float]:
    return [a / b for a, b in zip(ours, theirs, strict=True)]


def ratio(ours: list[float], theirs: list[float]) -> str:
    """Returns the median and the range of the ratios of the rates, turn by turn."""
    turns = ratios(ours, theirs)
    spread = f"{min(turns):.1f}\N{EN DASH}{max(turns):.1f}"
    slower = ", slower" if median(turns) < 1 else ""
    return f"**{median(turns):.2f}** ({spread}){slower}"


def version(*command: str) -> str:
    return str(re.findall(r"\d+\.\d+\.[\w.-]+", subprocess.check_output(command, text=True))[0])


def start_brief(millrace: str, kafka: str, data: Path) -> Iterator[list[Comparison]]:
    """Starts the comparisons of the benchmarks page, in stages: Kafka's clients use the CPU even while they wait."""
    redis = start_redis("everysec", data)
    node = ["node", HERE / "load.mjs"]
    python = [sys.executable, HERE / "load.py"]
    bullmq = {"everysec": Side(*node, redis)}
    dramatiq = {"everysec": Side(*python, "dramatiq", redis)}
    yield [
        Comparison(BRIEF_TYPESCRIPT_LOADS, {"TypeScript": Side(*node, millrace)}, "BullMQ", bullmq),
        Comparison(BRIEF_PYTHON_LOADS, {"Python": Side(*python, "Client", millrace)}, "dramatiq", dramatiq),
    ]
    sides = [Side(sys.executable, HERE / "load_stream.py", address) for address in (millrace, kafka)]
    yield [StreamComparison("Streams in Python", sides[0], "confluent-kafka", sides[1])]
    sides = [Side("node", HERE / "load_stream.mjs", address) for address in (millrace, kafka)]
    yield [StreamComparison("Streams in TypeScript", sides[0], "KafkaJS", sides[1])]


def start_all(millrace: str, data: Path, only: str | None) -> list[Comparison]:
    redis = {mode: start_redis(mode, data) for mode in ("always", "everysec")}

    def on_each_redis(*command: object) -> dict[str, Side]:
        return {mode: Side(*command, url) for mode, url in redis.items()}

    comparisons = []
    if only in (None, "typescript"):
        script: list[object] = ["node", HERE / "load.mjs"]
        ours = {"TypeScript": Side(*script, millrace), "TypeScript, 12 partitions": Side(*script, millrace, 12)}
        typescript = Comparison(TYPESCRIPT_LOADS, ours, "BullMQ", on_each_redis(*script))
        typescript.targets = TYPESCRIPT_TARGETS
        comparisons.append(typescript)
    if only in (None, "python"):
        script = [sys.executable, HERE / "load.py"]
        ours = {f"Python, `{name}`": Side(*script, name, millrace) for name in ("Client", "AsyncClient")}
        comparisons.append(Comparison(PYTHON_LOADS, ours, "dramatiq", on_each_redis(*script, "dramatiq")))
    if only in (None, "tasks"):
        script = [sys.executable, HERE / "load_tasks.py"]
        ours = {"Python, `millrace-worker`": Side(*script, millrace)}
        comparisons.append(Comparison([("tasks", 4)], ours, "Celery", on_each_redis(*script)))
    if only in (None, "flows"):
        sides = [Side("node", HERE / "load_flows.mjs", url) for url in (millrace, redis["always"])]
        comparisons.append(FlowComparison("Flows in TypeScript", sides[0], "BullMQ", sides[1]))
        sides = [Side(sys.executable, HERE / "load_flows.py", url) for url in (millrace, redis["always"])]
        comparisons.append(FlowComparison("Flows in Python, 4 processes", sides[0], "Celery", sides[1]))
    return comparisons


def measure(args: argparse.Namespace) -> str:
    data = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
    millrace = start_millrace(args.millrace, data)
    stages = start_brief(millrace, args.brief, data) if args.brief else [start_all(millrace, data, args.only)]
    comparisons: list[Comparison] = []
    for stage in stages:
        for number in range(args.turns + 1):
            began = time.monotonic()
            for comparison in stage:
                comparison.round(number, args)
            print(f"round {number} took {time.monotonic() - began:.0f} s", file=sys.stderr)
        comparisons += stage
    print("".join(c.verdicts() for c in comparisons), end="", file=sys.stderr)
    versions = [f"Redis {version('redis-server', '--version')}"]
    versions += dict.fromkeys(peer.version for c in comparisons for peer in c.peers.values())
    return "".join(c.tables() for c in comparisons) + f"Versions: {', '.join(versions)}.\n"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("millrace", help="the broker's binary")
    choice = parser.add_mutually_exclusive_group()
    choice.add_argument("--brief", metavar="KAFKA", help="the rows of the benchmarks page, with Kafka at HOST:PORT")
    choice.add_argument("--only", choices=["flows", "python", "tasks", "typescript"])
    parser.add_argument("--turns", type=int, default=5, help="of each side")
    parser.add_argument("--seconds", type=float, default=0.4, help="of a turn")
    parser.add_argument("--steal-limit", type=float, default=math.inf, help="the host's share that voids a turn")
    parser.add_argument("--attempts", type=int, default=1, help="at a turn")
    args = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    with cleanup:
        report = measure(args)
    print(report, end="")


if __name__ == "__main__":
    main()
