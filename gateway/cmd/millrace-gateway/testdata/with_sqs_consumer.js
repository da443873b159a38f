// Sends 20 jobs, and works on them with sqs-consumer. Job 0 fails once. Prints each finished job and its receive count.
import { CreateQueueCommand, SendMessageCommand, SQSClient } from "@aws-sdk/client-sqs";
import { Consumer } from "sqs-consumer";

const sqs = new SQSClient({ endpoint: process.env.ENDPOINT });
const { QueueUrl } = await sqs.send(new CreateQueueCommand({ QueueName: "jobs" }));
let left = 20;
for (let n = 0; n < left; n++) {
  await sqs.send(new SendMessageCommand({ QueueUrl, MessageBody: String(n) }));
}

const consumer = Consumer.create({
  sqs,
  queueUrl: QueueUrl,
  batchSize: 10,
  visibilityTimeout: 600,
  terminateVisibilityTimeout: true,
  messageSystemAttributeNames: ["ApproximateReceiveCount"],
  async handleMessage(m) {
    if (m.Body === "0" && m.Attributes.ApproximateReceiveCount === "1") throw new Error("fails once");
    return m;
  },
});
consumer.on("processing_error", () => {});
consumer.on("message_processed", (m) => {
  console.log(`${m.Body}#${m.Attributes.ApproximateReceiveCount}`);
  if (--left === 0) consumer.stop({ abort: true });
});
consumer.start();
