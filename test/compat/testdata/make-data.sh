#!/bin/bash
# Writes the data directories of a release into the directory VERSION. data_test.go asserts what they hold.
# It needs curl, openssl, and Node.js and the Python environments of .ci/tools. The version "unreleased" is the commit HEAD.
#
#   make-data.sh VERSION [ARCHIVE...]
set -euo pipefail
here=$(dirname "$(realpath "$0")") work=$(mktemp -d)
version=$1 out=$here/$1 bin=$work/bin/millrace old=$work/old/bin/millrace tools=$here/../../../bin/tools
shift
trap 'kill -9 $(jobs -p) 2>/dev/null || true; rm -rf "$work"' EXIT

# since VERSION: succeeds for that release and later ones.
since() { printf '%s\n' "$1" "$version" | sort -CV; }

m() { "$bin" "$@" -q >"$work/discarded"; } # consume refuses the null device

# await COMMAND...: repeats the command until it succeeds, for 20 s at most.
await() {
	for _ in $(seq 200); do "$@" && return; sleep 0.1; done
	echo "timed out: $*" >&2
	return 1
}

# port NODE LISTENER: the address that the node with that data directory listens on.
port() { sed "s/.*\"$2\":\"\([^\"]*\)\".*/\1/" "$1.ports"; }

synced() { curl -fs "http://$(port "$1" http)/syncz" >/dev/null; }

# start: runs a broker on each of $dirs. A member keeps its peer address, in DIR.peer. The one in the directory
# $stays_old runs the program $old.
start() {
	local dir own program
	brokers=()
	for dir in $dirs; do
		own=(--http off)
		if [ "$members" -gt 0 ]; then
			own=(--http 127.0.0.1:0 --api 127.0.0.1:0 --cluster.secret_file secret --peer "$(cat "$dir.peer" 2>/dev/null || echo 127.0.0.1:0)")
			[ "$dir" = "${dirs%% *}" ] || own+=(--join "$(port data peer)")
		fi
		program=$bin
		[ "$dir" != "$stays_old" ] || program=$old
		rm -f "$dir.ports"
		"$program" server --data-dir "$dir" --listen 127.0.0.1:0 --auth "$auth" --port-file "$dir.ports" --drain.timeout 1s "${own[@]}" "${small[@]}" 2>>log >/dev/null &
		brokers+=($!)
		await test -s "$dir.ports"
		[ "$members" -eq 0 ] || port "$dir" peer >"$dir.peer"
	done
	MILLRACE_ADDR=$(port "${dirs%% *}" client)
	settle
}

settle() { [ "$members" -eq 0 ] || for dir in $dirs; do await synced "$dir"; done; }

# stop SIGNAL
stop() {
	kill "-$1" "${brokers[@]}"
	for pid in "${brokers[@]}"; do wait "$pid" 2>/dev/null || [ "$1" = KILL ]; done
}

# features ROUND: uses what 0.2.0 added.
features() { [ "$features" = no ] || "$work/bin/featureclient" "$MILLRACE_ADDR" admin-fixture-password "$1" >/dev/null; }

# sqs ACTION JSON
sqs() {
	curl -sS --fail-with-body --aws-sigv4 aws:amz:us-east-1:sqs --user fixture:sixteen-bytes-or-more -H "X-Amz-Target: AmazonSQS.$1" \
		-H 'Content-Type: application/x-amz-json-1.0' -d "$2" "http://$(port gateway sqs)/"
}

# since030 ROUND: adds a version of a schema, an SQS message in flight with its receipt in receipt-ROUND, and in a
# cluster a login with its cookie in cookie-ROUND.
since030() {
	since 0.3.0 || return 0
	[ "$1" = 2 ] || m topics create invoices --log-append-time
	echo "{\"minimum\":$1}" | m schema set invoices - --yes
	m produce invoices "$1"

	echo fixture sixteen-bytes-or-more admin:admin-fixture-password >sqs.password
	"$work/bin/millrace-gateway" --sqs 127.0.0.1:0 --sqs-keys sqs.password --port-file gateway.ports 2>>log &
	local gateway=$! queue='"QueueUrl":"http://localhost/000000000000/tasks.fifo"'
	await test -s gateway.ports
	[ "$1" = 2 ] || sqs CreateQueue '{"QueueName":"tasks.fifo","Attributes":{"FifoQueue":"true","VisibilityTimeout":"3600","MaximumMessageSize":"2048"}}'
	sqs TagQueue "{$queue,\"Tags\":{\"round-$1\":\"tagged\"}}"
	for body in "held-$1" "next-$1"; do
		sqs SendMessage "{$queue,\"MessageBody\":\"$body\",\"MessageGroupId\":\"g$1\",\"MessageDeduplicationId\":\"$body\",
			\"MessageAttributes\":{\"round\":{\"DataType\":\"Number\",\"StringValue\":\"$1\"}}}"
	done
	sqs ReceiveMessage "{$queue,\"WaitTimeSeconds\":20}" | grep -oP '"ReceiptHandle":"\K[^"]+' >"receipt-$1"
	kill $gateway
	wait $gateway

	[ "$members" -eq 0 ] || curl -fsSi --json '{"user":"app","password":"app-fixture-password"}' "http://$(port data api)/v1/login" |
		grep -oP 'Set-Cookie: \K[^;]+=cluster\.[^;]+' >"cookie-$1"
} >/dev/null

