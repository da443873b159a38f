name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  soak:
    runs-on: ubuntu-latest
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        part: [tests, sim, clients, cluster, faults, race, release] # the parts of make soak
    container:
      image: golang:1.27-bookworm
      options: --privileged --init
      volumes: ["/dev:/dev"] # for loop devices that are created after the container
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the compatibility gates build earlier releases
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: make soak-${{ matrix.part }}

  govulncheck:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    container: golang:1.27-bookworm
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: chown -R root:root . # git refuses a checkout of another user
      - run: make vulncheck
