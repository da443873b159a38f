#!/bin/bash
# Writes the listings of a commit in compat.Releases into the directory of its version.
#
#   make-listings.sh COMMIT
set -euo pipefail
here=$(dirname "$(realpath "$0")") tree=$(mktemp -d)
trap 'rm -rf "$tree"' EXIT
"$here/build-release.sh" "$1" "$tree"
rm -rf "$tree/internal/compat"
mkdir -p "$tree/internal"
cp -r "$here/.." "$tree/internal/compat"
cd "$tree"
go run -trimpath -buildvcs=false ./internal/compat/generate "$1" "$tree" "$tree/bin/millrace" "$here"
[ ! -d gateway ] || go -C "$here/../../../gateway" test -count=1 -tags compat -run '^TestWriteListing$' ./internal/compat -write-listing "$1"
