#!/bin/bash
# Unpacks a release into the empty directory TREE, and builds into TREE/bin its millrace and the named programs of
# this directory, which then use the release's packages. The program gateway is its millrace-gateway. The version
# "unreleased" is the commit HEAD.
#
#   build-release.sh VERSION TREE [PROGRAM...]
set -euo pipefail
here=$(dirname "$(realpath "$0")") version=$1 tree=$2 commit=HEAD
shift 2
releases=$here/../../../internal/releases/releases.txt
[ "$version" = unreleased ] || commit=$(awk -v version="$version" '$1 == version { print $2 }' "$releases")
git -C "$here/../../.." archive "${commit:?$version is not in releases.txt}" | tar -x -C "$tree"
cd "$tree"

# The newest release shares its unchanged packages with today's in the build cache. The older ones share hardly any, and
# spend longer in the compiler than in their tests, so their own packages are not optimized.
flags=(-trimpath -buildvcs=false -ldflags '-s -w')
read -r newest _ < <(tail -n 1 "$releases")
if [ "$version" != "$newest" ] && [ "$version" != unreleased ]; then
	flags+=(-gcflags 'github.com/millrace-mq/millrace/...=-N -l -dwarf=false')
fi

# Simultaneous builds would compile the same packages twice, and starve the brokers of running tests.
if command -v flock >/dev/null; then
	exec 9<"$releases"
	flock 9
fi

build() { CGO_ENABLED=0 GOGC=400 go -C "$1" build "${flags[@]}" -o "$PWD/bin/" "${@:2}"; }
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
