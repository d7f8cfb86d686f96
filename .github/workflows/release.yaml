# See scripts/release/README.md.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  build:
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
          apt-get install -y --no-install-recommends ca-certificates git gpgv make wget xz-utils
          git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: make release ARGS="${BASE_IMAGE:+--base $BASE_IMAGE}"
        env:
          REGISTRY: ${{ vars.REGISTRY }}
          BASE_IMAGE: ${{ vars.BASE_IMAGE }}
      - name: Check that the tag names this version
        run: ls "dist/kingbus-${GITHUB_REF_NAME#v}-changes.md"
      - uses: actions/upload-artifact@v4
        with:
          name: dist
          path: dist
          retention-days: 7

  # A separate job, so that no code of the build gets a token that can write.
  publish:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v5
        with:
          name: dist
          path: dist
      - run: gh release create "$GITHUB_REF_NAME" dist/* --verify-tag --notes-file dist/kingbus-*-changes.md
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
