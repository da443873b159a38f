name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
    inputs:
      version:
        description: Build this version, and keep the tested files as the artifact "dist"
        type: string
        required: true

permissions:
  contents: read

jobs:
  stages:
    runs-on: ubuntu-latest
    outputs:
      names: ${{ steps.list.outputs.names }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - id: list
        run: echo "names=$(.ci/run --list | jq -Rnc '[inputs]')" >> "$GITHUB_OUTPUT"

  ci:
    needs: stages
    name: ${{ matrix.stage }}
    runs-on: ubuntu-latest
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        stage: ${{ fromJSON(needs.stages.outputs.names) }}
    # .ci/tools installs Debian packages, and the tests of the release create namespaces.
    container:
      image: golang:1.27-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the compatibility gates build earlier releases
          persist-credentials: false
      - uses: ./.github/actions/setup
      - name: Pin the gateway to this change, as is done after the merge
        if: github.event_name == 'pull_request'
        run: |
          gateway/mod.sh pin
          git -c user.name=CI -c user.email= commit --all --message 'gateway: pin the broker'
      - if: inputs.version
        env:
          VERSION: ${{ inputs.version }}
        run: echo "VERSION=$VERSION" >> "$GITHUB_ENV"
      - run: .ci/run ${{ matrix.stage }}
      - if: inputs.version && matrix.stage == 'release'
        uses: actions/upload-artifact@v7
        with:
          name: dist
          path: dist
          if-no-files-found: error
