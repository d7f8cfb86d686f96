"""Ready-made RSA keys and certificates for nodes, so that each test need not generate three keys."""

import functools
import tempfile
from pathlib import Path

from kingbus_node.serve.keys import ensure_keys


def install_keys(directory, number=0):
    """Create `directory` with a node's keys. Different numbers give different keys."""
    directory.mkdir(parents=True, mode=0o700)
    for name, content in _files(number).items():
        (directory / name).touch(mode=0o600)
        (directory / name).write_bytes(content)


@functools.cache
def _files(_number):
    with tempfile.TemporaryDirectory() as directory:
        ensure_keys(Path(directory), certificate=True)
        return {path.name: path.read_bytes() for path in Path(directory).iterdir()}
