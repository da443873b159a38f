#!/bin/bash
# Unpacks a commit into the empty directory TREE, and builds into TREE/bin its millrace and the named programs of
# this directory, which then use the commit's packages. The program gateway is the commit's millrace-gateway.
#
#   build-release.sh COMMIT TREE [PROGRAM...]
set -euo pipefail
here=$(dirname "$(realpath "$0")") commit=$1 tree=$2
shift 2
git -C "$here/../../.." archive "$commit" | tar -x -C "$tree"
cd "$tree"
build() { CGO_ENABLED=0 go -C "$1" build -trimpath -buildvcs=false -ldflags '-s -w' -o "$PWD/bin/" "${@:2}"; }
unset GOWORK
packages=(./cmd/millrace)
for program; do
	if [ "$program" = gateway ]; then
		build gateway ./cmd/millrace-gateway
	else
		cp -r "$here/$program" .
		packages+=("./$program")
	fi
done
GOWORK=off build . "${packages[@]}"
