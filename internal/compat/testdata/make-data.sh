#!/bin/bash
# Writes the data directories of a release into the directory VERSION. data_test.go asserts what they hold, and
# docs/contributing/compatibility-gates.md describes each archive.
#
#   make-data.sh COMMIT VERSION
set -euo pipefail
here=$(dirname "$(realpath "$0")") work=$(mktemp -d)
version=$2 out=$here/$2 bin=$work/bin/millrace
trap 'kill -9 $(jobs -p) 2>/dev/null || true; rm -rf "$work"' EXIT

m() { "$bin" "$@" -q >/dev/null; }

# await COMMAND...: repeats the command until it succeeds, for 20 s at most.
await() {
	for _ in $(seq 200); do "$@" && return; sleep 0.1; done
	echo "timed out: $*" >&2
	return 1
}

# port NODE LISTENER: the address that the node with that data directory listens on.
port() { sed "s/.*\"$2\":\"\([^\"]*\)\".*/\1/" "$1.ports"; }

synced() { curl -fs "http://$(port "$1" http)/syncz" >/dev/null; }

# start: runs a broker on each of $dirs. A member keeps its peer address, in DIR.peer.
start() {
	local dir own
	brokers=()
	for dir in $dirs; do
		own=(--http off)
		if [ "$members" -gt 0 ]; then
			own=(--http 127.0.0.1:0 --api 127.0.0.1:0 --cluster.secret_file secret --peer "$(cat "$dir.peer" 2>/dev/null || echo 127.0.0.1:0)")
			[ "$dir" = data ] || own+=(--join "$(port data peer)")
		fi
		rm -f "$dir.ports"
		"$bin" server --data-dir "$dir" --listen 127.0.0.1:0 --auth on --port-file "$dir.ports" --drain.timeout 1s "${own[@]}" "${small[@]}" 2>>log >/dev/null &
		brokers+=($!)
		await test -s "$dir.ports"
		[ "$members" -eq 0 ] || port "$dir" peer >"$dir.peer"
	done
	MILLRACE_ADDR=$(port data client)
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
	[[ $version != 0.[12].0 ]] || return 0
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

# snapshots: grows the metadata log until it has two snapshots, which trims it. Each change stores all users and rules.
snapshots() {
	m user add padding --new-password app.password
	for n in $(seq 30); do m acl add padding read "topic:$(printf %0190d "$n")"; done
	until [ "$(grep -c 'wrote a snapshot of the metadata' log)" -ge 2 ]; do m user set padding --messages $((++n)); done
	m user rm padding --yes
}

shows() { "$bin" "${@:2}" -o json | grep -- "$1" >/dev/null; }

# orders FIRST LAST: the same numbered lines in each partition.
orders() {
	for p in 0 1 2; do seq -f "k%g=order of partition $p" "$1" "$2" | m produce orders --partition $p --split-key = -H source:fixture; done
}

export MILLRACE_ADDR MILLRACE_USER=admin MILLRACE_PASSWORD_FILE=admin.password

# prepare: enters a new directory for the archive $kind, and creates its first data directory.
prepare() {
	[ "$members" -lt 3 ] || dirs="data data2 data3"
	mkdir -p "$work/stored/$kind" && cd "$work/stored/$kind"
	echo admin-fixture-password >admin.password
	echo app-fixture-password >app.password
	m user add admin --role admin --new-password admin.password --data-dir data
	echo sixteen bytes or more >secret
	[ "$members" -eq 0 ] || m cluster init --data-dir data
}

# pack: writes the archive $kind.
pack() {
	date -u +%Y-%m-%dT%H:%M:%S.%NZ >stopped
	for dir in $dirs; do : >"$dir/LOCK"; done # it names this host
	rm -f ./*.ports ./*.password secret log
	tar --sort=name --owner=0 --group=0 --numeric-owner -cf - -- * | gzip -9n >"$out/$kind.tar.gz"
}

# pending NAME MEMBERS: writes NAME.tar.gz, whose broker crashed between deciding a transaction and delivering it.
pending() {
	local kind=$1 members=$2 dirs=data bin=$work/faults/bin/millrace
	prepare
	MILLRACE_FAULT=txn-decided start
	m topics create source
	m topics create target
	settle
	printf '{"topic":"%s","value":"pending"}\n' source target | m produce source --atomic --input json --line-topics --timeout 2s 2>/dev/null || true
	stop KILL 2>/dev/null || true # at least one has exited
	pack
}

# store NAME MEMBERS FEATURES SIGNAL [BACKUP_COMMAND...]: writes NAME.tar.gz. With 0 members the broker is standalone.
store() {
	local kind=$1 members=$2 features=$3 signal=$4 dirs=data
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
	[ $# -eq 4 ] || m "${@:5}" backup.tar
	stop "$signal"
	kill -9 $worker && { wait $worker 2>/dev/null || true; }
	rm started
	if [ "$kind" = journal ] && [ "$(grep -rl 'round 30' data/topics | wc -l)" -eq 4 ]; then
		echo "the write buffers were flushed before the kill; run this again" >&2
		exit 1
	fi
	pack
}

mkdir -p "$out"
small=(--topic.segment_bytes 64KiB --storage.journal_bytes 1MiB) # killed brokers leave preallocated space
case $version in
0.1.0)
	"$here/build-release.sh" "$1" "$work"
	small=()
	store clean 0 no TERM
	store killed 0 no KILL
	exit
	;;
0.2.0)
	"$here/build-release.sh" "$1" "$work" featureclient
	store member 1 no TERM
	store journal 0 no KILL
	;;
*)
	"$here/build-release.sh" "$1" "$work" featureclient gateway
	mkdir "$work/faults"
	GOFLAGS=-tags=faults "$here/build-release.sh" "$1" "$work/faults"
	pending pending 0
	pending pending-cluster 3
	;;
esac
store clean 0 yes TERM
store killed 0 yes KILL backup data
store cluster 3 yes KILL cluster backup
