"""Chains, batches, progress and attempts of tasks. It is also the worker's module.

mypy reports a needless ignore, so each ignore here shows that it rejects that line.
"""

import asyncio
import json
import queue
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import assert_type

import pytest
from proxy import Exchange, Proxy, refuse
from test_handles import redrive
from test_processes import Tenants, until
from test_tasks import WORKER, running

import millrace
from millrace import AsyncClient, Batch, Client, Job, Status, Step, TaskFailed, Tasks, Then, current_job
from millrace.testing import make_job, make_part, working

pytestmark = pytest.mark.usefixtures("millrace_client")
app = Tasks(
    queues={"default": {"backoff_min": 0}, "latest": {"latest": True, "ordered": True}},
    topics={"default": {"partitions": 3}},
)


@app.task
def count_down(left: int) -> str | Then[str]:
    return Then(count_down.bind(left - 1)) if left else "zero"


@app.task(aliases=["old.square"])
async def square(n: int) -> int:
    if n < 0:
        raise millrace.Dead("negative")
    return n * n


@app.task
def total(label: str) -> str:
    parts = current_job().parts
    squares = [square.result_of(part) for part in parts if part.state == "acked"]
    return f"{label}: {sum(assert_type(squares, list[int]))}, {len(parts) - len(squares)} failed"


@app.task
async def sum_squares(numbers: list[int]) -> Batch[str]:
    return Batch([square.bind(n) for n in numbers], total.bind("sum"), allow_failed_parts=True)


@app.task
def list_steps() -> object:
    return [square.bind(1), square.bind(2)]


@app.task
def mix() -> Batch[list[object]]:
    return Batch([start_with.bind("now"), square.bind(2)], unmix.bind())


@app.task(max_attempts=1)
def unmix() -> list[object]:
    continued, squared = current_job().parts
    with pytest.raises(TypeError, match=f"called {square.name}, not {start_with.name}"):
        start_with.result_of(squared)
    assert count_down.result_of(continued) == "zero"  # the last task of its chain
    return [start_with.result_of(continued), square.result_of(squared)]


@app.task(queue="mail")
def mail(text: str) -> str:
    return f"mailed {text}"


@app.task
def to_mail(text: str) -> Then[str]:
    return Then(mail.bind(text), also=[square.bind(3)])


@app.task
def report(file: str) -> str:
    for row in range(100_000):
        current_job().progress(f"row {row}")
    until(Path(file).exists)
    return "é" * 500_000


@app.task(max_attempts=2)
def fail() -> None:
    raise RuntimeError("always")


@app.task
def after_a_redrive() -> Then[str]:
    if "x-redriven" not in current_job().headers:
        raise millrace.Dead("not yet")
    return Then(count_down.bind(0))


@app.task
def start_with(name: str) -> Then[object]:
    steps: dict[str, Step[object]] = {
        "fail": fail.bind(),
        "redrive": after_a_redrive.bind(),
        "now": count_down.bind(0),
        "later": count_down.using(delay="1h").bind(0),
        "soon": count_down.using(delay=0.05).bind(1),
    }
    return Then(steps[name])


@app.task(name="reindex", queue="latest")
def reindex(version: int) -> Then[str]:
    return Then(mail.using(queue="latest").bind(str(version)))


@app.task(name="other", queue="latest")
def other() -> Then[str]:
    return Then(reindex.bind(99))


