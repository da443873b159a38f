#!/usr/bin/env bash
# Maintains the gateway's go.mod. It has no replace directive, because go install refuses a module that has one.
#
#   gateway/mod.sh pin [vX.Y.Z]    go install builds the gateway with this release of the broker's module, or with HEAD
#   gateway/mod.sh get MODULE...   go get
#   gateway/mod.sh tidy            go mod tidy
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")"
broker=github.com/millrace-mq/millrace

pin() {
  local old new
  old="$(awk -v module=$broker '$1 == module { print $2 }' go.mod)"
  new="${1:-$(TZ=UTC git log -1 --no-show-signature --abbrev=12 --date=format-local:%Y%m%d%H%M%S --format=v0.0.0-%cd-%h)}"
  if ! [[ $new =~ ^v[0-9]+\.[0-9]+\.[0-9]+(-[0-9A-Za-z.-]+)?$ ]]; then
    echo "$new is not a version such as v1.2.3" >&2
    exit 2
  fi
  go mod edit -require "$broker@$new"
  go work edit -dropreplace "$broker@$old" -replace "$broker@$new=../" go.work
}

# go get and go mod tidy ignore go.work, and would download the pinned version.
with_checkout() {
  trap 'go mod edit -dropreplace $broker' EXIT
  go mod edit -replace $broker=../
  GOWORK=off go "$@"
}

case "${1:-}" in
  pin) pin "${2:-}" ;;
  get) with_checkout "$@" ;;
  tidy) with_checkout mod "$@" ;;
  *)
    echo "usage: $0 pin [vX.Y.Z] | get MODULE... | tidy" >&2
    exit 2
    ;;
esac
