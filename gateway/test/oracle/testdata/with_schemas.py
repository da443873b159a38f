"""Writes or reads the topics avro and protobuf with Confluent's serializers.

Arguments: "read" or a version of FIELDS to write, the registry's URL, and options as NAME=VALUE.
"""

import json
import sys

from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from confluent_kafka.schema_registry import SchemaRegistryClient, SchemaRegistryError
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory

Order = dict[str, str | int]

FIELDS: dict[str, Order] = {
    "first": {"item": "tea"},
    "second": {"item": "tea", "count": 2},
    "incompatible": {"item": 1},
}

action, url, *settings = sys.argv[1:]
options = dict(setting.split("=", 1) for setting in settings)
registry = SchemaRegistryClient({"url": url})


def avro_schema(order: Order) -> str:
    types = {str: "string", int: "int"}
    fields = [{"name": name, "type": types[type(value)], "default": value} for name, value in order.items()]
    return json.dumps({"type": "record", "name": "Order", "fields": fields})


def protobuf_class(order: Order) -> type:
    types = {str: "TYPE_STRING", int: "TYPE_INT32"}
    file = descriptor_pb2.FileDescriptorProto(name="order.proto", package="shop", syntax="proto3")
    message = file.message_type.add(name="Order")
    for number, (name, value) in enumerate(order.items(), 1):
        message.field.add(name=name, number=number, type=types[type(value)], label="LABEL_OPTIONAL")
    pool = descriptor_pool.DescriptorPool()
    pool.Add(file)
    generated: type = message_factory.GetMessageClass(pool.FindMessageTypeByName("shop.Order"))
    return generated


def write(version: str) -> None:
    """Writes each record twice, so that compaction removes one."""
    order = FIELDS[version]
    generated = protobuf_class(order)
    producer = Producer(options)
    for topic, serialize, value in [
        ("avro", AvroSerializer(registry, avro_schema(order)), order),
        ("protobuf", ProtobufSerializer(generated, registry), generated(**order)),
    ]:
        try:
            encoded = serialize(value, SerializationContext(topic, MessageField.VALUE))
        except SchemaRegistryError as e:
            print(topic, "refused with", e.http_status_code)
            continue
        producer.produce(topic, encoded, version)
        producer.produce(topic, encoded, version)
    producer.flush()


def read() -> None:
    consumer = Consumer(options | {"group.id": "reader", "enable.partition.eof": True})
    protobuf = ProtobufDeserializer(protobuf_class(FIELDS["second"]))
    for topic, deserialize, to_dict in [
        ("avro", AvroDeserializer(registry), dict),
        ("protobuf", protobuf, json_format.MessageToDict),
    ]:
        consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
        while not (message := consumer.poll()).error():
            print(topic, to_dict(deserialize(message.value(), SerializationContext(topic, MessageField.VALUE))))
    consumer.close()


if action == "read":
    read()
else:
    write(action)
