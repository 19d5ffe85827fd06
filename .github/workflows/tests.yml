# Checked with actionlint. It has not yet run on GitHub.
name: tests

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  readme:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    strategy:
      fail-fast: false
      matrix:
        python: ["3.14", "3.15"]
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # tests read earlier releases from the history
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - run: make demo
      - run: make test
      - run: make test-macos

  nightly:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    # The tools are Debian's packages, and some tests create network namespaces as root.
    container:
      image: python:3.14-bookworm
      options: --privileged --init
    env:
      # The checkout belongs to another user than the container's.
      GIT_CONFIG_COUNT: "1"
      GIT_CONFIG_KEY_0: safe.directory
      GIT_CONFIG_VALUE_0: "*"
    strategy:
      fail-fast: false
      matrix:
        target: [test-all, test-life, chaos]
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
      - name: Install newer compilers and a newer Node.js than Debian's
        run: |
          micromamba create --yes --prefix /opt/languages --channel conda-forge gcc=16 nodejs=26
          echo /opt/languages/bin >>"$GITHUB_PATH"
      - run: make test-tools
      - run: make ${{ matrix.target }}
