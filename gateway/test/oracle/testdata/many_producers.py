"""Starts producers at once, and prints a line for each failed connection. Each stores one message.

Arguments: their number, and options as NAME=VALUE.
"""

import sys

from confluent_kafka import KafkaError, Message, Producer


def report(error: KafkaError | None, _: Message | None = None) -> None:
    if error:
        print(error)


options = dict(option.split("=", 1) for option in sys.argv[2:])
producers = [Producer(options | {"error_cb": report}) for _ in range(int(sys.argv[1]))]
for producer in producers:
    producer.produce("output", "value", on_delivery=report)
for producer in producers:
    producer.flush()
