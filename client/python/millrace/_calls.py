"""Finds the final outcome of a task's call, which may be that of a later job."""

from ._client import Client
from ._errors import Dead, MillraceError
from ._http import Request, parse, topic_path
from ._queues import QUEUE, TaskCall
from ._types import Fields, Published, Status, decode
from ._waiter import JobName, may_have_moved, selector

FLOW_PAGE = 100  # steps


def get(client: Client, path: str, query: Fields) -> Fields:
    body = client._session().http.send(Request("GET", path, query=query)).body
    answer: Fields = parse(body) if body else {}
    return answer


def own_and_final_status(client: Client, topic: str, job: JobName) -> tuple[Status, Status]:
    """Returns the status of a job, and that of the last one that its chain, replacements and redrives lead to."""
    own = client.status(topic, QUEUE, job)
    if not may_have_moved(own):
        return own, own
    last = client.status(topic, QUEUE, own, follow=True)
    return own, last if is_outcome_of(client, topic, own, last) else own


def same_job(topic: str, job: Published | Status, status: Status) -> bool:
    if (status.topic or topic, status.partition) != (topic, job.partition):
        return False
    return status.ticket == job.ticket if job.offset is None else status.offset == job.offset


def is_outcome_of(client: Client, topic: str, own: Status, last: Status, name: str | None = None) -> bool:
    """Reports whether `last`, to which the broker has followed `own`, is the outcome of a call of the same function.

    Calls that release 0.5.0 stored have no type, so one can be replaced by that of another function. So the job
    that took its place must have the function's name. Whatever that job continues with belongs to the call.
    """
    if own.continued or same_job(topic, own, last):
        return True
    in_flow = last.chained or last.continued
    stand_in = _first_continued(client, topic, own) if in_flow else last
    return is_call_of(client, topic, stand_in, name or task_name(client, topic, own))


def _first_continued(client: Client, topic: str, job: Status) -> Status:
    """Returns the replacement or redrive of a job that has returned a flow."""
    while True:
        query = {**selector(job), "limit": FLOW_PAGE, "parts": 0}
        flow = get(client, topic_path(topic, "queues", QUEUE, "job", "flow"), query)
        for step in flow["steps"]:
            job = Status._decode(step["status"])
            if job.continued:
                return job
        if not flow.get("more"):
            return job


def replaces_calls(client: Client, topic: str) -> bool:
    queue = get(client, topic_path(topic, "queues", QUEUE), {"partial": "true"})
    return bool(queue["settings"].get("latest") == "yes")


def is_call_of(client: Client, topic: str, job: Status, name: str | None) -> bool:
    """Reports whether a job is known to be a call of the function with that name."""
    return name is not None and name == task_name(client, job.topic or topic, job)


def task_name(client: Client, topic: str, job: Published | Status) -> str | None:
    """Returns None if the message is gone, or is not a call."""
    message = read_message(client, topic, job)
    try:
        return TaskCall.decode(decode(message, "value") or b"").task if message else None
    except Dead:
        return None


def read_message(client: Client, topic: str, job: Published | Status) -> Fields | None:
    """Returns None if the message is gone."""
    try:
        if job.offset is None:
            job = client.status(topic, QUEUE, job)  # it has an offset if it is due
        if job.offset is None:
            message = get(client, topic_path(topic, "delayed", str(job.partition), str(job.ticket)), {})
        else:
            query = {"partition": job.partition, "from": job.offset, "limit": 1}
            message = get(client, topic_path(topic, "messages"), query)
        return message if message.get("offset") == job.offset else None
    except MillraceError as error:
        if error.code not in ("OFFSET_OUT_OF_RANGE", "UNKNOWN_JOB"):
            raise
        return None
