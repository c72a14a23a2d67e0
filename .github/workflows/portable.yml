# The tests that need neither Linux nor privileges. `.ci/run` has all the others.
name: portable tests

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-latest, macos-latest, windows-latest]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 60
    env:
      PROPTEST_RNG_SEED: 1
    steps:
      # Some tests compare files byte by byte.
      - run: git config --global core.autocrlf false
      - uses: actions/checkout@v4
      - run: rustup toolchain install stable --profile minimal --no-self-update
      - run: cargo +stable check --locked -p cluster-quic --features cli,simulation
      - run: cargo +stable test --locked --no-fail-fast --features full --lib --test conformance --test nodes --test simulation --test wire

  lint:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install stable --profile minimal --component clippy,rustfmt --no-self-update
      - run: cargo +stable fmt --all --check
      - run: cargo +stable clippy --locked --workspace --all-features --all-targets -- -D warnings