def test_types() -> None:
    assert_type(count_down.bind(1), Step[str])
    assert_type(square.bind(1), Step[int])
    assert_type(Then(sum_squares.bind([1])), Then[str])
    assert_type(Batch([square.bind(1), mail.bind("a")], total.bind("a")), Batch[str])
    Then(count_down.bind("1"))  # type: ignore[arg-type]
    Batch([square.bind("1")], total.bind("a"))  # type: ignore[call-overload]
    Batch([square.bind(1)], total.bind(1))  # type: ignore[arg-type]
    with pytest.raises(TypeError, match="missing"):
        Batch([], total.bind())  # type: ignore[call-arg]
    with pytest.raises(TypeError, match="not a Task"):
        Then(total)  # type: ignore[arg-type]
    with pytest.raises(TypeError, match="not a str"):
        Batch([], mail("runs it here"))  # type: ignore[arg-type]

    def promises_a_number() -> Then[int]:
        return Then(mail.bind("a"))  # type: ignore[arg-type]

    with pytest.raises(ValueError, match="cannot have the option id"):
        mail.using(id=1).bind("a")
    with pytest.raises(ValueError, match="unknown queue"):
        mail.using(queue="typo").bind("a")
    with pytest.raises(ValueError, match="from 1 to 65535"):
        mail.using(max_attempts=0).enqueue("a")


def test_one_handle_follows_a_chain() -> None:
    with working(app):
        handle = count_down.enqueue(20)
        assert assert_type(handle.result(60), str) == "zero"
        assert asyncio.run(app.handle(handle.id).aresult(60)) == "zero"
        assert app.handle(handle.id).status().result == '"zero"'
        assert Client().status("tasks.default", "workers", handle.id, follow=True).result == '"zero"'
        assert start_with.using(delay=0.01).enqueue("soon").result(60) == "zero"


def test_a_chain_creates_the_queue_that_it_leads_to(millrace_client: Client) -> None:
    handle = to_mail.enqueue("a")
    with working(app):
        until(lambda: handle.status().topic == "tasks.mail")
        until(lambda: millrace_client.request("GET", "/v1/topics/tasks.default/queues/workers")["counts"]["acked"] == 2)
    with working(app, "default", "mail"):
        assert handle.result(60) == to_mail.enqueue("a").result(60) == "mailed a"


def test_a_wait_by_id_follows_a_delayed_step(millrace_client: Client) -> None:
    seen: queue.SimpleQueue[Status] = queue.SimpleQueue()
    handle = start_with.using(id="order-7").enqueue("later")
    with working(app), ThreadPoolExecutor() as threads:
        until(lambda: handle.status().state == "delayed")
        wait = threads.submit(millrace_client.wait, "tasks.default", "workers", "order-7", on_progress=seen.put)
        assert seen.get(timeout=60).state == "delayed"
        assert handle.cancel().state == wait.result(60).state == "cancelled"
    with pytest.raises(TaskFailed, match="cancelled"):
        handle.result(60)


def test_a_redrive_resumes_a_chain(millrace_client: Client) -> None:
    with working(app):
        handle = start_with.enqueue("redrive")
        with pytest.raises(TaskFailed, match="not yet"):
            handle.result(60)
        redrive(millrace_client, "tasks.default")
        assert handle.result(60) == "zero"


def test_a_replaced_call_gets_the_chain_only_of_its_own_function(millrace_client: Client) -> None:
    replaced = reindex.using(key=7).enqueue(1)
    reindex.using(key=7).enqueue(2)
    # The last job of this one is a call of the same function, but not one that replaced it.
    lost = reindex.using(key=8).enqueue(3)
    other.using(key=8, headers={"x-job-type": "reindex"}).enqueue()
    with working(app, "latest"):
        assert replaced.result(60) == "mailed 2"
        with pytest.raises(TaskFailed, match="superseded"):
            lost.result(60)
    assert (replaced.status().result, lost.status().state) == ('"mailed 2"', "expired")