# spread: appends to partitions in turn, which starts the journal. At a kill, part of the last round is in no segment.
spread() {
	m topics create spread -p 4
	for round in $(seq 30); do seq -f "k%g=round $round" 0 7 | m produce spread --split-key =; done
}

# padded_schema TOPIC NUMBER: adds 60 kB to the metadata log, with a schema that has this minimum.
padded_schema() { printf '{"minimum":%d,"description":"%060000d"}' "$2" 0 | m schema set "$1" - --yes; }

has_two_snapshots() { [ "$(grep -c 'wrote a snapshot of the metadata' log)" -ge 2 ]; }

# snapshots: grows the metadata log until it has two snapshots, which trims it.
snapshots() {
	local n=0
	if since 0.6.0; then
		m topics create padding
		until has_two_snapshots; do padded_schema padding $((++n)); done
		m topics rm padding --yes
		return
	fi
	# In these releases, each change stores all users and rules.
	m user add padding --new-password app.password
	for n in $(seq 30); do m acl add padding read "topic:$(printf %0190d "$n")"; done
	until has_two_snapshots; do m user set padding --messages $((++n)); done
	m user rm padding --yes
}

shows() { "$bin" "${@:2}" -o json | grep -- "$1" >/dev/null; }

# orders FIRST LAST: the same numbered lines in each partition.
orders() {
	for p in 0 1 2; do seq -f "k%g=order of partition $p" "$1" "$2" | m produce orders --partition $p --split-key = -H source:fixture; done
}

# prepare: creates the first data directory, and turns authentication on.
prepare() {
	[ "$members" -lt 3 ] || dirs="data data2 data3"
	auth=on
	export MILLRACE_USER=admin MILLRACE_PASSWORD_FILE=admin.password
	echo admin-fixture-password >admin.password
	echo app-fixture-password >app.password
	m user add admin --role admin --new-password admin.password --data-dir data
	[ "$members" -eq 0 ] || m cluster init --data-dir data
}

