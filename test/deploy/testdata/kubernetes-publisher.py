"""Publishes 0, 1, 2, ... after a prefix to the topic sales, until standard input ends.

The arguments are the client (python or kafka) and the prefix.
Each publish prints "ok VALUE SECONDS" or "failed VALUE REASON".
The clients have their default timeouts and retries.
"""

import itertools
import os
import select
import ssl
import sys
import time
from collections.abc import Callable

AUTHORITY = os.environ["AUTHORITY"]


def python_client() -> Callable[[str], object]:
    import millrace

    client = millrace.Client("https://millrace:7680", ssl=ssl.create_default_context(cafile=AUTHORITY))
    return lambda value: client.publish("sales", value, key=value, id=value)


def kafka_client() -> Callable[[str], object]:
    from confluent_kafka import KafkaException, Producer

    producer = Producer(
        {
            "bootstrap.servers": os.environ["BOOTSTRAP"],
            "enable.idempotence": True,
            "security.protocol": "SASL_SSL",
            "ssl.ca.location": AUTHORITY,
            "sasl.mechanism": "SCRAM-SHA-256",
            "sasl.username": "admin",
            "sasl.password": os.environ["PASSWORD"],
        }
    )

    def publish(value: str) -> None:
        errors = []
        producer.produce("sales", value, key=value, on_delivery=lambda error, _: errors.append(error))
        producer.flush()
        if errors[0] is not None:
            raise KafkaException(errors[0])

    return publish


def main() -> None:
    publish = {"python": python_client, "kafka": kafka_client}[sys.argv[1]]()
    for number in itertools.count():
        value = f"{sys.argv[2]}{number}"
        start = time.monotonic()
        try:
            publish(value)
            print("ok", value, time.monotonic() - start, flush=True)
        except Exception as error:
            print("failed", value, repr(error), flush=True)
        if select.select([sys.stdin], [], [], 0.05)[0]:
            return


main()
