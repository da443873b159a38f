"""Reads the parts of a batch for its callback."""

from ._errors import MillraceError
from ._http import Request, Transport, parse
from ._types import Job, Status

PAGE = 10_000  # the broker shortens a page that has large results


def is_callback(job: Job) -> bool:
    """An application may have its own headers with some of these names."""
    return "x-parts" in job.headers and "x-batch" in job.headers and "x-flow-parent" in job.headers


def read_parts(transport: Transport, queue_path: str, job: Job) -> list[Status]:
    """Returns no parts for a job that only has the headers of a callback, such as its dead letter."""
    parts: list[Status] = []
    after = None
    while True:
        query = {"partition": job.partition, "offset": job.offset, "after": after, "limit": PAGE}
        try:
            page = parse(transport.send(Request("GET", queue_path + "/job/parts", query=query)).body)
        except MillraceError as error:
            if error.status == 400 and after is None:  # a missing route has the same code, but the status 404
                return []
            raise
        parts += map(Status._decode, page["parts"])
        after = page.get("next")
        if after is None:
            return parts
