// One side of the benchmark of flows in TypeScript: node load_flows.mjs http://HOST:PORT for millrace, or
// redis://HOST:PORT for BullMQ. Its protocol is that of load.mjs, and a rate is flows per second, one after another.
// A flow is timed from its enqueue until the producer has its result. All options are the defaults.
import { createRequire } from 'node:module';
import { createInterface } from 'node:readline';

const url = new URL(process.argv[2]);
const PARTS = 1000;
const STEPS = 100;
const CONCURRENCY = 10;
const WARM_UP = ['batch', 'batch', 'chain', 'chain', 'chain'];
const NAME = `flows${process.pid}`;
let stepsRun = 0;

const times = (n, make) => Array.from({ length: n }, make);
const versionOf = path => createRequire(import.meta.url)(`${path}/package.json`).version;

async function millrace() {
  const { Batch, Client, Then } = await import('../../client/typescript/dist/index.js');
  const client = new Client(url.origin);
  const handlers = {
    split: () => new Batch(times(PARTS, () => ({ value: { name: 'part' } })), { value: { name: 'callback' } }),
    part() {},
    callback: job => job.parts.filter(part => part.state === 'acked').length,
    step(job, { left }) {
      stepsRun++;
      return left > 1 ? new Then({ value: { name: 'step', left: left - 1 } }) : stepsRun;
    },
  };
  function handle(job) {
    const data = job.json();
    return handlers[data.name](job, data);
  }
  async function run(data) {
    const status = await client.wait(NAME, 'q', await client.publish(NAME, data));
    return Number(status.result);
  }
  await client.ensureQueue(NAME, 'q');
  void client.work(NAME, 'q', handle, { concurrency: CONCURRENCY });
  return {
    batch: () => run({ name: 'split' }),
    chain: () => run({ name: 'step', left: STEPS }),
    version: `millrace-client ${versionOf('../../client/typescript')}`,
  };
}

async function bullmq() {
  const { FlowProducer, QueueEvents, Worker } = await import('bullmq');
  const connection = { host: url.hostname, port: Number(url.port) };
  const producer = new FlowProducer({ connection });
  const events = new QueueEvents(NAME, { connection });
  const handlers = {
    part() {},
    callback: async job => Object.keys(await job.getChildrenValues()).length,
    step: () => ++stepsRun,
  };
  const node = (name, children) => ({ name, queueName: NAME, children });
  // A parent runs after its children, so a chain is a tree with one branch.
  const chain = steps => node('step', steps > 1 ? [chain(steps - 1)] : undefined);
  async function run(flow) {
    const { job } = await producer.add(flow);
    return job.waitUntilFinished(events);
  }
  await events.waitUntilReady();
  new Worker(NAME, async job => handlers[job.name](job), { connection, concurrency: CONCURRENCY });
  return {
    batch: () => run(node('callback', times(PARTS, () => node('part')))),
    chain: () => run(chain(STEPS)),
    version: `BullMQ ${versionOf('bullmq')}`,
  };
}

const side = await (url.protocol === 'redis:' ? bullmq() : millrace());

async function runFlow(load) {
  stepsRun = 0;
  const result = await side[load]();
  if (result !== { batch: PARTS, chain: STEPS }[load]) throw new Error(`the result of a ${load} is ${result}`);
}

async function turn({ load, seconds }) {
  const began = performance.now();
  let flows = 0;
  do {
    await runFlow(load);
    flows++;
  } while (performance.now() - began < seconds * 1000);
  return (flows * 1000) / (performance.now() - began);
}

for (const load of WARM_UP) await runFlow(load);
console.log(JSON.stringify({ version: `${side.version}, Node ${process.versions.node}` }));
for await (const line of createInterface(process.stdin)) console.log(JSON.stringify({ rate: await turn(JSON.parse(line)) }));
