"""Committer.java with librdkafka. Arguments: options as NAME=VALUE."""

import sys
import time

from confluent_kafka import KafkaException, Producer

producer = Producer(dict(option.split("=", 1) for option in sys.argv[1:]))
producer.init_transactions()
partitions = producer.list_topics("output").topics["output"].partitions
while True:
    producer.begin_transaction()
    try:
        for partition in partitions:
            producer.produce("output", "value", partition=partition)
        producer.commit_transaction()
        print(time.time_ns() // 1_000_000, flush=True)
    except KafkaException as e:
        print(e, file=sys.stderr)
        producer.abort_transaction()
    time.sleep(0.5)
