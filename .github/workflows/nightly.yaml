name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test-all:
    strategy:
      fail-fast: false
      matrix:
        shard: [1, 2, 3, 4, 5, 6]
    runs-on: ubuntu-24.04
    timeout-minutes: 180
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
      - run: make test-all SHARD=${{ matrix.shard }}/${{ strategy.job-total }}

  e2e:
    runs-on: ubuntu-24.04 # has Docker, kind and kubectl
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # tests run earlier releases from the history
          persist-credentials: false
      - uses: actions/setup-python@v6 # the version in .python-version
      - name: Take Debian's mirror and keys from its image
        shell: bash
        run: |
          keyring=/usr/share/keyrings/debian-archive-keyring.gpg
          docker run --rm debian:bookworm cat "$keyring" | sudo tee "$keyring" >/dev/null
          mirror=$(docker run --rm debian:bookworm awk '/^URIs:/ {print $2; exit}' /etc/apt/sources.list.d/debian.sources)
          echo "KINGBUS_DEBIAN_MIRROR=$mirror" >>"$GITHUB_ENV"
      - run: kind version # without kind, `make e2e` would build a local cluster instead
      # The tests enter the network namespace of a kind node, which needs root.
      - run: sudo --preserve-env=KINGBUS_DEBIAN_MIRROR make e2e PYTHON="$(command -v python)"
