"""Prints and commits values until it gets input. Arguments: a topic, and options as NAME=VALUE."""

import select
import sys

from confluent_kafka import Consumer

consumer = Consumer(dict(option.split("=", 1) for option in sys.argv[2:]))
consumer.subscribe([sys.argv[1]])
while not select.select([sys.stdin], [], [], 0)[0]:
    message = consumer.poll(0.2)
    if message is None:
        continue
    if message.error():
        print(message.error(), file=sys.stderr)
    else:
        print(message.value().decode(), flush=True)
consumer.close()