# pack: writes the archive $name.
pack() {
	date -u +%Y-%m-%dT%H:%M:%S.%NZ >stopped
	find . -name LOCK -exec truncate -s 0 {} + # it names this host
	rm -f ./*/admin.sock ./*.ports ./*.password secret log
	tar --sort=name --owner=0 --group=0 --numeric-owner -cf - -- * | gzip -9n >"$out/$name.tar.gz"
}

# pending MEMBERS: crashes a broker between deciding a transaction and delivering it.
pending() {
	local members=$1 bin=$work/faults/bin/millrace
	mkdir -p "$work/faults"
	[ -e "$bin" ] || GOFLAGS="${GOFLAGS:-} -tags=faults" "$here/build-release.sh" "$version" "$work/faults"
	prepare
	MILLRACE_FAULT=txn-decided start
	m topics create source
	m topics create target
	settle
	printf '{"topic":"%s","value":"pending"}\n' source target | m produce source --atomic --input json --line-topics --timeout 2s 2>/dev/null || true
	stop KILL 2>/dev/null || true # at least one has exited
}

# store MEMBERS FEATURES SIGNAL [BACKUP_COMMAND...]: stores some of everything. With 0 members the broker is standalone.
store() {
	local members=$1 features=$2 signal=$3
	prepare
	start

	m user add app --new-password app.password
	m acl add app read,describe 'topic:*'
	m acl add app read topic:prices --deny
	"$bin" user token app -q >app.token

	m topics create orders -p 3
	orders 0 9
	m consume orders -g billing -n 30

	m topics create prices --cleanup compact --segment-bytes 64KiB
	for round in 1 2 3 4; do printf "%s=$round-%020000d\n" a 0 b 0 c 0 | m produce prices --split-key =; done
	m topics compact prices --wait

	m topics create audit --archive --retention-bytes 64KiB --segment-bytes 64KiB
	for n in 0 1 2 3 4 5; do printf "$n-%040000d\n" 0 | m produce audit; done
	await shows '"archived":[1-9]' topics show audit

	m topics create jobs -p 2
	m subs create jobs workers --visibility 1h --max-attempts 2 --backoff-min 0 --backoff-max 0
	m produce jobs done-0 done-1 --partition 0
	m consume jobs --queue workers -n 2
	m produce jobs later --partition 1 --delay 2h
	features 1
	since030 1
	[ "$members" -lt 3 ] || snapshots

	# What comes before this restart is in checkpoints. In a killed directory, what follows is only in the logs.
	stop TERM
	$between_rounds
	start

	features 2
	since030 2
	orders 10 19
	m groups seek billing orders/1 --to 15 --yes
	m produce jobs poison --partition 1 -k bad -H trace:7
	m consume jobs --queue workers --exec 'exit 1' --idle 1s 2>/dev/null || true
	await shows '"dead":1' subs show jobs workers
	m produce jobs much-later --partition 0 --delay 3h
	m produce jobs leased --partition 0
	"$bin" consume jobs --queue workers --partition 0 -n 1 --exec 'touch started; while [ -e started ]; do sleep 0.1; done' -q >/dev/null 2>&1 &
	worker=$!
	await test -e started
	kill -STOP $worker
	m produce jobs ready --partition 1
	m produce jobs urgent --partition 1 --lane high
	m produce jobs flush --partition 0 # durable, and with it the lease before it
	shows '"accepted":7,"ready":3,"leased":1,"retrying":0,"acked":2,"dead":1' subs show jobs workers

	settle
	[ "$version" = 0.1.0 ] || spread
	[ $# -eq 3 ] || m "${@:4}" backup.tar
	stop "$signal"
	kill -9 $worker && { wait $worker 2>/dev/null || true; }
	rm started
	if [ "$kind" = journal ] && [ "$(grep -rl 'round 30' data/topics | wc -l)" -eq 4 ]; then
		echo "the write buffers were flushed before the kill; run this again" >&2
		exit 1
	fi
}

# job_round NUMBER: snoozes one job, and acks a delayed one with a result.
job_round() {
	m produce mail busy --id "snoozed-$1"
	m produce mail "sent-$1" --id "acked-$1" --delay 200ms
	m consume mail --queue q --exec 'grep sent || exit 75' --snooze 1h --result -n 1
}

# store_jobs: stores a rate, and the indexes of jobs. Round 0 is in a checkpoint, and round 1 only in the log.
store_jobs() {
	start
	seq 1100 | m produce mail
	m consume mail --queue q -n 1100
	m subs set mail q rate=100/m
	job_round 0
	stop TERM
	start
	job_round 1
	stop KILL
}

# kafka_script ENVIRONMENT ARGUMENT: runs the Python on standard input with the address of a gateway and the argument.
kafka_script() {
	"$work/bin/millrace-gateway" --kafka 127.0.0.1:0 --port-file gateway.ports 2>>log >/dev/null &
	local gateway=$!
	await test -s gateway.ports
	"$tools/$1/bin/python3" - "$(port gateway kafka)" "$2"
	kill $gateway
	wait $gateway
}

# kafka_round NUMBER: sets configs, trims a partition, and commits in the partition with that number.
kafka_round() {
	kafka_script .old-clients "$1" <<'PY'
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
}

# restore BACKUP_COMMAND...: restores events as copy. A second restore is abandoned, because its name is taken meanwhile.
restore() {
	m "$@" events.tar --topic events
	m topics restore events events.tar --as copy
	{ sleep 5; m topics create taken; cat events.tar; } | m topics restore events - --as taken 2>/dev/null && exit 1
	while compgen -G "$dirs/restoring/*" >/dev/null; do sleep 0.1; done
	m topics rm taken --yes
	rm events.tar
}

# store_kafka DIR MEMBERS BACKUP_COMMAND...: stores what Kafka clients use and a restored topic, and writes DIR.tar.
store_kafka() {
	local dirs=$1 members=$2
	shift 2
	[ "$members" -eq 0 ] || m cluster init --data-dir "$dirs"
	start
	kafka_round 0
	stop TERM
	start
	kafka_round 1
	restore "$@"
	m "$@" "$dirs.tar"
	stop KILL
}

# store_metadata: imports a topic into a cluster of one node, and then changes topics and queues in every way.
store_metadata() {
	start
	m produce imported before
	m subs create imported early --from start
	stop TERM
	m cluster init --data-dir data
	echo ann-fixture-password | m user add ann --role admin --new-password - --data-dir data
	members=1 start
	m produce imported after
	m topics create gone
	m topics rm gone --yes
	m topics create jobs
	m topics set jobs partitions=2
	m subs create jobs removed
	m subs rm jobs removed --yes
	m subs create jobs workers
	m subs set jobs workers visibility=1m
	m produce jobs --partition 1 job
	stop KILL
}

# padded TOPIC FIRST LAST FLAG...: publishes numbers that compress well, with 15 keys.
padded() {
	for n in $(seq "$2" "$3"); do printf '%d=%0300d\n' $((n % 15)) "$n"; done >input
	m produce "$1" - --split-key = "${@:4}" <input
	rm input
}

has_messages() { [ "$("$bin" consume "$1" --from start --to end -q | wc -l)" = "$2" ]; }

# store_lz4: stores ordinary, delayed and compacted LZ4 frames, and writes data.tar.
store_lz4() {
	start
	m topics create mixed
	padded mixed 0 9
	m topics set mixed compression=lz4
	padded mixed 10 19
	padded mixed 20 29 --delay 10m
	m topics set mixed compression=producer
	m topics create compacted compression=lz4 cleanup=compact
	padded compacted 0 19
	m topics compact compacted --wait
	await has_messages compacted 15
	stop TERM
	m backup data data.tar
}

# store_batches: stores a batch of a Kafka producer with each codec, compacts the first of them, and writes data.tar.
store_batches() {
	start
	m topics create mixed
	m topics create compacted cleanup=compact
	kafka_script .confluent 0 <<'PY'
import hashlib
import sys
from confluent_kafka import Producer

for batch, codec in enumerate(["gzip", "snappy", "lz4", "none"]):
    producer = Producer({"bootstrap.servers": sys.argv[1], "log_level": 3, "compression.type": codec, "linger.ms": 10000})
    for topic in "mixed", "compacted":
        producer.list_topics(topic)
        for n in range(20 * batch, 20 * batch + 20):
            digest = hashlib.sha256(str(n).encode()).digest()
            producer.produce(topic, f"{n:0300}", str(n % 75), headers=[("digest", digest), ("null", None)], timestamp=1000 + n)
    assert producer.flush(30) == 0
PY
	m topics compact compacted --wait
	await has_messages compacted 75
	stop TERM
	m backup data data.tar
}

# store_scan_point: kills a broker whose active segment has a scan point, and one message after it.
store_scan_point() {
	start
	m topics create large --segment-bytes 16MiB
	for n in $(seq 0 89); do printf '%0100000d\n' "$n" | m produce large; done
	await compgen -G 'data/topics/large.*/0/SCANPOINT' >/dev/null
	m produce large last
	stop KILL
}

