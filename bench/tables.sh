#!/usr/bin/env bash
# Prints a table of docs/operations/benchmarks.md, as medians: tables.sh bulk|acks|routing [PERCENT of the loads].
# Needs bin/millrace, curl and Linux. The cluster's data is in TMPDIR.
set -euo pipefail
shopt -s inherit_errexit
millrace=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)/bin/millrace
table=${1:-} percent=${2:-100}
cd "$(mktemp -d)"
trap 'kill $(jobs -p) 2> /dev/null || true; wait; rm -r "$PWD"' EXIT

bench() { "$millrace" bench "$1" -n $(($2 * percent / 100)) "${@:3}" -q -o json > report; } # SCENARIO COUNT FLAG...
values() { grep -o "\"$1\":\"\?[0-9.:]*" "$2" | cut -d: -f2- | tr -d '"'; }                 # NAME FILE
field() { values "$1" report | awk 'NR == 1 { printf "%.0f", $1 }'; }
median() { cut -d' ' -f"$2" "$1" | sort -g | awk '{ v[NR] = $1 } END { print v[(NR + 1) / 2] }'; } # FILE COLUMN

cpu() { for pid in $(values pid ports.json); do cat "/proc/$pid/stat"; done | awk -v ticks="$(getconf CLK_TCK)" '{ n += $14 + $15 } END { print int(n * 1000 / ticks) }'; }
forwarded() { for http in $(values http ports.json); do curl -fsS --noproxy '*' "http://$http/metrics"; done | awk '/^millrace_cluster_forwarded_bytes_total/ { n += $2 } END { printf "%.0f", n }'; }

bulk() {
  printf '| command | rate |\n|---|---|\n'
  for load in "produce 3000000" "produce 2000000 --lockstep" "consume 3000000 --verify"; do
    bench $load --durable written --self --self-dir /dev/shm --repeat 5
    field rate | awk -v command="${load/ / -n }" '{ printf "| `%s` | %.1f M msg/s |\n", command, $1 / 1e6 }'
  done
}

start_cluster() {
  "$millrace" dev --nodes 3 --data data --listen 127.0.0.1:0 --http 127.0.0.1:0 --api off --port-file ports.json --log.level error > log 2>&1 &
  until [ -s ports.json ]; do kill -0 $! || { cat log; exit 1; }; sleep 0.1; done
  MILLRACE_ADDR=$(values client ports.json | sed -n 1p)
  export MILLRACE_ADDR
}

replica_ack() { [ "$1" = quorum ] && echo quorum || echo leader; } # LEVEL

# Each topic is named after its level, and led by the node that the client connects to.
acks() {
  start_cluster
  for level in quorum durable written; do
    "$millrace" topics create $level durability=$level replica_ack="$(replica_ack $level)" > /dev/null
    "$millrace" cluster transfer $level/0 --to "$MILLRACE_ADDR" -q > /dev/null
  done
  for level in quorum durable written quorum durable written quorum durable written; do
    bench produce 2000 --topic $level --durable $level --lockstep --batch 1 --clients 1
    echo "$(field p50)" "$(field p99)" >> $level
  done
  printf '| `replica_ack` | level | median latency | p99 | median against `quorum` |\n|---|---|---|---|---|\n'
  for level in quorum durable written; do
    echo "$(replica_ack $level)" $level "$(median $level 1)" "$(median $level 2)" "$(median quorum 1)" |
      awk '{ printf "| `%s` | `%s` | %.2f ms | %.1f ms | %.2f |\n", $1, $2, $3 / 1e3, $4 / 1e3, $3 / $5 }'
  done
}

routing() {
  start_cluster
  printf '| work | routed | forwarded | broker CPU, routed and forwarded | bytes forwarded, routed and forwarded |\n|---|---|---|---|---|\n'
  bench produce 2000000 --partitions 6 --topic backlog
  for load in "consume 2000000 --clients 4 --topic backlog" "produce 1000000" "queue 100000"; do
    rm -f no yes
    for forward in no yes yes no no yes; do
      bytes=$(forwarded) used=$(cpu)
      bench $load --partitions 6 --no-routing=$forward
      echo "$(field rate)" $(($(cpu) - used)) $(($(forwarded) - bytes)) >> $forward
    done
    echo $(for column in 1 2 3; do median no $column; median yes $column; done) | awk -v command="${load/ / -n }" \
      '{ printf "| `%s` | %.2f M msg/s | %.2f M msg/s | %.2f s, %.2f s | %.0f MB, %.0f MB |\n", command, $1 / 1e6, $2 / 1e6, $3 / 1e3, $4 / 1e3, $5 / 1e6, $6 / 1e6 }'
  done
}

case $table in
bulk | acks | routing) "$table" ;;
*)
  echo "usage: tables.sh bulk|acks|routing [PERCENT]" >&2
  exit 2
  ;;
esac
