#!/bin/bash
# Writes lz4.tar.gz: a data directory with LZ4 frames, and a backup of it. The checked-in archive is the first form of
# the layout, so do not replace it.
#
#   make-lz4.sh MILLRACE
set -euo pipefail
here=$(dirname "$(realpath "$0")") millrace=$(realpath "$1")
cd "$(mktemp -d)"
"$millrace" server --data-dir data --listen 127.0.0.1:0 --http off --port-file ports.json --log.level error &
broker=$!
trap 'kill $broker 2>/dev/null || true; rm -r "$PWD"' EXIT
until [ -s ports.json ]; do kill -0 $broker; sleep 0.1; done
MILLRACE_ADDR=$(grep -o '127[.0-9]*:[0-9]*' ports.json)
export MILLRACE_ADDR

publish() { # TOPIC FIRST LAST FLAG...
	for n in $(seq "$2" "$3"); do printf '%d\t%0300d\n' $((n % 15)) "$n"; done >input
	"$millrace" produce "$1" - --split-key '\t' "${@:4}" <input
}
"$millrace" topics create mixed
publish mixed 0 9
"$millrace" topics set mixed compression=lz4
publish mixed 10 19
publish mixed 20 29 --delay 10m
"$millrace" topics set mixed compression=producer
"$millrace" topics create compacted compression=lz4 cleanup=compact segment_age=1s
publish compacted 0 19
until [ "$("$millrace" consume compacted --from start --to end -q | wc -l)" = 15 ]; do sleep 2; done
kill $broker
wait $broker
date -u +%FT%T.%NZ >stopped
"$millrace" backup data data.tar
tar --owner 0 --group 0 --numeric-owner --exclude LOCK --exclude RESERVE -czf "$here/lz4.tar.gz" data data.tar stopped