# in_two_rounds ROUND DIR MEMBERS BACKUP_COMMAND...: runs the function ROUND with 0, which is then in checkpoints, and
# with 1, which is only in the logs. It writes DIR.tar before it kills the broker.
in_two_rounds() {
	local round=$1 dirs=$2 members=$3
	shift 3
	[ "$members" -eq 0 ] || m cluster init --data-dir "$dirs"
	start
	"$round" 0
	stop TERM
	start
	"$round" 1
	m "$@" "$dirs.tar"
	stop KILL
}

# priorities_round NUMBER: publishes a job of each priority to two queues, one of which runs the critical job.
priorities_round() {
	if [ "$1" = 0 ]; then
		m topics create ranked
		m queues create ranked started strict_lanes=yes
		m queues create ranked waiting strict_lanes=yes
	fi
	for lane in background low normal high critical; do m produce ranked "$lane-$1" --lane "$lane"; done
	m consume ranked --queue started -n 1
}

# keys_round NUMBER: fills a fair queue and cancels two of its jobs, and lets a job of a debounced queue replace another.
keys_round() {
	if [ "$1" = 0 ]; then
		m topics create tenants
		m queues create tenants q fair=yes key_in_flight=2 retain=yes
		m topics create edits
		m queues create edits q latest=yes quiet=100ms
		m topics create _hashed -p 4 key_hash=murmur2
		settle
	fi
	m produce tenants -k big "big-$1-"{0,1,2}
	m produce tenants -k big unwanted --id "ready-$1"
	m produce tenants -k big unwanted --id "delayed-$1" --delay 1h
	m produce tenants -k small "small-$1"
	m jobs cancel q tenants --id "ready-$1"
	m jobs cancel q tenants --id "delayed-$1"

	m produce edits -k "page-$1" old new
	m consume edits --queue q -n 1
	m produce _hashed -k "key-$1" "key-$1"
	if [ "$1" = 1 ]; then
		m queues set edits q quiet=1h
		m produce edits -k draft first second
	fi
}

# share_round NUMBER: sets configs of the share group workers. It accepts, rejects and releases one of three new records
# each, which a Kafka producer has compressed. Round 1 also releases the last record of round 0 again.
share_round() {
	kafka_script .confluent "$1" <<'PY'
import sys
from confluent_kafka import AcknowledgeType, Producer, ShareConsumer
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic, ResourceType

broker, n = {"bootstrap.servers": sys.argv[1], "log_level": 3}, int(sys.argv[2])
admin = AdminClient(broker)

def configure(group, configs):
    entries = [ConfigEntry(name, value, incremental_operation=AlterConfigOpType.SET) for name, value in configs.items()]
    for done in admin.incremental_alter_configs([ConfigResource(ResourceType.GROUP, group, incremental_configs=entries)]).values():
        done.result()

if n == 0:
    admin.create_topics([NewTopic("orders", 1, 1)])["orders"].result()
    configure("workers", {"share.auto.offset.reset": "earliest", "share.delivery.count.limit": "9"})
else:
    configure("workers", {"share.record.lock.duration.ms": "60000", "share.heartbeat.interval.ms": "6000"})
    configure("unused", {"share.delivery.count.limit": "3"})

producer = Producer({**broker, "compression.type": "lz4", "linger.ms": 1000})
for outcome in "ACCEPT", "REJECT", "RELEASE":
    producer.produce("orders", f"{outcome} {n}".ljust(300))
assert producer.flush(20) == 0

member = ShareConsumer({**broker, "group.id": "workers", "share.acknowledgement.mode": "explicit"})
member.subscribe(["orders"])
records = []
while not records:
    records = member.poll(1)
assert len(records) == 3 + n, len(records)
for record in records:
    member.acknowledge(record, AcknowledgeType[record.value().split()[0].decode()])
assert not any(member.commit_sync().values())
member.close()
PY
}

