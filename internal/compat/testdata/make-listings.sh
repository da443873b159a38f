#!/bin/bash
# Adds the facts of a release to the listings, or replaces them. Those of the clients need .ci/tools sdk.
#
#   make-listings.sh VERSION
set -euo pipefail
here=$(dirname "$(realpath "$0")") version=$1 tree=$(mktemp -d)
root=$here/../../..
trap 'rm -rf "$tree"' EXIT
"$here/build-release.sh" "$version" "$tree"
cd "$tree"
mkdir -p internal
rm -rf internal/compat
cp -r "$root/internal/compat" internal
# The generator needs today's list of releases, but the code that it lists must keep its own.
cp -r "$root/internal/base/releases" internal/compat
sed -i 's|internal/base/releases|internal/compat/releases|' internal/compat/release.go
clients=()
if [ -d client/python ]; then
	PYTHONPATH=client/python "$root/bin/tools/.python/bin/python3" "$here/clients/list_python.py" >python.txt
	node "$here/clients/list-typescript.mjs" client/typescript >typescript.txt
	clients=(python.txt typescript.txt)
fi
go run -trimpath -buildvcs=false ./internal/compat/generate "$version" "$tree" "$tree/bin/millrace" "$here" "${clients[@]}"
[ ! -d gateway ] || go -C "$root/gateway" test -count=1 -vet=off -tags compat -run '^TestWriteListing$' ./internal/compat -write-listing "$version"
