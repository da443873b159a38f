#!/usr/bin/env bash
# Builds the wheel and the npm package: VERSION=1.2.3 deploy/release/packages.sh DIRECTORY
# It works on copies, which get the version and the license. .ci/tools installs what it needs.
set -euo pipefail

mkdir -p "$1"
out="$(cd "$1" && pwd)"
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
python="${PYTHON:-bin/tools/.python/bin/python3}"
if ! command -v "$python" > /dev/null || [ ! -d client/typescript/node_modules ]; then
  echo "the build tools of the clients are missing: run .ci/tools sdk" >&2
  exit 1
fi
copy="$(mktemp -d)"
trap 'rm -rf "$copy"' EXIT
mkdir "$copy/python" "$copy/typescript"

cp -R LICENSE client/python/{README.md,millrace} "$copy/python"
sed "s/^version = .*/version = \"$VERSION\"/" client/python/pyproject.toml > "$copy/python/pyproject.toml"
"$python" -m build --wheel --no-isolation --outdir "$out" "$copy/python"

cp -R LICENSE client/typescript/{README.md,src,tsconfig*.json} "$copy/typescript"
sed "s/\"version\": \".*\"/\"version\": \"$VERSION\"/" client/typescript/package.json > "$copy/typescript/package.json"
ln -s "$PWD/client/typescript/node_modules" "$copy/typescript"
cd "$copy/typescript"
npm pack --loglevel warn --ignore-scripts=false --pack-destination "$out"