# store_tasks FILE STEP [STEP]: stores calls of the Python tasks in a file of clients, and their handles in the files
# NAME.handle. Only the first step has a worker.
store_tasks() {
	local PYTHONPATH=$work/client/python python=("$tools/.python/bin/python3" -B)
	cp "$here/clients/$1" shop.py
	MILLRACE_LISTEN_API=127.0.0.1:0 start
	MILLRACE_URL=http://$(port data api)
	export PYTHONPATH MILLRACE_URL
	m topics create tasks.default retention=0 # a test opens it in real time
	"${python[@]}" -m millrace shop --threads 2>>log &
	local worker=$!
	"${python[@]}" shop.py "$2"
	kill $worker
	wait $worker
	[ $# -lt 3 ] || "${python[@]}" shop.py "$3"
	stop KILL
	unset MILLRACE_URL
	rm shop.py
}

# follow POINT COMMAND...: runs a continuous backup into the directory $dirs.store until it has stored that point.
follow() {
	"$bin" "${@:2}" --follow "$dirs.store" --every 20s --keep 0 2>>log >/dev/null &
	local backup=$!
	await shows "\"point\":\"$1\"" backups ls "$dirs.store" 2>/dev/null
	kill $backup
	wait $backup
}

# store_points DIR MEMBERS BACKUP_COMMAND...: writes a store with two chains. Each point has one more message and ack.
store_points() {
	local dirs=$1 members=$2
	shift 2
	[ "$members" -eq 0 ] || m cluster init --data-dir "$dirs"
	start
	m produce events first
	m queues create events q
	follow 1/1 "$@"
	m produce events second
	m consume events --queue q -n 1
	follow 1/2 "$@"
	m produce events third
	m consume events --queue q -n 1
	follow 2/1 "$@" --new-chain
	stop TERM
	[ "$members" -eq 0 ] || m backup "$dirs" survivor.tar --survivor
}

# unfinished_round NUMBER: runs rewindclient, flowclient and filterclient, and adds a user who may use one transactional ID.
unfinished_round() {
	if since 0.8.0; then # first, because the maintenance that prunes would also write a checkpoint of the flows
		"$work/bin/rewindclient" "$MILLRACE_ADDR" admin-fixture-password "$1" "$(port data api)"
		for dir in $dirs; do await grep -qs '"gaps": *true' "$dir/topics/scans-$1".*/0/MANIFEST; done
	fi
	"$work/bin/flowclient" "$MILLRACE_ADDR" admin-fixture-password "$1"
	if since 0.7.0; then
		"$work/bin/filterclient" "$MILLRACE_ADDR" admin-fixture-password "$1"
	fi
	m user add "teller-$1" --new-password app.password
	m acl add "teller-$1" write "transaction:till-$1"
	settle
}

# store_unfinished MEMBERS BACKUP_COMMAND...: stores open transactions and batches. Round 0 is in checkpoints and in a
# store's first point. Round 1 is only in the logs, and in its second point. backup.tar has both.
store_unfinished() {
	local -x MILLRACE_LISTEN_API=127.0.0.1:0
	prepare
	start
	unfinished_round 0
	stop TERM
	local members=$1 # not earlier, because a member writes no checkpoints when it stops
	shift
	if [ "$members" -gt 0 ]; then
		m cluster init --data-dir data
		dirs="data data2 data3"
	fi
	start
	if since 0.7.0 && [ "$members" -gt 0 ]; then
		snapshots # they have the filters of round 0
	fi
	dirs=data follow 1/1 "$@"
	unfinished_round 1
	dirs=data follow 1/2 "$@"
	m "$@" backup.tar
	stop KILL
}

# store_chunks: gives the only member of a cluster enough message IDs, delayed messages and metadata for chunks of each.
store_chunks() {
	local small=() n=0
	MILLRACE_LISTEN_API=127.0.0.1:0 start
	m topics create ids id_window=24h
	m topics create delays
	seq 0 14999 | sed 's/.*/{"id":"&","value":"v"}/' | post_batch ids
	seq 0 16999 | sed 's/.*/{"delay":"1h&ms","value":"&"}/' | post_batch delays
	stop TERM # a member would write no checkpoints here
	m cluster init --data-dir data
	members=1 start
	until compgen -G 'data/meta/*.chunk' >/dev/null; do
		[ $((n % 10)) -ne 0 ] || m topics create "typed-$((n / 10))" # a topic keeps ten versions
		padded_schema "typed-$((n / 10))" "$n"
		n=$((n + 1))
	done
	stop TERM
}

# post_batch TOPIC: publishes the JSON lines on standard input over HTTP.
post_batch() {
	split -l 1000 --filter "curl -fsS -H Content-Type:application/x-ndjson --data-binary @- http://$(port data api)/v1/topics/$1/batch" >/dev/null
}

# store_unexamined DIR MEMBERS SIGNAL: stops a broker while a new filter reads a backlog of 200 MB. Every 500th of its
# 2,000 messages matches. The test fails if the filter has reached the last one; run this again then.
store_unexamined() {
	local dirs=$1 members=$2 signal=$3 filler
	filler=$(printf %0100000d 0)
	[ "$members" -eq 0 ] || m cluster init --data-dir "$dirs"
	start
	m topics create backlog compression=lz4
	for n in 1 2 3 4; do
		for _ in $(seq 499); do echo "$filler"; done | m produce backlog -H type:other
		m produce backlog "match-$n" -H type:wanted
	done
	m queues create backlog q --from start --match type=wanted
	stop "$signal"
}

# logins_round NUMBER: adds a user with millrace, and one with Kafka's API who has only keys for SCRAM-SHA-512. It gives
# both of them ACLs, and lets a gateway log the first one in by its certificate.
logins_round() {
	m topics create "orders-$1.eu"
	m topics create "orders-$1.secret"
	m user add "both-$1" --new-password app.password
	m user add "gateway-$1"
	m acl add "gateway-$1" write "certificate:both-$1"
	kafka_script .confluent "$1" <<'PY'
import sys
from confluent_kafka.admin import (AclBinding, AclOperation, AclPermissionType, AdminClient, ResourcePatternType, ResourceType,
                                   ScramCredentialInfo, ScramMechanism, UserScramCredentialUpsertion)

n = sys.argv[2]
admin = AdminClient({"bootstrap.servers": sys.argv[1], "log_level": 3, "security.protocol": "SASL_PLAINTEXT",
                     "sasl.mechanism": "SCRAM-SHA-256", "sasl.username": "admin", "sasl.password": "admin-fixture-password"})
keys = UserScramCredentialUpsertion(f"kafka-{n}", ScramCredentialInfo(ScramMechanism.SCRAM_SHA_512, 8192), b"kafka-fixture-password")
admin.alter_user_scram_credentials([keys])[f"kafka-{n}"].result()

ALLOW, DENY = AclPermissionType.ALLOW, AclPermissionType.DENY
LITERAL, PREFIXED = ResourcePatternType.LITERAL, ResourcePatternType.PREFIXED
acls = [AclBinding(resource, name, pattern, f"User:{user}-{n}", "*", operation, permission)
        for user, permission, operation, resource, pattern, name in [
            ("kafka", ALLOW, AclOperation.WRITE, ResourceType.TOPIC, PREFIXED, f"orders-{n}."),
            ("kafka", ALLOW, AclOperation.DESCRIBE_CONFIGS, ResourceType.TOPIC, PREFIXED, f"orders-{n}."),
            ("kafka", DENY, AclOperation.WRITE, ResourceType.TOPIC, LITERAL, f"orders-{n}.secret"),
            ("kafka", ALLOW, AclOperation.READ, ResourceType.GROUP, LITERAL, "billing"),
            ("kafka", ALLOW, AclOperation.IDEMPOTENT_WRITE, ResourceType.BROKER, LITERAL, "kafka-cluster"),
            ("both", ALLOW, AclOperation.ALL, ResourceType.TOPIC, LITERAL, f"orders-{n}.eu"),
            ("both", ALLOW, AclOperation.ALTER_CONFIGS, ResourceType.GROUP, PREFIXED, "bill"),
            ("both", ALLOW, AclOperation.WRITE, ResourceType.TRANSACTIONAL_ID, LITERAL, "till")]]
for done in admin.create_acls(acls).values():
    done.result()
PY
	if [ "$1" = 0 ] && [ "$members" -gt 0 ]; then
		snapshots
	fi
}

# issue NAME COMMON_NAME: writes a key and its certificate from the authority ca.crt to NAME.pem.
issue() {
	openssl req -x509 -newkey ed25519 -noenc -days 36500 -subj "/CN=$2" -CA ca.crt -CAkey ca.key -keyout "$1.pem" -out "$1.pem" \
		-addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:localhost 2>>log
}

# issue_certificates: writes an authority, the broker's certificate, and three certificates of clients for each round.
issue_certificates() {
	openssl req -x509 -newkey ed25519 -noenc -days 36500 -subj /CN=fixture -keyout ca.key -out ca.crt 2>>log
	issue server server
	for round in 0 1; do
		issue "stolen-$round" "shop-$round"
		issue "renewed-$round" "shop-$round"
		issue "retired-$round" "till-$round"
	done
	rm ca.key
}

# revoked_round NUMBER: revokes one of a user's two certificates by its fingerprint, and another user's by its name.
revoked_round() {
	m user add "shop-$1"
	m user add "till-$1"
	m acl revoke "stolen-$1.pem"
	m acl add everyone write "certificate:till-$1" --deny
	if [ "$1" = 0 ] && [ "$members" -gt 0 ]; then
		snapshots
	fi
}

# store_access ROUND: stores the users and rules of that function in a standalone broker, and in the only member of a cluster.
store_access() {
	prepare
	m user add admin --role admin --new-password admin.password --data-dir member
	in_two_rounds "$1" data 0 backup data
	rm data.tar # only the backup of a cluster includes the users
	in_two_rounds "$1" member 1 cluster backup
}

# store_backlog DIR MEMBERS: with default settings only, lets three jobs use up their attempts in one of two queues, and
# leaves 100 jobs with keys in both.
store_backlog() {
	local dirs=$1 members=$2 small=()
	[ "$members" -eq 0 ] || m cluster init --data-dir "$dirs"
	start
	m topics create backlog -p 4
	m queues create backlog billing
	m queues create backlog mailer
	m produce backlog poison-{0,1,2} --partition 0
	m consume backlog --queue mailer -n 3
	m consume backlog --queue billing --exec 'exit 1' --idle 12s 2>/dev/null || true # longer than the last backoff
	await shows '"dead":3' queues show backlog billing
	for n in $(seq 0 99); do echo "k$n=job-$n"; done | m produce backlog --split-key =
	stop TERM
}

# withdrawn_round NUMBER: withdraws a rewind after the first of its four jobs, and publishes a new job.
withdrawn_round() {
	m produce "views-$1" a b c d
	m consume "views-$1" --queue q -n 4
	m queues rewind "views-$1" q --to start --yes
	m consume "views-$1" --queue q -n 1
	m queues rewind "views-$1" q --withdraw --yes
	m produce "views-$1" new
}

# letters_round NUMBER: leaves a dead letter of a group, and a copy that is redriven to it.
letters_round() { "$work/bin/letterclient" "$MILLRACE_ADDR" "$1"; }

# limits_round NUMBER: purges two jobs of a queue with key_rate and leaves three. It also adds partitions to a topic
# that remembers the ID of a message with a header.
limits_round() {
	m topics create "calls-$1"
	m queues create "calls-$1" q key_rate=1/m
	settle
	m produce "calls-$1" purged purged
	m queues purge "calls-$1" q --yes
	m produce "calls-$1" -k ann ann-0 ann-1
	m produce "calls-$1" -k bob bob-0

	m produce "payments-$1" paid --id payment -H currency:EUR
	m topics set "payments-$1" partitions=4 --yes
	settle
}

# store_visible_copy: under a hold at 0.9.0, stores a message with an ID and a header, and redrives it to its queue. As
# in that release, the ID is remembered without the header, and readers get the copy.
store_visible_copy() {
	start
	m topics create kv id_window=24h
	m queues create kv q max_attempts=1
	m produce kv -k k v --id first -H type:placed
	m consume kv --queue q --exec 'exit 1' --idle 1s 2>/dev/null || true
	await shows '"dead":1' queues show kv q
	m dlq redrive kv --yes
	m produce kv -k end last
	m consume kv --queue q -n 2
	stop TERM
}

is_thinned() { ! "$bin" consume thinned --from start --to end -q 2>/dev/null | grep finished >/dev/null; }

# store_thinned DIR MEMBERS: lets retention remove the 200 finished jobs that follow an unfinished one.
store_thinned() {
	local dirs=$1 members=$2 filler
	filler=$(printf %01000d 0)
	[ "$members" -eq 0 ] || m cluster init --data-dir "$dirs"
	start
	m topics create thinned retention=2s segment_age=1s
	m produce thinned snoozed
	for _ in $(seq 200); do echo "finished-$filler"; done | m produce thinned
	m consume thinned --queue q --exec 'grep -q finished || exit 75' --snooze 1h -n 200
	await is_thinned || await is_thinned # retention runs every 10 s, and the status of a job stays for one period
	m topics set thinned retention=7d segment_age=7d
	m produce thinned new
	stop TERM
}

# store_definitions: applies shop.conf, and exports the result as exported.conf.
store_definitions() {
	prepare
	start
	cp "$here/shop.conf" .
	m apply -f shop.conf --yes
	"$bin" export -q >exported.conf
	stop TERM
}

# store_outbox: writes the schemas of an outbox, and the file messages. Its lines are that column of the rows that the
# Go, Python and TypeScript clients insert.
store_outbox() {
	"$work/bin/outboxclient" >messages
	PYTHONPATH=$work/client/python "$tools/.python/bin/python3" -B - >>messages <<'PY'
from millrace.outbox import AsyncpgOutbox

print(AsyncpgOutbox().insert("sales", {"total": 5}, id="from-python", key="ann", headers={"type": "sold"}, priority="high")[2])
PY
	(
		cd "$work/client/typescript"
		"$here/../../../client/typescript/node_modules/.bin/tsc" --ignoreConfig --noCheck --module nodenext src/outbox.ts
		node --input-type=module - <<'JS'
import { Outbox } from './src/outbox.js';

const options = { id: 'from-typescript', key: 'ann', headers: { type: 'sold' }, priority: 'high' };
console.log((await new Outbox().insert('sales', 'é', options)).values[1]);
JS
	) >>messages
}

# store_mid_upgrade STATE: stores a cluster that the release before this one ran for the first round. In the second,
# two members are upgraded, and the third is still old or down.
store_mid_upgrade() {
	local third=$1 new=$bin bin=$old between_rounds=upgrade_two_members
	mkdir -p "$work/old"
	[ -e "$old" ] || "$here/build-release.sh" "$previous" "$work/old"
	store 3 yes KILL cluster backup
}

upgrade_two_members() {
	bin=$new
	case $third in
	old) stays_old=data3 ;;
	down) dirs="data data2" ;;
	esac
}

