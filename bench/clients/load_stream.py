"""One side of the benchmark of streams in Python.

Its argument is http://HOST:PORT for millrace, or HOST:PORT for confluent-kafka. Its protocol and its messages are those
of load_stream.mjs.
"""

import json
import os
import sys
import time

import confluent_kafka
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic

import millrace

TOPIC = f"stream-{os.getpid()}"
PARTITIONS = 12
KEYS = [str(number) for number in range(10_000)]
VALUE = "x" * 100
PATIENCE = 60  # seconds


class Millrace:
    version = "millrace"

    def __init__(self, url: str) -> None:
        self.client = millrace.Client(url)
        self.client.ensure_topic(TOPIC, partitions=PARTITIONS)
        self.pages = self.client.follow(TOPIC)

    def publish(self) -> None:
        self.client.publish_many(TOPIC, [millrace.Outgoing(VALUE, key=key) for key in KEYS])

    def read(self) -> int:
        """Returns the bytes of the values that it has read."""
        return sum(len(message.value or b"") for message in next(self.pages).messages)


class Confluent:
    version = f"confluent-kafka {confluent_kafka.__version__}"

    def __init__(self, address: str) -> None:
        servers = {"bootstrap.servers": address}
        admin = AdminClient(servers)
        admin.create_topics([NewTopic(TOPIC, PARTITIONS)])[TOPIC].result(PATIENCE)
        self.producer = confluent_kafka.Producer(servers)
        self.consumer = confluent_kafka.Consumer({**servers, "group.id": TOPIC, "auto.offset.reset": "earliest"})
        self.consumer.subscribe([TOPIC])

    def publish(self) -> None:
        for key in KEYS:
            self.producer.produce(TOPIC, VALUE, key)
        if self.producer.flush(PATIENCE):
            raise TimeoutError("Kafka has not acknowledged all messages")

    def read(self) -> int:
        messages = self.consumer.consume(len(KEYS), PATIENCE)
        if not messages:
            raise TimeoutError("Kafka has not delivered all messages")
        return sum(len(message.value() or b"") for message in messages if not message.error())


def publish_and_read(side: Millrace | Confluent) -> None:
    side.publish()
    unread = len(KEYS) * len(VALUE)
    while unread > 0:
        unread -= side.read()


def turn(side: Millrace | Confluent, seconds: float) -> float:
    began = time.monotonic()
    count = 0
    while time.monotonic() < began + seconds:
        publish_and_read(side)
        count += len(KEYS)
    return count / (time.monotonic() - began)


def main(address: str) -> None:
    side = Millrace(address) if address.startswith("http:") else Confluent(address)
    publish_and_read(side)  # connects, and joins the group
    print(json.dumps({"version": side.version}), flush=True)
    for line in sys.stdin:
        print(json.dumps({"rate": turn(side, json.loads(line)["seconds"])}), flush=True)


if __name__ == "__main__":
    main(sys.argv[1])