def test_a_result_outlasts_the_first_step(millrace_client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    def removed(*_: object, **__: object) -> Status:
        raise millrace.MillraceError("UNKNOWN_JOB", "retention has removed it", 404)

    monkeypatch.setattr(Client, "status", removed)
    with working(app):
        assert sum_squares.enqueue([2]).result(60) == "sum: 4, 0 failed"


def test_attempts_of_one_call() -> None:
    handles = fail.enqueue(), fail.using(max_attempts=1).enqueue(), start_with.using(max_attempts=5).enqueue("fail")
    with working(app):
        for handle in handles:
            with pytest.raises(TaskFailed, match="always"):
                handle.result(60)
    assert [handle.status().attempts for handle in handles] == [2, 1, 2]


def test_attempts_of_a_schedule() -> None:
    scheduled = Tasks()
    scheduled.task(name="f", max_attempts=3)(abs).schedule(millrace.Schedule("s", every=60), 1)
    assert "'x-max-attempts': '3'" in repr(vars(scheduled._schedules))


@pytest.mark.parametrize("mode", [[], ["--threads"]])
def test_the_worker_command(mode: list[str], tmp_path: Path) -> None:
    file = tmp_path / "file"

    def on_progress(status: Status) -> None:
        if status.progress == "row 99999":
            file.touch()

    with running(WORKER, "test_flows", "--queue", "default=2", *mode):
        assert assert_type(sum_squares.enqueue([1, -1, 2, 3]).result(60), str) == "sum: 14, 1 failed"
        assert sum_squares.enqueue([]).result(60) == "sum: 0, 0 failed"
        assert report.enqueue(str(file)).result(60, on_progress=on_progress) == "é" * 500_000
        file.unlink()
        assert asyncio.run(report.enqueue(str(file)).aresult(60, on_progress=on_progress)) == "é" * 500_000


def test_an_error_of_on_progress_ends_its_wait(millrace_client: Client) -> None:
    def broken(_: Status) -> None:
        raise TimeoutError("of the callback")

    millrace_client.ensure_queue("t", "q")
    millrace_client.publish("t", "a", id="a")
    with pytest.raises(TimeoutError, match="of the callback"):
        millrace_client.wait("t", "q", "a", timeout=60, on_progress=broken)
    with pytest.raises(TimeoutError, match="of the callback"):
        asyncio.run(AsyncClient().wait("t", "q", "a", timeout=60, on_progress=broken))


@contextmanager
def serving(client: Client, handler: millrace.Handler, **settings: int) -> Iterator[None]:
    """Runs a plain handler on the queue q of the topic t."""
    client.ensure_queue("t", "q", backoff_min=0, **settings)  # type: ignore[arg-type]
    stop = threading.Event()
    with ThreadPoolExecutor(1) as thread:
        worker = thread.submit(client.work, "t", "q", handler, concurrency=4, stop=stop)
        try:
            yield
        finally:
            stop.set()
            worker.result()


def outcome(client: Client, value: object, **headers: str) -> Status:
    return client.wait("t", "q", client.publish("t", value, headers=headers), timeout=60)


def test_a_hook_sees_the_steps() -> None:
    class OnlySteps(Tenants):
        def job(self, job: Job) -> object:  # type: ignore[override]
            return millrace.Hook().job(job)

    async def handle(job: Job) -> object:
        if job.text() == "first":
            return Batch([Step("part")], Step("callback"))
        return [job.headers["tenant"], *(part.result for part in job.parts)]

    with serving(Client(hook=OnlySteps()), handle):
        assert json.loads(outcome(Client(), "first").result or "") == ["acme", '["acme"]']


def test_a_callback_reads_every_page(millrace_client: Client) -> None:
    def handle(job: Job) -> object:
        if job.text() == "first":
            return Batch([Step(n) for n in range(6)], Step("callback"))
        if job.text() == "callback":
            return "".join(f"{part.result[0]}{len(part.result) >> 20}" for part in job.parts if part.result)
        return job.text() * (1 << 20)

    with serving(millrace_client, handle):
        assert outcome(millrace_client, "first").result == "011121314151"


def test_a_callback_does_not_run_without_its_parts(millrace_client: Client) -> None:
    def handle(job: Job) -> object:
        return Batch([Step("part")], Step("callback")) if job.text() == "first" else len(job.parts)

    failures = [refuse(404, "BAD_REQUEST")]

    def fail_first_read(exchange: Exchange) -> None:
        (failures.pop() if exchange.route == "parts" and failures else Exchange.forward)(exchange)

    with Proxy() as proxy, serving(Client(proxy.url), handle):
        proxy.usually = fail_first_read
        status = outcome(millrace_client, "first")
        assert (status.result, status.attempts) == ("1", 2) and "cannot read the parts" in str(status.error)
        own = {"x-parts": "3", "x-batch": "mine"}
        assert outcome(millrace_client, "copied headers", **own, **{"x-flow-parent": "a/0@0"}).result == "0"
        failures.append(refuse(501, "UNSUPPORTED"))
        status = outcome(millrace_client, "no callback", **own)
        assert (status.result, status.attempts, len(failures)) == ("0", 1, 1)


@pytest.mark.parametrize(("status", "code"), [(429, "QUOTA"), (507, "NO_SPACE")])
@pytest.mark.parametrize("result", [None, "x" * 2000, Then(Step("next"))], ids=["ack", "result", "then"])
def test_a_passing_limit_is_logged_once_and_repeats_no_handler(
    millrace_client: Client, caplog: pytest.LogCaptureFixture, status: int, code: str, result: object
) -> None:
    runs = []

    def handle(job: Job) -> object:
        runs.append(job.text())
        return result if job.text() == "first" else None

    def refuse_item(exchange: Exchange) -> None:
        problem = {"status": status, "code": code, "detail": "no room", "setting": "its_setting"}
        exchange.answer(207, {"failed": 1, "results": [{"ok": False, "error": problem}]})

    with Proxy() as proxy, serving(Client(proxy.url), handle):
        proxy.faults["settle"] += [refuse_item] * 2
        assert outcome(millrace_client, "first").state == "acked"
    assert runs.count("first") == 1
    assert caplog.text.count(f"a limit refused the settlement: {code}: no room (its_setting)") == 1


def test_a_step_is_not_taken_for_a_result(millrace_client: Client) -> None:
    step = Step("next")
    cyclic: list[object] = [step]
    cyclic.append(cyclic)
    results = [step, [step], {"a": (object(), {Then(step)})}, millrace.Outgoing(step), cyclic, map(Step, "ab")]
    results += {"a": map(square.bind, [1])}, frozendict(a=step)
    with serving(millrace_client, lambda job: results[job.json()], max_attempts=1):
        for i in range(len(results)):
            status = outcome(millrace_client, i)
            assert status.state == "dead" and "in Then or Batch" in str(status.error)


def test_a_lazy_result_without_steps_is_acked_unread(millrace_client: Client) -> None:
    class Proxy:
        def __getattribute__(self, name: str) -> object:
            raise RuntimeError("evaluated")

    results = [map(int, "ab"), [Proxy()]]
    with serving(millrace_client, lambda job: results[job.json()], max_attempts=1):
        for i in range(len(results)):
            status = outcome(millrace_client, i)
            assert status.state == "acked" and "cannot be encoded" in str(status.result_error)


def test_a_task_that_returns_a_list_of_steps_fails() -> None:
    with working(app), pytest.raises(TaskFailed, match="wrap it in Then"):
        list_steps.enqueue().result(60)


def test_result_of_refuses_the_part_of_another_task() -> None:
    with working(app):
        assert mix.enqueue().result(60) == ["zero", 4]


@pytest.mark.parametrize("name", [None, "its own type", "old.square"])
def test_result_of_takes_a_part_that_names_no_other_task(name: str | None) -> None:
    assert square.result_of(make_part(4, type=name)) == 4


def test_a_handler_runs_without_a_broker() -> None:
    job = make_job(parts=[make_part({"a": 1}), make_part(state="dead", error="no")])
    job.progress("ignored")
    assert [(part.state, part.result) for part in job.parts] == [("acked", '{"a":1}'), ("dead", None)]
    with pytest.raises(TaskFailed, match="dead: no"):
        square.result_of(job.parts[1])
    with pytest.raises(TypeError, match="not a int"):
        job.progress(50)  # type: ignore[arg-type]
    flow = to_mail("a")
    assert flow.steps == [square.bind(3), mail.bind("a")] != [square.bind(3), mail.bind("b")]