# archive NAME: writes NAME.tar.gz. The name held-VERSION-OTHER is the archive OTHER with upgrade.hold at that version.
archive() {
	local name=$1 kind=$1 dirs=data members=0 auth=off stays_old='' between_rounds=:
	unset MILLRACE_USER MILLRACE_PASSWORD_FILE MILLRACE_UPGRADE_HOLD
	if [[ $name == held-* ]]; then
		IFS=- read -r _ MILLRACE_UPGRADE_HOLD kind <<<"$name"
		export MILLRACE_UPGRADE_HOLD
	fi
	mkdir -p "$work/stored/$name"
	cd "$work/stored/$name"
	echo sixteen bytes or more >secret
	case $version/$kind in
	0.1.0/clean) store 0 no TERM ;;
	0.1.0/killed | */journal) store 0 no KILL ;;
	*/member) store 1 no TERM ;;
	*/clean) store 0 yes TERM ;;
	*/killed) store 0 yes KILL backup data ;;
	*/cluster) store 3 yes KILL cluster backup ;;
	*/pending) pending 0 ;;
	*/pending-cluster) pending 3 ;;
	*/jobs) store_jobs ;;
	*/metadata) store_metadata ;;
	*/kafka)
		store_kafka data 0 backup data
		store_kafka member 1 cluster backup
		;;
	*/lz4) store_lz4 ;;
	*/batches) store_batches ;;
	*/chunks) store_chunks ;;
	*/unfinished) store_unfinished 0 backup data ;;
	*/unfinished-cluster) store_unfinished 3 cluster backup ;;
	*/unexamined)
		store_unexamined data 0 TERM
		store_unexamined member 1 KILL
		m backup data data.tar
		;;
	*/logins) store_access logins_round ;;
	*/revoked)
		issue_certificates
		store_access revoked_round
		;;
	*/scan-point) store_scan_point ;;
	*/keys | */letters | */limits | */share | */withdrawn)
		in_two_rounds "${kind}_round" data 0 backup data
		in_two_rounds "${kind}_round" member 1 cluster backup
		;;
	*/priorities) in_two_rounds priorities_round data 0 backup data ;;
	*/tasks) store_tasks stored_tasks.py finish enqueue ;;
	*/task-flows) store_tasks stored_flows.py begin ;;
	*/store)
		store_points data 0 backup data
		store_points member 1 cluster backup
		;;
	*/backlog)
		store_backlog data 0
		store_backlog member 1
		m backup data data.tar
		;;
	*/definitions) store_definitions ;;
	*/outbox) store_outbox ;;
	*/visible-copy) store_visible_copy ;;
	*/thinned)
		store_thinned data 0
		store_thinned member 1
		m backup data data.tar
		;;
	*/member-old) store_mid_upgrade old ;;
	*/member-down) store_mid_upgrade down ;;
	*)
		echo "unknown archive: $kind" >&2
		exit 2
		;;
	esac
	pack
}

