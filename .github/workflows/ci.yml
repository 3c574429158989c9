# Every step is a command that a developer can run: `./run` installs what it needs.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  check:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v4
      - run: ./run check

  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    container:
      # The tests take etcd 3.4 from Debian 12, and create namespaces and loop devices.
      image: rust:1.100-bookworm
      options: --privileged
    env:
      # The checkout belongs to the runner's user, and the container runs as root.
      GIT_CONFIG_COUNT: 1
      GIT_CONFIG_KEY_0: safe.directory
      GIT_CONFIG_VALUE_0: "*"
    steps:
      - uses: actions/checkout@v4
        with:
          # The full tier builds the previous release from the history.
          fetch-depth: 0
      # Debian 12's own versions are too old.
      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: 25
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - uses: actions/setup-python@v6
      - run: ${{ github.event_name == 'schedule' && './run ci --full' || '.ci/run' }}
