# The parts of .ci/run side by side, and each week the rest of `make full`.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * 0"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  tests:
    name: make ${{ matrix.target }}
    runs-on: ubuntu-latest
    timeout-minutes: 300
    strategy:
      fail-fast: false
      matrix:
        target: >-
          ${{ fromJSON((github.event_name == 'push' || github.event_name == 'pull_request')
          && '["test", "slow", "servers", "production", "virtual"]'
          || '["test", "slow", "servers", "production", "exhaustive", "machines", "lowest"]') }}
    # The tests need Debian's packages, and root to start containers and virtual machines.
    container:
      image: debian:12
      options: --privileged --init
    env:
      LANG: C.UTF-8
      # As in .ci/run. Some tests that only `make full` has may be skipped.
      TEST_OPTIONS: ${{ contains('test slow servers production virtual', matrix.target) && '--listed-skips-only' || '' }}
    steps:
      - run: apt-get update && apt-get install --yes --no-install-recommends ca-certificates git make
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # tests install earlier releases from the history
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # Python, an S3 server and newer versions of PostgreSQL come from conda-forge.
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: &python |
          micromamba create --yes --prefix /opt/python --channel conda-forge "python=$(cat .python-version)"
          ln -s /opt/python/bin/python3.*[0-9] /usr/local/bin/
      - run: make dev ${{ matrix.target }} # with the whole set-up, no test is skipped
      - uses: actions/upload-artifact@v4
        if: always()
        with:
          name: results-${{ matrix.target }}
          path: build/*.xml

  package:
    name: make package
    runs-on: ubuntu-latest
    timeout-minutes: 20
    container: debian:12
    steps:
      - run: apt-get update && apt-get install --yes --no-install-recommends ca-certificates git make
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: *python
      - run: make package
      - uses: actions/upload-artifact@v4
        with:
          name: dist
          path: dist/
