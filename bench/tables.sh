#!/usr/bin/env bash
# Prints the tables "Bulk rates", "Leader-only acknowledgements" and "Routing" of docs/operations/benchmarks.md, as medians.
# Needs bin/millrace, curl and Linux. The cluster's data is in TMPDIR. The argument is the size of the loads in percent.
set -euo pipefail
shopt -s inherit_errexit
millrace=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)/bin/millrace
percent=${1:-100}
cd "$(mktemp -d)"
trap 'kill $(jobs -p) 2> /dev/null || true; wait; rm -r "$PWD"' EXIT

bench() { "$millrace" bench "$1" -n $(($2 * percent / 100)) "${@:3}" -q -o json > report; } # SCENARIO COUNT FLAG...
values() { grep -o "\"$1\":\"\?[0-9.:]*" "$2" | cut -d: -f2- | tr -d '"'; }                 # NAME FILE
field() { values "$1" report | awk 'NR == 1 { printf "%.0f", $1 }'; }
median() { cut -d' ' -f"$2" "$1" | sort -g | awk '{ v[NR] = $1 } END { print v[(NR + 1) / 2] }'; } # FILE COLUMN

echo command msg_per_s
for load in "produce 3000000" "produce 2000000 --lockstep" "consume 3000000 --verify"; do
  bench $load --durable written --self --self-dir /dev/shm --repeat 5
  echo "${load// /,}" "$(field rate)"
done

"$millrace" dev --nodes 3 --data data --listen 127.0.0.1:0 --http 127.0.0.1:0 --api off --port-file ports.json --log.level error > log 2>&1 &
until [ -s ports.json ]; do kill -0 $! || { cat log; exit 1; }; sleep 0.1; done
MILLRACE_ADDR=$(values client ports.json | sed -n 1p)
export MILLRACE_ADDR

# Each topic is named after its level, and led by the node that the client connects to.
echo; echo level p50_us p99_us p50_against_quorum
for level in quorum durable written; do
  [ $level = quorum ] && ack=quorum || ack=leader
  "$millrace" topics create $level durability=$level replica_ack=$ack > /dev/null
  "$millrace" cluster transfer $level/0 --to "$MILLRACE_ADDR" -q > /dev/null
done
for level in quorum durable written quorum durable written quorum durable written; do
  bench produce 2000 --topic $level --durable $level --lockstep --batch 1 --clients 1
  echo "$(field p50)" "$(field p99)" >> $level
done
for level in quorum durable written; do
  echo $level "$(median $level 1)" "$(median $level 2)" "$(median quorum 1)" | awk '{ printf "%s %d %d %.2f\n", $1, $2, $3, $2 / $4 }'
  "$millrace" topics rm $level --yes -q > /dev/null # their leaders would affect the placement of the next topics
done

cpu() { for pid in $(values pid ports.json); do cat "/proc/$pid/stat"; done | awk -v ticks="$(getconf CLK_TCK)" '{ n += $14 + $15 } END { print int(n * 1000 / ticks) }'; }
relayed() { for http in $(values http ports.json); do curl -fsS --noproxy '*' "http://$http/metrics"; done | awk '/^millrace_cluster_forwarded_bytes_total/ { n += $2 } END { printf "%.0f", n }'; }

echo; echo work {routed,forwarded}_msg_per_s {routed,forwarded}_cpu_ms {routed,forwarded}_relayed_bytes
bench produce 2000000 --partitions 6 --topic backlog
for load in "consume 2000000 --clients 4 --topic backlog" "produce 1000000" "queue 100000"; do
  rm -f no yes
  for forward in no yes yes no no yes yes no no yes; do
    bytes=$(relayed) used=$(cpu)
    bench $load --partitions 6 --no-routing=$forward
    echo "$(field rate)" $(($(cpu) - used)) $(($(relayed) - bytes)) >> $forward
  done
  echo "${load%% *}" $(for column in 1 2 3; do median no $column; median yes $column; done)
done
