#!/bin/bash
# Protects the release in the last line of releases.txt, and starts the development of the next minor version.
set -euo pipefail
here=$(dirname "$(realpath "$0")")
cd "$here/../../.."
read -r version commit _ < <(tail -n 1 internal/releases/releases.txt)
if git cat-file -e "HEAD:test/compat/testdata/$version" 2>/dev/null; then
	echo "$version is already protected; add the new release to internal/releases/releases.txt first" >&2
	exit 1
fi
"$here/make-listings.sh"
"$here/make-data.sh" "$version"

IFS=. read -r major minor _ <<<"$version"
next=$major.$((minor + 1)).0-dev
sed -i -E "s/^(VERSION +\?= ).*/\1$next/" Makefile
sed -i "s/^version: .*/version: $next/" deploy/helm/millrace/Chart.yaml
sed -i "s/^const development = .*/const development = \"$next\"/" cmd/millrace/serve/buildversion.go
sed -i -E "s/^version = \"[^\"]*\"/version = \"${next/-dev/.dev0}\"/" client/python/pyproject.toml
(cd client/typescript && npm version --no-git-tag-version --allow-same-version "$next")
go generate ./cmd/millrace # the reference lists the values of upgrade.hold
