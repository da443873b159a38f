# See docs/contributing/development.md#releasing.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  tags:
    runs-on: ubuntu-latest
    outputs:
      version: ${{ steps.version.outputs.version }}
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
          persist-credentials: false
      - name: The gateway is tagged at the same commit
        run: git tag --points-at HEAD | grep -Fx "gateway/$GITHUB_REF_NAME"
      - name: The tracing module is tagged at the same commit
        run: git tag --points-at HEAD | grep -Fx "client/tracing/$GITHUB_REF_NAME"
      - name: The gateway is pinned to this release
        run: tr -d '\t' < gateway/go.mod | grep -Fx "github.com/millrace-mq/millrace $GITHUB_REF_NAME"
      - id: version
        run: echo "version=${GITHUB_REF_NAME#v}" >> "$GITHUB_OUTPUT"

  build:
    needs: tags
    uses: ./.github/workflows/ci.yml
    with:
      version: ${{ needs.tags.outputs.version }}

  publish:
    needs: [tags, build]
    runs-on: ubuntu-latest
    permissions:
      contents: write
      packages: write
    env:
      VERSION: ${{ needs.tags.outputs.version }}
      GH_REPO: ${{ github.repository }}
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: dist
      - name: Push the image
        run: |
          image="ghcr.io/${GH_REPO,,}:$VERSION"
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$GH_TOKEN"
          for arch in amd64 arm64; do
            docker load --input "millrace_${VERSION}_linux_$arch.image.tar"
            docker tag "millrace:$VERSION" "$image-$arch"
            docker push "$image-$arch"
          done
          docker buildx imagetools create --tag "$image" "$image-amd64" "$image-arm64"
      - name: Create the release
        env:
          PRERELEASE: ${{ contains(github.ref_name, '-') }}
        run: |
          gh release create "v$VERSION" SHA256SUMS millrace[_-]* --verify-tag --prerelease="$PRERELEASE" --title "millrace $VERSION" \
            --notes "See the [changelog]($GITHUB_SERVER_URL/$GH_REPO/blob/v$VERSION/CHANGELOG.md)."
