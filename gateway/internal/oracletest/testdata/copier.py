"""Copier.java with librdkafka. Arguments: options as NAME=VALUE."""

import itertools
import sys
import time

from confluent_kafka import Consumer, KafkaException, Message, Producer, TopicPartition

PAUSE = 0.15

options = dict(option.split("=", 1) for option in sys.argv[1:])
producer = Producer(options)
consumer = Consumer(options)
batch: list[Message] = []


def fill_batch() -> None:
    batch.clear()
    while not batch:
        while (message := consumer.poll(0 if batch else 1)) is not None:
            if message.error():
                print(message.error(), file=sys.stderr)
            else:
                batch.append(message)


def copy_batch() -> None:
    for message in batch:
        producer.produce("output", message.value(), message.key(), partition=message.partition())
    time.sleep(PAUSE)
    ends = {message.partition(): message.offset() + 1 for message in batch}
    offsets = [TopicPartition("input", partition, end) for partition, end in ends.items()]
    producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata())
    time.sleep(PAUSE)


def rewind() -> None:
    for position in consumer.committed(consumer.assignment()):
        position.offset = max(position.offset, 0)
        consumer.seek(position)


producer.init_transactions()
consumer.subscribe(["input"], on_revoke=lambda *_: batch.clear())
for n in itertools.count(1):
    fill_batch()
    producer.begin_transaction()
    try:
        copy_batch()
        if n % 7 != 0:
            producer.commit_transaction()
            print("committed", flush=True)
            continue
    except KafkaException as e:
        if not e.args[0].txn_requires_abort():
            raise
        print(e, file=sys.stderr)
    producer.abort_transaction()
    rewind()
