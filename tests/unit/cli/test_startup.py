"""A node imports only what it needs to start. `make bench-startup` measures the effect."""

import subprocess
import sys

import pytest

ON_FIRST_USE = {"cryptography.x509", "obstore", "rich", "kingbus_node.archive.client", "kingbus_node.cli.status"}


@pytest.mark.parametrize(
    ("imported", "unwanted"),
    [
        ("kingbus_node.cli, kingbus_node.node", {*ON_FIRST_USE, "kingbus_node.serve.worker"}),
        ("kingbus_node.serve.worker", {*ON_FIRST_USE, "aiohttp", "pydantic"}),
    ],
    ids=["core", "serve process"],
)
def test_optional_modules_are_not_imported_at_start(imported, unwanted):
    code = f"import sys, {imported}; print(*sys.modules)"
    loaded = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout.split()
    assert "numpy" in loaded
    assert unwanted.isdisjoint(loaded), unwanted.intersection(loaded)
