#!/bin/bash
# Unpacks a release into the empty directory TREE, and builds into TREE/bin its millrace and the named programs of
# this directory, which then use the release's packages. The program gateway is its millrace-gateway. The version
# "unreleased" is the commit HEAD.
#
#   build-release.sh VERSION TREE [PROGRAM...]
set -euo pipefail
here=$(dirname "$(realpath "$0")") version=$1 tree=$2 commit=HEAD
shift 2
[ "$version" = unreleased ] || commit=$(awk -v version="$version" '$1 == version { print $2 }' "$here/../../base/releases/releases.txt")
git -C "$here/../../.." archive "${commit:?$version is not in releases.txt}" | tar -x -C "$tree"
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
