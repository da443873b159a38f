"""kafka-python for clients_test.go, which describes the arguments and the environment."""

import itertools
import sys
from os import environ as env

from kafka import KafkaConsumer, KafkaProducer

options = {"bootstrap_servers": env["ADDR"], "ssl_cafile": env["CA"] or None}
protocol = "SSL" if env["CA"] else "PLAINTEXT"
if env["MECHANISM"]:
    protocol = "SASL_" + protocol
    options.update(sasl_mechanism=env["MECHANISM"], sasl_plain_username="admin", sasl_plain_password=env["SECRET"])
options["security_protocol"] = protocol


def produce(codec: str) -> None:
    producer = KafkaProducer(**options, compression_type=None if codec == "none" else codec)
    for sent in [producer.send(env["TOPIC"], value.encode()) for value in sys.stdin.read().split()]:
        sent.get()
    producer.close()


def consume(count: str) -> None:
    consumer = KafkaConsumer(env["TOPIC"], **options, group_id="readers", auto_offset_reset="earliest")
    for message in itertools.islice(consumer, int(count)):
        print(message.value.decode())
    consumer.close()


globals()[sys.argv[1]](*sys.argv[2:])
