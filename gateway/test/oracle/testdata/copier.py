"""Copier.java with librdkafka. Arguments: options as NAME=VALUE."""

import faulthandler
import itertools
import sys
import time

from confluent_kafka import Consumer, KafkaException, Message, Producer, TopicPartition

PAUSE = 0.15
OFFSETS_TIMEOUT = 45  # seconds; longer than a freeze of this program

options = dict(option.split("=", 1) for option in sys.argv[1:])
# A new bootstrap also discards the group coordinator. See send_offsets.
producer = Producer(options | {"metadata.recovery.strategy": "none"})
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


def send_offsets(offsets: list[TopicPartition]) -> None:
    """Ends the process if the call hangs.

    librdkafka ignores its timeout here, and waits for ever for a group coordinator that has left the metadata
    (its issues 5456 and 5511). That also happens with Apache Kafka.
    """
    faulthandler.dump_traceback_later(OFFSETS_TIMEOUT, exit=True)
    try:
        producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata())
    finally:
        faulthandler.cancel_dump_traceback_later()


def copy_batch() -> None:
    for message in batch:
        producer.produce("output", message.value(), message.key(), partition=message.partition())
    time.sleep(PAUSE)
    ends = {message.partition(): message.offset() + 1 for message in batch}
    offsets = [TopicPartition("input", partition, end) for partition, end in ends.items()]
    send_offsets(offsets)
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
