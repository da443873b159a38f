// Publishes a batch, then prints the topic "readings" and follows it. Usage: node stream.mjs [URL]
const url = `${process.argv[2] ?? "http://127.0.0.1:7680"}/v1/topics/readings/messages`;

async function call(url, options) {
  const response = await fetch(url, options);
  if (response.status !== 200) throw new Error(await response.text()); // 207: some lines were not stored
  return response;
}

const batch = [{ key: "kitchen", value: "21.5" }, { key: "cellar", value: "12.0" }];
await call(url, {
  method: "POST",
  headers: { "Content-Type": "application/x-ndjson" },
  body: batch.map((message) => JSON.stringify(message)).join("\n"),
});

for (let cursor = ""; ; ) {
  const response = await call(`${url}?wait=20s&cursor=${cursor}`);
  for (const line of (await response.text()).split("\n").filter(Boolean)) {
    const message = JSON.parse(line);
    console.log(message.key, message.value);
  }
  cursor = response.headers.get("Millrace-Cursor");
}
