name: CI

on: [push, pull_request]

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  checks:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    env:
      # Warnings are errors, so a newer compiler could fail an unrelated change.
      RUSTUP_TOOLCHAIN: 1.100.1
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Install Rust
        run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      - name: Install the tools that need root
        run: |
          sudo .ci/install protoc=protobuf-compiler nginx=nginx-light haproxy strace
          sudo .ci/install --no-install-recommends promtool=prometheus
      - uses: actions/cache@v4
        with:
          # The sources of dependencies, and the tools that take minutes to build.
          path: |
            ~/.cargo/registry
            target/tools
          key: ${{ runner.os }}-${{ env.RUSTUP_TOOLCHAIN }}-${{ hashFiles('Cargo.lock', '.ci/tool') }}
          restore-keys: ${{ runner.os }}-${{ env.RUSTUP_TOOLCHAIN }}-
      - run: .ci/run

  # The commands of the README, as a newcomer runs them.
  laptops:
    # gorums is only tested on Linux, so a failure here does not block a merge.
    continue-on-error: true
    strategy:
      fail-fast: false
      matrix:
        os: [macos-15, windows-2025]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 90
    env:
      RUSTUP_TOOLCHAIN: 1.100.1
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Install Rust
        run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: cargo run -p storage -- --temporary -e 'put color blue; get color'
      # A terminal on macOS allows 256 open files.
      - run: |
          [ "$RUNNER_OS" != macOS ] || ulimit -S -n 256
          cargo test --workspace --no-fail-fast
