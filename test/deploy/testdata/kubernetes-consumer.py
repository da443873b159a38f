"""Reads the topic sales as a member of the Kafka group in its argument, until standard input ends.

Each message prints "ok VALUE SECONDS" with its age, and each error that the application sees "failed - REASON".
The client has its default timeouts and retries.
"""

import os
import select
import sys
import time

from confluent_kafka import Consumer


def main() -> None:
    consumer = Consumer(
        {
            "bootstrap.servers": os.environ["BOOTSTRAP"],
            "group.id": sys.argv[1],
            "auto.offset.reset": "earliest",
            "security.protocol": "SASL_SSL",
            "ssl.ca.location": os.environ["AUTHORITY"],
            "sasl.mechanism": "SCRAM-SHA-256",
            "sasl.username": "admin",
            "sasl.password": os.environ["PASSWORD"],
        }
    )
    consumer.subscribe(["sales"])
    while not select.select([sys.stdin], [], [], 0)[0]:
        message = consumer.poll(0.1)
        if message is None:
            continue
        if message.error() is not None:
            print("failed -", message.error(), flush=True)
            continue
        print("ok", (message.value() or b"").decode(), time.time() - message.timestamp()[1] / 1000, flush=True)
    consumer.close()


main()
