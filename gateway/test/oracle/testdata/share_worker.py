"""Print the jobs of a queue. The argument is its name, which is also that of its topic."""

import sys

import millrace


def handle(job: millrace.Job) -> None:
    print("read", job.json(), flush=True)


millrace.Client().work(sys.argv[1], sys.argv[1], handle, concurrency=1)
