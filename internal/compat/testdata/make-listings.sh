#!/bin/bash
# Writes the listings of a commit in compat.Releases into the directory of its version.
#
#   make-listings.sh COMMIT
set -euo pipefail
here=$(dirname "$(realpath "$0")") tree=$(mktemp -d)
trap 'rm -rf "$tree"' EXIT
git -C "$here/../../.." archive "$1" | tar -x -C "$tree"
rm -rf "$tree/internal/compat"
mkdir -p "$tree/internal"
cp -r "$here/.." "$tree/internal/compat"
cd "$tree"
CGO_ENABLED=0 go build -trimpath -buildvcs=false -o millrace ./cmd/millrace
go run -trimpath -buildvcs=false ./internal/compat/generate "$1" "$tree" "$tree/millrace" "$here"
