#!/bin/bash
# make-jobs.sh BIN OUT writes OUT/jobs.tar.gz with the broker in the directory BIN. It holds a killed standalone broker
# with a rate, snoozed jobs, results, and a checkpoint with the indexes of jobs.
set -euo pipefail
millrace=$(realpath "$1")/millrace out=$(realpath "$2") work=$(mktemp -d)
trap 'kill -9 $(jobs -p) 2>/dev/null || true; rm -rf "$work"' EXIT
cd "$work"
export MILLRACE_ADDR

start() {
	rm -f ports
	"$millrace" server --data-dir data --listen 127.0.0.1:0 --http off --port-file ports --topic.segment_bytes 64KiB --storage.journal_bytes 64KiB 2>>log &
	broker=$!
	until [ -s ports ]; do kill -0 $broker; sleep 0.05; done
	MILLRACE_ADDR=$(sed 's/.*"client":"\([^"]*\)".*/\1/' ports)
}

# round NUMBER: snoozes one job, and acks a delayed one with a result.
round() {
	"$millrace" produce mail busy --id "snoozed-$1"
	"$millrace" produce mail "sent-$1" --id "acked-$1" --delay 200ms
	"$millrace" consume mail --queue q --exec 'grep sent || exit 75' --snooze 1h --result -n 1
}

# Round 0 is in a checkpoint, and round 1 only in the log.
start
seq 1100 | "$millrace" produce mail -q
"$millrace" consume mail --queue q -n 1100 --count
"$millrace" subs set mail q rate=100/m
round 0
kill $broker
wait $broker
start
round 1
kill -9 $broker
wait $broker || true

date -u +%Y-%m-%dT%H:%M:%S.%NZ >stopped
tar --sort=name --owner=0 --group=0 --numeric-owner --exclude=LOCK -cf - stopped data | gzip -9n >"$out/jobs.tar.gz"
