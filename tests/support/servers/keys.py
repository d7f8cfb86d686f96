"""Ready-made RSA keys and certificates for nodes, so that each test need not generate three keys."""

from __future__ import annotations

import functools
import tempfile
from pathlib import Path

from kingbus_node.serve.keys import ensure_keys


def install_keys(folder, number=0):
    """Create `folder` with a node's keys. Different numbers give different keys."""
    folder.mkdir(parents=True, mode=0o700)
    for name, content in _files(number).items():
        (folder / name).touch(mode=0o600)
        (folder / name).write_bytes(content)


@functools.cache
def _files(_number):
    with tempfile.TemporaryDirectory() as folder:
        ensure_keys(Path(folder), certificate=True)
        return {path.name: path.read_bytes() for path in Path(folder).iterdir()}
