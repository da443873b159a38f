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
  ci:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    # .ci/tools installs Debian packages, and the tests of the release create namespaces.
    container:
      image: golang:1.26-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the compatibility gates build earlier releases
          persist-credentials: false
      - run: chown -R root:root . # git refuses a checkout of another user
      - uses: actions/setup-node@v4 # Debian's is too old for the TypeScript client
        with:
          node-version: 22
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - name: Pin the gateway to this change, as is done after the merge
        if: github.event_name == 'pull_request'
        run: |
          gateway/mod.sh pin
          git -c user.name=CI -c user.email= commit --all --message 'gateway: pin the broker'
      - if: inputs.version
        env:
          VERSION: ${{ inputs.version }}
        run: echo "VERSION=$VERSION" >> "$GITHUB_ENV"
      - run: .ci/run
      - if: inputs.version
        uses: actions/upload-artifact@v4
        with:
          name: dist
          path: dist
          if-no-files-found: error
