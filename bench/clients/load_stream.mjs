// One side of the benchmark of streams in TypeScript: node load_stream.mjs http://HOST:PORT for millrace, or HOST:PORT
// for KafkaJS. Its protocol is that of load.mjs. A turn publishes a list of keyed messages, waits until it has read
// them, and repeats that. KafkaJS commits no offsets, like millrace's reader. Other options are the defaults.
import { on, EventEmitter } from 'node:events';
import { createRequire } from 'node:module';
import { createInterface } from 'node:readline';

const address = process.argv[2];
const topic = `stream-${process.pid}`;
const partitions = 12;
const keys = Array.from({ length: 10_000 }, (_, number) => String(number));
const value = 'x'.repeat(100);
const kafkajsSend = 1000; // messages; the time of one send grows with their square

const newMessages = () => keys.map(key => ({ key, value }));
const versionOf = path => createRequire(import.meta.url)(`${path}/package.json`).version;

async function millrace() {
  const { Client } = await import('../../client/typescript/dist/index.js');
  const client = new Client(address);
  await client.ensureTopic(topic, { partitions });
  const pages = client.follow(topic);
  return {
    publish: () => client.publishMany(topic, newMessages()),
    read: async () => (await pages.next()).value.messages,
    version: `millrace-client ${versionOf('../../client/typescript')}`,
  };
}

async function kafkajs() {
  const { Kafka, logLevel, Partitioners } = (await import('kafkajs')).default;
  const logCreator = () => entry => console.error('KafkaJS:', entry.log.message); // standard output has the rates
  const kafka = new Kafka({ brokers: [address], logLevel: logLevel.ERROR, logCreator });
  const admin = kafka.admin();
  await admin.connect();
  await admin.createTopics({ topics: [{ topic, numPartitions: partitions }], waitForLeaders: false });
  await admin.disconnect();

  const producer = kafka.producer({ createPartitioner: Partitioners.DefaultPartitioner });
  await producer.connect();
  const consumer = kafka.consumer({ groupId: topic });
  const arrivals = new EventEmitter();
  const batches = on(arrivals, 'batch');
  consumer.on(consumer.events.CRASH, ({ payload }) => payload.restart || arrivals.emit('error', payload.error));
  return {
    publish() {
      const messages = newMessages();
      const sends = [];
      for (let i = 0; i < messages.length; i += kafkajsSend) {
        sends.push(producer.send({ topic, messages: messages.slice(i, i + kafkajsSend) }));
      }
      return Promise.all(sends);
    },
    async join() {
      await consumer.connect();
      await consumer.subscribe({ topic, fromBeginning: true });
      await consumer.run({ autoCommit: false, eachBatch: async ({ batch }) => arrivals.emit('batch', batch) });
    },
    read: async () => (await batches.next()).value[0].messages,
    version: `KafkaJS ${versionOf('kafkajs')}`,
  };
}

const side = await (address.startsWith('http:') ? millrace() : kafkajs());

async function readBack() {
  let unread = keys.length * value.length;
  while (unread > 0) {
    for (const message of await side.read()) unread -= message.value.length;
  }
}

async function turn({ seconds }) {
  const began = performance.now();
  let count = 0;
  while (performance.now() - began < seconds * 1000) {
    await side.publish();
    await readBack();
    count += keys.length;
  }
  return (count * 1000) / (performance.now() - began);
}

await side.publish(); // it retries until the new topic has leaders, which a consumer expects
await side.join?.();
await readBack();
console.log(JSON.stringify({ version: side.version }));
for await (const line of createInterface(process.stdin)) {
  console.log(JSON.stringify({ rate: await turn(JSON.parse(line)) }));
}
