from pathlib import Path

import pytest

from kingbus_node.demo.servers.releases import cache_directory


@pytest.fixture
def in_home(tmp_path, monkeypatch):
    """Run the test in an empty home directory, whose option file has the account root."""
    monkeypatch.setenv("KINGBUS_CACHE", str(cache_directory().parent))  # or the servers would be fetched again
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    Path(".my.cnf").write_text("[client]\nuser = root\n")
