// KafkaJS for clients_test.go, which describes the arguments and the environment.
import { readFileSync } from "node:fs";
import kafkajs from "kafkajs";

const { ADDR, TOPIC: topic, CA, MECHANISM, SECRET } = process.env;
const print = console.log;
console.log = console.info = console.error; // the library's log
const kafka = new kafkajs.Kafka({
  brokers: [ADDR],
  ssl: CA ? { ca: readFileSync(CA) } : undefined,
  sasl: MECHANISM ? { mechanism: MECHANISM.toLowerCase(), username: "admin", password: SECRET } : undefined,
});

const commands = {
  async produce(codec) {
    const producer = kafka.producer();
    await producer.connect();
    const messages = readFileSync(0, "utf8").trim().split("\n").map((value) => ({ value }));
    await producer.send({ topic, messages, compression: codec === "gzip" ? kafkajs.CompressionTypes.GZIP : undefined });
    await producer.disconnect();
  },

  async consume(count) {
    const consumer = kafka.consumer({ groupId: "readers" });
    await consumer.connect();
    await consumer.subscribe({ topic, fromBeginning: true });
    await new Promise((done, fail) => {
      consumer.on(consumer.events.END_BATCH_PROCESS, () => count <= 0 && done());
      consumer.run({ eachMessage: async ({ message }) => (count--, print(message.value.toString())) }).catch(fail);
    });
    await consumer.disconnect();
  },

  async transact() {
    const producer = kafka.producer({ transactionalId: "t" });
    await producer.connect();
    for (const [values, end] of [[readFileSync(0, "utf8").trim().split("\n"), "commit"], [["aborted"], "abort"]]) {
      const transaction = await producer.transaction();
      await transaction.send({ topic, messages: values.map((value) => ({ value })) });
      await transaction[end]();
    }
    await producer.disconnect();
  },
};

await commands[process.argv[2]](process.argv[3]);