export MILLRACE_ADDR
archives=(clean killed) programs=() small=()
if since 0.2.0; then
	archives+=(cluster)
	programs+=(featureclient)
	small=(--topic.segment_bytes 64KiB --storage.journal_bytes 1MiB) # killed brokers leave preallocated space
fi
if [ "$version" = 0.2.0 ]; then
	archives+=(member journal)
fi
if since 0.3.0; then
	archives+=(pending pending-cluster)
	programs+=(gateway)
fi
if since 0.4.0; then
	archives+=(jobs kafka metadata)
fi
if since 0.5.0; then
	archives+=(keys lz4 priorities scan-point share store tasks)
fi
if since 0.6.0; then
	archives+=(batches chunks task-flows unfinished unfinished-cluster)
	programs+=(flowclient)
fi
if since 0.7.0; then
	archives+=(logins unexamined)
	programs+=(filterclient)
fi
if since 0.8.0; then
	archives+=(revoked)
	programs+=(rewindclient)
fi
if since 0.9.0; then
	previous=$(awk -v version="$version" '$1 == version { exit } { last = $1 } END { print last }' "$here/../../../internal/releases/releases.txt")
	archives+=(backlog definitions outbox withdrawn "held-$previous-"{killed,cluster,unfinished} member-old member-down)
	programs+=(outboxclient)
fi
if [ "$version" = 0.9.0 ]; then # the last release that can be held at any earlier one
	archives+=(held-0.3.0-{killed,cluster})
fi
if [ "$version" = 0.10.0 ]; then
	archives+=(held-0.9.0-visible-copy)
fi
if since 0.10.0; then
	archives+=(letters limits thinned)
	programs+=(letterclient)
fi
[ $# -eq 0 ] || archives=("$@")

"$here/build-release.sh" "$version" "$work" "${programs[@]}"
mkdir -p "$out"
for name in "${archives[@]}"; do archive "$name"; done
