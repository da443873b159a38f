// The types and refusals of the methods that manage topics, queues and schedules. client.test.ts runs these.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';

import { Client } from 'millrace-client';

const warnings: string[] = [];
const client = new Client({ logger: { warn: line => warnings.push(line) } });
const HOUR_MS = 3_600_000;

async function lease(topic: string): Promise<string[]> {
  const answer = await client.request('POST', `/v1/topics/${topic}/queues/q/receive`, { max: 10, wait: '10s' });
  return (answer as { messages: { receipt: string }[] }).messages.map(message => message.receipt);
}

await test('a topic takes milliseconds, and warns of a newer revision', async () => {
  const info = await client.ensureTopic('declared', { partitions: 2, retention: 48 * HOUR_MS }, { revision: 2 });
  assert.deepEqual([info.partitions, info.settings.retention, info.revision], [2, '2d', 2]);
  assert.deepEqual(await client.ensureTopic('declared', { retention: '1h' }, { revision: 1 }), info);
  assert.match(String(warnings.pop()), /newer revision 2/);
  const restored = await client.ensureTopic('declared', {}, { revision: 3, complete: true });
  assert.deepEqual([restored.partitions, restored.settings.retention], [2, '7d']);
  await assert.rejects(client.ensureTopic('declared', { retention: -1 }), RangeError);
});

await test('listed settings can be declared again', async () => {
  await client.ensureQueue('copied', 'q', { visibility: '2m' }, { revision: 2 });
  const { settings } = await client.describeQueue('copied', 'q');
  await client.ensureQueue('copied', 'copy', settings);
  assert.deepEqual((await client.describeQueue('copied', 'copy')).settings, settings);
});

await test('a signal ends the wait for a pause', async () => {
  await client.ensureQueue('pausing', 'q');
  await client.publish('pausing', 'running');
  await lease('pausing');
  await client.pauseQueue('pausing', 'q');
  await assert.rejects(client.pauseQueue('pausing', 'q', { wait: true, signal: AbortSignal.timeout(200) }), { name: 'TimeoutError' });
  const info = await client.describeQueue('pausing', 'q');
  assert.deepEqual([info.paused, info.leased, info.workers, info.created.getTime() > 0], [true, 1, 1, true]);
});

await test('purged jobs have their own count', async () => {
  await client.ensureQueue('purging', 'q');
  await client.publish('purging', 'unwanted');
  await client.request('POST', '/v1/topics/purging/queues/q/purge', {});
  const info = await client.describeQueue('purging', 'q');
  assert.deepEqual([info.expired, info.purged, 'cancelled' in info], [0, 1, false]);
});

await test('a redrive selects letters', async () => {
  await client.ensureQueue('letters', 'q');
  await client.publishMany('letters', [{ value: 'apple' }, { value: 'pear' }]);
  await client.request('POST', '/v1/topics/letters/queues/q/dead', { receipts: await lease('letters') });
  // A job counts as dead once its letter is written.
  while ((await client.describeQueue('letters', 'q')).dead < 2) await sleep(10);
  const tomorrow = new Date(Date.now() + 24 * HOUR_MS);
  assert.equal((await client.redriveQueue('letters', 'q', { since: tomorrow })).selected, 0);
  assert.deepEqual(await client.redriveQueue('letters', 'q', { preview: true }), { selected: 2, moved: 0, cancelled: 0, error: undefined });
  assert.equal((await client.redriveQueue('letters', 'q', { contains: 'pear', until: tomorrow })).moved, 1);
  await assert.rejects(client.redriveQueue('letters', 'q', { since: Date.now() as never }), TypeError);
  await assert.rejects(client.redriveQueue('letters', 'q', { limit: 0 }), RangeError);
});

await test('schedules have times and revisions', async () => {
  await client.ensureTopic('recurring');
  await client.ensureSchedule('recurring', 'a', '', { everyMs: 36 * HOUR_MS, revision: 2 });
  await client.ensureSchedule('recurring', 'b', '', { cron: '0 9 * * MON', zone: 'Europe/Berlin' });
  const [a, b] = await client.listSchedules('recurring');
  assert.deepEqual([a?.everyMs, a?.cron, a?.revision], [36 * HOUR_MS, undefined, 2]);
  assert.deepEqual([b?.everyMs, b?.cron, b?.next?.getUTCDay()], [undefined, '0 9 * * MON', 1]);
  assert.equal(await client.deleteSchedule('recurring', 'a', { revision: 1 }), false);
  assert.equal(await client.deleteSchedule('recurring', 'a', { revision: 3 }), true);
  assert.equal(await client.deleteSchedule('recurring', 'a', { revision: 4 }), false);
  assert.equal(await client.deleteSchedule('recurring', 'never', { revision: 2 }), false);
  assert.equal(await client.ensureSchedule('recurring', 'never', '', { cron: '@yearly', revision: 1 }), 2);
  assert.deepEqual([await client.deleteSchedule('recurring', 'b'), await client.deleteSchedule('recurring', 'b')], [true, false]);
});

await test('a schedule runs now', async () => {
  await client.ensureTopic('tried');
  await client.ensureSchedule('tried', 'close', 'month', { cron: '@yearly' });
  const published = await client.runSchedule('tried', 'close');
  const [message] = (await client.read('tried')).messages;
  const { topicId } = await client.publish('tried', 'x');
  assert.deepEqual(published, { partition: message?.partition, offset: message?.offset, topicId });
  assert.equal(message?.headers['x-cron-name'], 'close');
  await assert.rejects(client.runSchedule('tried', 'missing'), { code: 'UNKNOWN_CRON' });
});

await test('all pages of schedules are listed', async () => {
  await client.ensureTopic('pages');
  await Promise.all(Array.from({ length: 101 }, (_, i) => client.ensureSchedule('pages', `s${i}`, '', { cron: '@yearly' })));
  assert.equal((await client.listSchedules('pages')).length, 101);
});
