name: test
on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
    inputs:
      all:
        description: Run `.ci/run all`.
        type: boolean
        default: false

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ inputs.all && 300 || 90 }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: {persist-credentials: false, fetch-depth: 0}  # `make upgrade` builds an earlier commit
      - uses: ./.github/actions/toolchains
      - uses: actions/setup-go@d8cbb8045d7f43706b9177cceb36c1f91a6644d5 # v7.1.0
        with: {go-version: "1.27", cache: false}
      - uses: actions/setup-java@d1374f8ac74474200d16ef8ecee22c7ae7a51880 # v6.3.0
        with: {distribution: temurin, java-version: "25"}
      # As root, it installs the system's packages that the tests need. sudo drops the variables of the setup actions,
      # and the Rust tests find libpython only through LD_LIBRARY_PATH.
      - run: >-
          sudo env "PATH=$PATH" "HOME=$HOME" "LD_LIBRARY_PATH=$LD_LIBRARY_PATH" "JAVA_HOME=$JAVA_HOME"
          .ci/run ${{ inputs.all && 'all' || '' }}

  macos:
    runs-on: macos-15
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: {persist-credentials: false}
      - uses: ./.github/actions/toolchains
      - run: .ci/prepare-macos
        env:
          GH_TOKEN: ${{ github.token }}
      # Tests put sockets into their directories, whose usual path is too long for that.
      - run: ulimit -n 10240 && TMPDIR=/tmp make test test-rest
      - run: make test-crate
