name: Release check

on:
  # Also weekly, so that a broken promise shows up long before the next release.
  schedule:
    - cron: "17 3 * * 6"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  release:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    env:
      RUSTUP_TOOLCHAIN: 1.100.1
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # some steps build the last release
          persist-credentials: false
      - name: Install Rust
        run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy
      - uses: actions/cache@v4
        with:
          path: ~/.cargo/registry
          key: ${{ runner.os }}-sources-${{ hashFiles('Cargo.lock') }}
      # As root, it can install its tools and start containers.
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/release
      - name: Keep the logs
        if: always()
        uses: actions/upload-artifact@v4
        with:
          name: logs
          path: target/release-check
