"""confluent-kafka for clients_test.go, which describes the arguments and the environment."""

import sys
from os import environ as env

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

options = {"bootstrap.servers": env["ADDR"]}
protocol = "ssl" if env["CA"] else "plaintext"
if env["CA"]:
    options["ssl.ca.location"] = env["CA"]
if env["MECHANISM"]:
    protocol = "sasl_" + protocol
    options.update({"sasl.mechanism": env["MECHANISM"], "sasl.username": "admin", "sasl.password": env["SECRET"]})
options["security.protocol"] = protocol


def check(error: object, _message: object = None) -> None:
    if error:
        raise KafkaException(error)


def produce(codec: str) -> None:
    producer = Producer({**options, "compression.type": codec})
    for value in sys.stdin.read().split():
        producer.produce(env["TOPIC"], value, on_delivery=check)
    producer.flush()


def consume(count: str) -> None:
    consumer = Consumer({**options, "group.id": "readers", "auto.offset.reset": "earliest"})
    consumer.subscribe([env["TOPIC"]])
    for _ in range(int(count)):
        message = consumer.poll()
        check(message.error())
        print(message.value().decode())
    consumer.close()


def transact() -> None:
    producer = Producer({**options, "transactional.id": "t"})
    producer.init_transactions()
    for values, end in (
        (sys.stdin.read().split(), producer.commit_transaction),
        (["aborted"], producer.abort_transaction),
    ):
        producer.begin_transaction()
        for value in values:
            producer.produce(env["TOPIC"], value, on_delivery=check)
        producer.flush()
        end()


def commit_up_to(offset: str) -> None:
    consumer = Consumer({**options, "group.id": "readers", "auto.commit.interval.ms": 100})
    consumer.subscribe([env["TOPIC"]])
    while consumer.committed([TopicPartition(env["TOPIC"], 0)])[0].offset != int(offset):
        consumer.poll(0.1)
    consumer.close()


globals()[sys.argv[1]](*sys.argv[2:])
