name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    runs-on: ubuntu-26.04
    timeout-minutes: 90
    # The tests install Debian's servers as root, and make network namespaces and loop devices.
    container:
      image: python:3.15-trixie
      options: --privileged --init
    steps:
      - uses: actions/checkout@v7
        with:
          # The history says what has changed, and has the earlier releases that some tests run.
          fetch-depth: 0
      # Debian's Node.js is older than the one that the tests are written for.
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
          generate-run-shell: false
      # The checkout belongs to another user than the container's.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run
        env:
          CI_BASE: ${{ github.event.pull_request.base.sha || github.event.before }}
          # Third-party sample files are not part of the repository.
          SAMPLES: optional

  # A sample of the tests, which needs no outside program. The job above has Linux.
  quick:
    runs-on: macos-26
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      - run: make quick
        env:
          SKIPS: fail
          SAMPLES: optional
      - run: .venv/bin/ropewalk demo story --once

  # The other jobs test Kafka against librdkafka's mock cluster.
  kafka:
    runs-on: ubuntu-26.04
    timeout-minutes: 30
    services:
      kafka:
        # By default it is a single node that advertises localhost:9092.
        image: apache/kafka:4.4.0
        ports: ["9092:9092"]
        options: >-
          --health-cmd "/opt/kafka/bin/kafka-topics.sh --bootstrap-server localhost:9092 --list"
          --health-interval 5s --health-timeout 30s --health-retries 12
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      - run: make setup
      - run: .venv/bin/pytest tests/events/kafka
        env:
          KAFKA_SERVERS: localhost:9092
          SKIPS: fail

  # pyproject.toml has the versions of Python, and the check of each wheel.
  wheels:
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-26.04, ubuntu-26.04-arm, macos-26]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v7
      - uses: pypa/cibuildwheel@v4.4.0
      - uses: actions/upload-artifact@v7
        with:
          name: wheels-${{ matrix.os }}
          path: wheelhouse/*.whl
          if-no-files-found: error
