// Uses the client that is generated into ./api, and prints what it sees.
import * as api from './api';
import { client } from './api/client.gen';

declare const process: { argv: string[] };

async function main(baseUrl: string, token: string) {
  client.setConfig({ baseUrl });
  console.log('anonymous', (await api.listTopics()).error?.code);
  client.setConfig({ auth: ({ scheme }) => (scheme === 'bearer' ? token : undefined), throwOnError: true });

  const topic = 'orders';
  await api.createTopic({ body: { name: topic, settings: { partitions: 3 } } });
  await api.putSchema({ path: { topic }, body: { schema: { required: ['id'] } } });
  for (const name of ['audit', 'eu/billing', 'mail']) await api.createQueue({ path: { topic }, body: { name } });
  for (const id of [1, 2]) await api.publishEncoded({ path: { topic }, body: { partition: 0, text: { id } } });
  console.log('invalid', (await api.publishEncoded({ path: { topic }, body: { text: {} }, throwOnError: false })).error?.rule);

  // Other generators send the defaults of the query by themselves.
  const path = { topic, queue: 'eu/billing' };
  const { messages } = (await api.receive({ path, query: { max: 1, create: true }, body: { max: 10, wait: '1m' } })).data!;
  console.log('received', ...messages.map(m => m.value));
  await api.ack({ path, body: { receipts: messages.map(m => m.receipt) } });
  const trace = await api.trace({ path: { topic }, query: { partition: 0, offset: 0, from: 'start', to: 'end' } });
  console.log('acked by', trace.data!.events.find(e => e.event === 'ACKED')?.queue);

  let after: string | undefined;
  do {
    const page: api.QueueList = (await api.listQueues({ path: { topic }, query: { limit: 2, after } })).data!;
    console.log('page', ...page.queues.map(q => `${q.name}:${q.counts.ready}`));
    after = page.next;
  } while (after);
}

main(process.argv[2], process.argv[3]);
