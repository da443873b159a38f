#!/bin/bash
# Unpacks a commit into the empty directory TREE, and builds into TREE/bin its millrace and the named programs of
# this directory, which then use the commit's packages.
#
#   build-release.sh COMMIT TREE [PROGRAM...]
set -euo pipefail
here=$(dirname "$(realpath "$0")") commit=$1 tree=$2
shift 2
git -C "$here/../../.." archive "$commit" | tar -x -C "$tree"
cd "$tree"
for program; do cp -r "$here/$program" .; done
CGO_ENABLED=0 GOWORK=off go build -trimpath -buildvcs=false -o bin/ ./cmd/millrace "${@/#/./}"
