"""A Celery application with the settings of the manual. As a script, it sends the tasks 0 to N-1."""

import os
import sys

from celery import Celery, Task

app = Celery("celery_app", broker=os.environ["BROKER_URL"])
app.conf.update(
    task_acks_late=True, task_acks_on_failure_or_timeout=False, broker_transport_options={"sqs_base64_encoding": False}
)


@app.task(name="job", bind=True)
def job(self: Task, n: int) -> None:
    if n == 0 and not os.path.exists(os.environ["DONE"] + ".fixed"):
        raise ValueError("task 0 fails until it is fixed")
    if n % 10 == 1 and self.request.retries == 0:
        raise self.retry(countdown=1)
    with open(os.environ["DONE"], "a") as done:
        done.write(f"{n}\n")


if __name__ == "__main__":
    for n in range(int(sys.argv[1])):
        job.apply_async((n,), task_id=f"task-{n}", countdown=2 if n % 10 == 2 else None)
