"""Finds the final outcome of a task's call, which may be that of a later job."""

from ._client import Client
from ._errors import Dead, MillraceError
from ._http import Request, parse, topic_path
from ._queues import QUEUE, TaskCall
from ._types import Fields, Published, Status, decode
from ._waiter import JobName, may_have_moved


def get(client: Client, path: str, query: Fields) -> Fields:
    body = client._session().http.send(Request("GET", path, query=query)).body
    answer: Fields = parse(body) if body else {}
    return answer


def final_status(client: Client, topic: str, job: JobName) -> Status:
    """Returns the status of a job, or of the last one that its replacements and redrives lead to."""
    own = client.status(topic, QUEUE, job)
    if not may_have_moved(own):
        return own
    try:
        last = client.status(topic, QUEUE, own, follow=True)
    except MillraceError as error:
        if error.status != 400:  # release 0.5.0 does not know the parameter
            raise
        return own
    return unless_another_task(client, topic, own, last)


def unless_another_task(client: Client, topic: str, own: Status, last: Status) -> Status:
    """Returns `last` if it is a call of the same function as `own`, and otherwise `own`, which has failed.

    A call can be replaced by that of another function if release 0.5.0 enqueued both, or is the broker.
    """
    if own.offset == last.offset:
        return last
    return last if is_call_of(client, topic, last, task_name(client, topic, own)) else own


def is_call_of(client: Client, topic: str, job: Status, name: str | None) -> bool:
    """Reports whether a job is known to be a call of the function with that name."""
    return name is not None and name == task_name(client, topic, job)


def task_name(client: Client, topic: str, job: Published | Status) -> str | None:
    """Returns None if the message is gone, or is not a call."""
    try:
        if job.offset is None:
            job = client.status(topic, QUEUE, job)  # it has an offset if it is due
        if job.offset is None:
            message = get(client, topic_path(topic, "delayed", str(job.partition), str(job.ticket)), {})
        else:
            query = {"partition": job.partition, "from": job.offset, "limit": 1}
            message = get(client, topic_path(topic, "messages"), query)
        return TaskCall.decode(decode(message, "value") or b"").task if message.get("offset") == job.offset else None
    except Dead:
        return None
    except MillraceError as error:
        if error.code not in ("OFFSET_OUT_OF_RANGE", "UNKNOWN_JOB"):
            raise
        return None
