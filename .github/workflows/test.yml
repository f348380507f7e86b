name: test
on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: {persist-credentials: false}
      # As root, it installs the system's packages that the tests need.
      - run: sudo env "PATH=$PATH" "HOME=$HOME" .ci/run

  macos:
    runs-on: macos-15
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: {persist-credentials: false}
      - run: .ci/prepare-macos
        env:
          GH_TOKEN: ${{ github.token }}
      # Tests put sockets into their directories, whose usual path is too long for that.
      - run: ulimit -n 10240 && TMPDIR=/tmp make test
      - run: PYO3_PYTHON="$PWD/.venv/bin/python" cargo test --manifest-path native/Cargo.toml --locked
