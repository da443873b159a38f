#!/bin/bash
# make-level3.sh BIN OUT writes OUT/level3.tar.gz with the broker and the gateway in the directory BIN. It holds what Kafka
# clients store at metadata level 3 and a restored topic, in a killed standalone broker, a killed member and a backup of
# each. It needs kafka-python.
set -euo pipefail
bin=$(realpath "$1") out=$(realpath "$2") work=$(mktemp -d)
trap 'kill -9 $(jobs -p) 2>/dev/null || true; rm -rf "$work"' EXIT
cd "$work"
export MILLRACE_ADDR

# address FILE LISTENER PID: waits for the port file of a process.
address() {
	until [ -s "$1" ]; do kill -0 "$3" || return; sleep 0.05; done
	sed "s/.*\"$2\":\"\([^\"]*\)\".*/\1/" "$1"
}

# round NUMBER DIR [FLAG...]: starts a broker and a gateway, and commits in the partition with that number.
round() {
	rm -f ports
	"$bin/millrace" server --data-dir "${@:2}" --listen 127.0.0.1:0 --http off --port-file ports --topic.segment_bytes 64KiB --storage.journal_bytes 64KiB 2>>log &
	broker=$!
	MILLRACE_ADDR=$(address ports client $broker)
	"$bin/millrace-gateway" --kafka 127.0.0.1:0 --port-file gateway.ports 2>>log &
	local gateway=$!
	"${PYTHON:-python3}" - "$(address gateway.ports kafka $gateway)" "$1" <<'PY'
import os, socket, struct, sys
from kafka import KafkaConsumer, KafkaProducer, OffsetAndMetadata, TopicPartition
from kafka.admin import ConfigResource, KafkaAdminClient, NewTopic
from kafka.coordinator.assignors.range import RangePartitionAssignor

class Own(RangePartitionAssignor):
    name = "own"

addr, n = sys.argv[1], int(sys.argv[2])
admin = KafkaAdminClient(bootstrap_servers=addr)
if n == 0:
    admin.create_topics([NewTopic("prices", 2, 1, topic_configs={"min.compaction.lag.ms": "60000", "flush.ms": "5"}), NewTopic("events", 1, 1)])
else:
    admin.alter_configs([ConfigResource("topic", "prices", {"max.compaction.lag.ms": "120000"})])
KafkaProducer(bootstrap_servers=addr).send("prices", b"v", partition=n).get()
for _ in range(2):
    KafkaProducer(bootstrap_servers=addr).send("events", b"v", partition=0).get()
# DeleteRecords, which kafka-python 2.0 lacks, moves the start of events/0 into a segment.
request = struct.pack(">hhih ih6s iiq i", 21, 0, 1, 0, 1, 6, b"events", 1, 0, n + 1, 30000)
s = socket.create_connection(tuple(addr.split(":")))
s.sendall(struct.pack(">i", len(request)) + request)
assert s.recv(100).endswith(struct.pack(">qh", n + 1, 0))
c = KafkaConsumer("prices", bootstrap_servers=addr, group_id=f"g{n}", partition_assignment_strategy=[Own], enable_auto_commit=False,
                  auto_offset_reset="earliest", session_timeout_ms=300000)
next(c)
c.commit({TopicPartition("prices", n): OffsetAndMetadata(1, f"round {n}")})
os._exit(0)  # the member stays in the roster
PY
	kill $gateway
	wait $gateway
}

# restore BACKUP...: restores events as copy. A second restore is abandoned, because its name is taken meanwhile.
restore() {
	"$bin/millrace" "$@" events.tar --topic events
	"$bin/millrace" topics restore events events.tar --as copy
	{ sleep 5; "$bin/millrace" topics create taken >&2; cat events.tar; } | "$bin/millrace" topics restore events - --as taken && exit 1
	while compgen -G 'member/restoring/*' >/dev/null; do sleep 0.1; done
	"$bin/millrace" topics rm taken --yes
	rm events.tar
}

# stop SIGNAL
stop() {
	kill "-$1" $broker
	wait $broker || [ "$1" = KILL ]
}

# On the standalone broker, round 0 is in a checkpoint and round 1 only in the log.
round 0 data
stop TERM
round 1 data
restore backup data
"$bin/millrace" backup data data.tar
stop KILL

"$bin/millrace" cluster init --data-dir member
round 0 member --peer 127.0.0.1:0
stop TERM
round 1 member --peer 127.0.0.1:0
restore cluster backup
"$bin/millrace" cluster backup member.tar
stop KILL

date -u +%Y-%m-%dT%H:%M:%S.%NZ >stopped
tar --sort=name --owner=0 --group=0 --numeric-owner --exclude=LOCK -cf - stopped data data.tar member member.tar | gzip -9n >"$out/level3.tar.gz"
