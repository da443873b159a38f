"""Uses a standard and a FIFO queue through boto3, and fails if an answer is not that of SQS."""

import os

import boto3

sqs = boto3.client("sqs", endpoint_url=os.environ["ENDPOINT"])

url = sqs.create_queue(QueueName="jobs", tags={"team": "a"})["QueueUrl"]
assert sqs.list_queues()["QueueUrls"] == [url]
assert sqs.list_queue_tags(QueueUrl=url)["Tags"] == {"team": "a"}
attributes = {"n": {"DataType": "Number", "StringValue": "7"}, "b": {"DataType": "Binary", "BinaryValue": b"\0\xff"}}
sent = sqs.send_message(QueueUrl=url, MessageBody="<é&😀>\r\n", MessageAttributes=attributes)
for count in "12":
    (m,) = sqs.receive_message(
        QueueUrl=url, WaitTimeSeconds=20, VisibilityTimeout=600, AttributeNames=["All"], MessageAttributeNames=["All"]
    )["Messages"]
    assert (m["MessageId"], m["Body"], m["MessageAttributes"]) == (sent["MessageId"], "<é&😀>\r\n", attributes), m
    assert m["Attributes"]["ApproximateReceiveCount"] == count, m
    sqs.change_message_visibility(QueueUrl=url, ReceiptHandle=m["ReceiptHandle"], VisibilityTimeout=0)
deleted = sqs.delete_message_batch(
    QueueUrl=url, Entries=[{"Id": "a", "ReceiptHandle": m["ReceiptHandle"]}, {"Id": "b", "ReceiptHandle": "x"}]
)
assert [e["Code"] for e in deleted["Failed"]] == ["ReceiptHandleIsInvalid"], deleted
assert "Messages" not in sqs.receive_message(QueueUrl=url)
sqs.delete_queue(QueueUrl=url)
try:
    sqs.get_queue_url(QueueName="jobs")
    raise AssertionError("the queue still exists")
except sqs.exceptions.QueueDoesNotExist:
    pass

url = sqs.create_queue(QueueName="jobs.fifo", Attributes={"FifoQueue": "true", "ContentBasedDeduplication": "true"})[
    "QueueUrl"
]
sqs.send_message_batch(
    QueueUrl=url, Entries=[{"Id": str(i), "MessageBody": body, "MessageGroupId": "g"} for i, body in enumerate("abac")]
)
for body in "abc":
    (m,) = sqs.receive_message(QueueUrl=url, WaitTimeSeconds=20)["Messages"]
    assert m["Body"] == body, m
    sqs.delete_message(QueueUrl=url, ReceiptHandle=m["ReceiptHandle"])
