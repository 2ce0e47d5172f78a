name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    runs-on: ubuntu-24.04
    # Ubuntu has Chromium only as a snap. Ray's object store needs more shared memory than a container gets by default.
    container:
      image: debian:12
      options: --init --shm-size=8g
    timeout-minutes: 90
    steps:
      - name: Install the system packages
        run: |
          apt-get update
          apt-get install -y --no-install-recommends \
            bzip2 ca-certificates curl g++ git libnuma1 make procps python3-dev python3-venv
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Install micromamba, which fetches the tests' S3 server
        uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
          micromamba-binary-path: /usr/local/bin/micromamba
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: .ci/run
