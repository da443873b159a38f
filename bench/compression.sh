#!/usr/bin/env bash
# Measures what the topic settings compress and compression save and cost, for docs/operations/benchmarks.md. Needs bin/millrace and Linux.
# Each run prints the bytes stored, the messages per second of three commands, and the broker's CPU time for the first.
set -euo pipefail
millrace=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)/bin/millrace
messages=500000 jobs=100000
cd "$(mktemp -d)"
"$millrace" server --listen 127.0.0.1:0 --http off --port-file ports.json --log.level error &
broker=$!
trap 'kill $broker; wait $broker; rm -r "$PWD"' EXIT
until [ -s ports.json ]; do kill -0 $broker; sleep 0.1; done
MILLRACE_ADDR=$(grep -o '127[.0-9]*:[0-9]*' ports.json)
export MILLRACE_ADDR

# Page views with a counter, and a random user, product, amount and session. The key precedes a tab.
awk -v count=$messages 'function random(n) { return int(rand() * n) }
  BEGIN { srand(1); for (i = 0; i < count; i++) printf "%d\t{\"id\":%d,\"type\":\"page_view\",\"user\":\"user-%d\",\"path\":\"/products/%d\",\"amount\":%d.%02d,\"currency\":\"EUR\",\"session\":\"%08x%08x\",\"agent\":\"Mozilla/5.0 (X11; Linux x86_64) Firefox/140.0\"}\n",
    i, i, random(100000), random(5000), random(500), random(100), random(2 ^ 31), random(2 ^ 31) }' > input

rate() { # COUNT COMMAND...
  local began=${EPOCHREALTIME/[.,]/}
  "$millrace" "${@:2}" -q > /dev/null
  echo $(($1 * 1000000 / (${EPOCHREALTIME/[.,]/} - began)))
}
cpu() { awk -v ticks="$(getconf CLK_TCK)" '{ print int(($14 + $15) * 1000 / ticks) }' /proc/$broker/stat; }

echo partitions setting bytes publish read work cpu_ms
for partitions in 1 12; do
  for setting in {,,}{compress=no,compress=yes,compression=lz4}; do
    "$millrace" topics create views -p $partitions "$setting" > /dev/null
    before=$(cpu)
    publish=$(rate $messages produce views - --split-key '\t' < input)
    used=$(($(cpu) - before))
    bytes=$("$millrace" topics ls views -o json | grep -o '"bytes":[0-9]*' | cut -d: -f2)
    echo $partitions "$setting" "$bytes" "$publish" "$(rate $messages consume views --to end)" "$(rate $jobs consume views --queue q -n $jobs)" $used
    "$millrace" topics rm views --yes > /dev/null
  done
done
