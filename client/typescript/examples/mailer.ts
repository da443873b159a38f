import { Client, type Job } from 'millrace-client';

function sendMail(job: Job): string {
  const { to } = job.json() as { to: string };
  console.log(`sending mail to ${to}`);
  return 'sent';
}

const client = new Client();
await client.ensureQueue('emails', 'mailer', { visibility: '10s', max_attempts: 10 });
const addresses = process.argv.slice(2);
if (addresses.length > 0) {
  const jobs = [];
  for (const to of addresses) jobs.push(await client.publish('emails', { to }, { id: `welcome-${to}` }));
  for (const job of jobs) console.log((await client.wait('emails', 'mailer', job)).result);
} else {
  await client.work('emails', 'mailer', sendMail, { concurrency: 8 });
}
