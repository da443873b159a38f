#!/usr/bin/env bash
# Writes the files of a release to dist. Run it with make release, which sets VERSION and LDFLAGS and builds bin/millrace.
# NATIVE=yes leaves out the files for other platforms than this machine's.
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")/../.."
if ! [[ ${VERSION:-} =~ ^[0-9]+\.[0-9]+\.[0-9]+(-[0-9A-Za-z.]+)?$ ]]; then
  echo "VERSION is \"${VERSION:-}\", but must look like 1.2.3 or 1.2.3-rc.1" >&2
  exit 2
fi
for program in goreleaser dpkg-deb; do
  command -v $program > /dev/null || { echo "$program is missing: see docs/contributing/development.md#releasing" >&2; exit 1; }
done
SOURCE_DATE_EPOCH="${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2> /dev/null || echo 0)}"
SOURCE_DATE="$(date -u -d "@$SOURCE_DATE_EPOCH" +%FT%TZ)"
export SOURCE_DATE_EPOCH SOURCE_DATE
export DPKG_DEB_COMPRESSOR_TYPE=gzip # like the archives; xz is several times slower

configuration="$(cat .goreleaser.yaml)"
architectures=(amd64 arm64)
if [ "${NATIVE:-}" = yes ]; then
  architectures=("$(go env GOARCH)")
  # GoReleaser's flag --single-target writes no archives.
  configuration="$(sed "s/targets: .*/targets: [linux_${architectures[0]}]/" .goreleaser.yaml)"
fi

rm -rf dist
# A snapshot needs no tag. Two builds at once would both compile the packages that they share.
goreleaser release --snapshot --clean --parallelism 1 --timeout 2h --config - <<< "$configuration"
mkdir dist
find bin/goreleaser -maxdepth 1 \( -name '*.tar.gz' -o -name '*.zip' \) -exec mv -t dist {} +

programs="$(mktemp -d)"
trap 'rm -rf "$programs"' EXIT
for arch in "${architectures[@]}"; do
  name="$PWD/dist/millrace_${VERSION}_linux_$arch"
  tar -xzf "$name.tar.gz" -C "$programs"
  deb="$(DEB_HOST_ARCH=$arch NATIVE_BINARY=bin/millrace MILLRACE_BINARY="$programs/millrace" deploy/debian/build.sh dist)"
  mv "$deb" "$name.deb" # GitHub would change the tilde in the name of a prerelease
  go -C deploy/release run ./image -programs "$programs" -arch $arch -tag "millrace:$VERSION" -created "$SOURCE_DATE" -o "$name.image.tar"
done

deploy/release/packages.sh dist

cd dist
sha256sum millrace[_-]* | tee SHA256SUMS
