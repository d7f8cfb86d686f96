name: Pull request

on: pull_request

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  check:
    strategy:
      fail-fast: false
      matrix:
        shard: [1, 2, 3, 4] # the first also runs lint and builds the site
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container:
      image: python:3.15-slim-bookworm # servers and tools come from its apt mirror
      # Namespaces and mounts need the privileges, and an overlay cannot write to the container's own file system.
      options: --privileged --init --volume /tmp --volume /var/tmp
    steps:
      - name: Install Debian packages
        run: |
          apt-get update
          apt-get install -y --no-install-recommends ca-certificates curl gcc git iproute2 libc6-dev make openssl \
            procps strace systemd tzdata xz-utils
          git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # tests run earlier releases from the history
          persist-credentials: false
      - run: .ci/run ${{ matrix.shard }}/${{ strategy.job-total }}
