name: Soak

on:
  schedule:
    - cron: "17 3 * * 0"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-24.04
    outputs:
      steps: ${{ steps.list.outputs.steps }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - id: list
        run: echo "steps=$(.ci/soak --list | jq --raw-input --null-input --compact-output '[inputs | split(" ")[0]] | unique')" >>"$GITHUB_OUTPUT"

  # Each step has a machine to itself, because some compare times.
  soak:
    needs: list
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    strategy:
      fail-fast: false
      matrix:
        step: ${{ fromJSON(needs.list.outputs.steps) }}
    env:
      RUSTUP_TOOLCHAIN: 1.100.1
      STEP: ${{ matrix.step }}
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # some steps build earlier commits
          persist-credentials: false
      - name: Install Rust
        run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy
      - name: Install the Rust that has ThreadSanitizer
        if: matrix.step == 'races'
        run: rustup toolchain install nightly --profile minimal --component rust-src
      - name: Install the tools that need root
        run: sudo .ci/install protoc=protobuf-compiler nginx=nginx-light haproxy ip=iproute2 iptables strace valgrind
      - uses: actions/cache@v4
        with:
          path: ~/.cargo/registry
          key: ${{ runner.os }}-sources-${{ hashFiles('Cargo.lock') }}
      # As root, tests can drop packets for real.
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/soak "$STEP"
