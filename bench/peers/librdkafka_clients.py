"""Runs librdkafka's producer and consumer with their default settings, for load_external.go."""

import sys
import time
from pathlib import Path

import confluent_kafka

PATIENCE = 60  # seconds
READ_STEP = 10_000  # messages


class Clients:
    """The clients of one topic. Each message has its own key."""

    def __init__(self, values: list[bytes], address: str, topic: str, producers: int) -> None:
        self.values = values
        self.topic = topic
        self.servers = {"bootstrap.servers": address}
        self.producers = [confluent_kafka.Producer(self.servers) for _ in range(producers)]
        self.consumers: list[confluent_kafka.Consumer] = []
        self.sent = 0

    def write(self, seconds: float, step: int) -> int:
        """Has no delivery callback, which would cost Python time. The caller counts the stored messages instead."""
        first = self.sent
        end = time.monotonic() + seconds
        while self.sent == first or time.monotonic() < end:
            for producer in self.producers:
                self.send(producer, step)
        for producer in self.producers:
            if producer.flush(PATIENCE):
                raise TimeoutError("not all messages were acknowledged")
        return self.sent - first

    def send(self, producer: confluent_kafka.Producer, count: int) -> None:
        end = self.sent + count
        while self.sent < end:
            try:
                producer.produce(self.topic, self.values[self.sent % len(self.values)], b"%x" % self.sent)
                self.sent += 1
            except BufferError:  # its queue is full
                producer.poll(PATIENCE)
        producer.poll(0)

    def read(self, messages: int) -> int:
        """Closing a consumer waits for the server, so that is left for later."""
        consumer = confluent_kafka.Consumer({**self.servers, "group.id": self.topic})
        self.consumers.append(consumer)
        partitions = consumer.list_topics(self.topic, PATIENCE).topics[self.topic].partitions
        start = confluent_kafka.OFFSET_BEGINNING
        consumer.assign([confluent_kafka.TopicPartition(self.topic, number, start) for number in partitions])
        seen = 0
        while seen < messages:
            for message in consumer.consume(min(READ_STEP, messages - seen), PATIENCE):
                if error := message.error():
                    raise confluent_kafka.KafkaException(error)
                seen += 1
        return seen

    def close(self) -> int:
        for consumer in self.consumers:
            consumer.close()
        self.consumers.clear()
        self.producers.clear()
        return 0


def main(values_file: str) -> None:
    values = Path(values_file).read_bytes().splitlines()
    print("librdkafka", confluent_kafka.libversion()[0], flush=True)
    for line in sys.stdin:
        match line.split():
            case ["open", address, topic, producers, first]:
                clients = Clients(values, address, topic, int(producers))
                answer = clients.write(0, int(first))
            case ["write", microseconds, step]:
                answer = clients.write(int(microseconds) / 1e6, int(step))
            case ["read", messages]:
                answer = clients.read(int(messages))
            case ["close"]:
                answer = clients.close()
            case _:
                raise ValueError(line)
        print(answer, flush=True)


if __name__ == "__main__":
    main(sys.argv[1])
