# Runs .ci/run, which holds every step of continuous integration. This file only gives each stage a machine.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  ci:
    runs-on: ubuntu-24.04
    strategy:
      fail-fast: false
      matrix:
        stage: [gate, test-core-alone, test-experiments, test-long, test-walkthroughs, test-adapters]
    timeout-minutes: 60 # Twice what the longest stage needs, with the download of the image and the packages.
    container:
      # The script installs Debian's packages, and some tests need root. In CI, a skipped test fails.
      image: python:3.14-bookworm
      # Tests create network namespaces. They also kill processes, whose orphans an init process must reap.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # The upgrade tests take earlier releases from the history.
          persist-credentials: false
      - name: Let root use the checkout, which belongs to the runner's user
        run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - name: Install micromamba, for the programs that Debian lacks
        uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: .ci/run ${{ matrix.stage }}
      - name: Keep the histories of failed experiments
        if: failure()
        uses: actions/upload-artifact@v6
        with:
          name: chaos-${{ matrix.stage }}
          path: build/chaos
          if-no-files-found: ignore
