name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/change.yml
    with:
      stages: --all

  drills:
    strategy:
      fail-fast: false
      matrix:
        victim: [founder, leader, follower]
    runs-on: ubuntu-24.04
    timeout-minutes: 330
    steps:
      - uses: actions/checkout@v5
        with:
          # The upgrade drills build the previous release from the history.
          fetch-depth: 0
          persist-credentials: false
      - run: .ci/container tests/nightly drills "$VICTIM"
        env:
          VICTIM: ${{ matrix.victim }}
          PACKAGES: busybox-static docker.io e2fsprogs faketime iproute2 nftables pebble redis-server strace

  seeds:
    strategy:
      fail-fast: false
      matrix:
        job: [properties, simulation]
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: .ci/container tests/nightly "$JOB"
        env:
          JOB: ${{ matrix.job }}

  faults:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: .ci/container tests/nightly faults
        env:
          PACKAGES: e2fsprogs faketime iproute2 nftables pebble strace
      - if: failure()
        run: sudo chmod -R a+rX target/nightly
      - if: failure()
        uses: actions/upload-artifact@v6
        with:
          name: faults
          path: target/nightly

  checkers:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v5
        with:
          # Release 0.4.0 is built from the history.
          fetch-depth: 0
          persist-credentials: false
      - run: .ci/container tests/nightly checkers
        env:
          PACKAGES: e2fsprogs

  fuzz:
    runs-on: ubuntu-24.04
    timeout-minutes: 330
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: .ci/container cargo install --locked --root target/container cargo-fuzz
      - run: .ci/container tests/nightly fuzz
      - if: failure()
        uses: actions/upload-artifact@v6
        with:
          name: fuzz
          path: tests/fuzz/artifacts

  combinations:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: .ci/container tests/nightly combinations
        env:
          PACKAGES: python3-cryptography

  h2spec:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Install h2spec
        run: |
          mkdir -p target/container/bin
          gh release download v2.6.0 --repo summerwind/h2spec --pattern h2spec_linux_amd64.tar.gz --dir target
          tar -xzf target/h2spec_linux_amd64.tar.gz -C target/container/bin
        env:
          GH_TOKEN: ${{ github.token }}
      - run: .ci/container tests/nightly h2spec

  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: .ci/container tests/nightly advisories --fetch
