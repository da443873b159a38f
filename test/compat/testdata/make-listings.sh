#!/bin/bash
# Replaces the snapshots with the listings of the newest release. Those of the clients need .ci/tools sdk.
set -euo pipefail
here=$(dirname "$(realpath "$0")") tree=$(mktemp -d)
root=$here/../../..
trap 'rm -rf "$tree"' EXIT
read -r version _ < <(tail -n 1 "$root/internal/releases/releases.txt")
"$here/build-release.sh" "$version" "$tree"
cd "$tree"
rm -rf test/compat
cp -r "$root/test/compat" test
go run -trimpath -buildvcs=false ./test/compat/generate "$tree" "$tree/bin/millrace" "$here"
PYTHONPATH=client/python "$root/bin/tools/.python/bin/python3" "$here/clients/list_python.py" | LC_ALL=C sort -u >"$here/python.txt"
node "$here/clients/list-typescript.mjs" client/typescript | LC_ALL=C sort -u >"$here/typescript.txt"
go -C "$root/gateway" test -count=1 -vet=off -tags compat -run '^TestWriteListing$' ./test/compat -write-listing
