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


def run_without_node_extra(entry_point, *words):
    hidden = "aiohttp", "cryptography", "isal", "numpy", "obstore", "prometheus_client", "pydantic", "pymysql", "ruamel"
    code = f"import sys; sys.modules.update(dict.fromkeys({hidden})); from {entry_point} import main; main()"
    return subprocess.run([sys.executable, "-c", code, *words], capture_output=True, text=True, check=False)


@pytest.mark.parametrize("entry_point", ["kingbus_node.cli", "kingbus_node.cli.kubectl"])
def test_help_needs_no_extra(entry_point):
    done = run_without_node_extra(entry_point, "--help")
    assert (done.returncode, done.stderr) == (0, "")
    assert "status" in done.stdout


@pytest.mark.parametrize("command", ["users list", "demo", "replicas add db2:3306"])
def test_job_without_the_node_extra_says_how_to_install_it(command):
    done = run_without_node_extra("kingbus_node.cli", *command.split())
    assert done.returncode == 1
    assert done.stderr.endswith("install kingbus-….whl[node] instead of kingbus-….whl\n"), done.stderr
