// Follows two topics and reports every event to the test. It runs in browsers, and in Node.js with the package eventsource.
const call = (url, body) => fetch(url, { method: 'POST', mode: 'no-cors', body });

export async function follow(EventSource, control, base, name) {
  await call(`${control}/ready`);
  let reported = Promise.resolve();
  for (const topic of ['quiet', 'wide']) {
    const report = text => { reported = reported.then(() => call(`${control}/report?stream=${name}/${topic}`, text)); };
    const source = new EventSource(`${base}/v1/topics/${topic}/messages`);
    source.onmessage = event => report(`message ${JSON.parse(event.data).value}`);
    source.onerror = () => report(source.readyState === EventSource.CLOSED ? 'closed' : 'interrupted');
    source.addEventListener('problem', event => report(`problem ${JSON.parse(event.data).code}`));
    for (const type of ['cursor', 'reset']) source.addEventListener(type, () => report(type));
  }
}

if (globalThis.process) {
  const { EventSource } = await import('eventsource');
  setInterval(() => {}, 60_000); // the package's timer for reconnecting does not keep the process alive
  const [control, ...routes] = process.argv.slice(2);
  for (const [name, base] of routes.map(route => route.split('='))) follow(EventSource, control, base, `node/${name}`);
}
