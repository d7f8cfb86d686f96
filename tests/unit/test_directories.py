"""A run must not keep the servers of the modules that have passed."""

import os
import subprocess
import sys

from support.paths import ROOT

MODULE = """
def test(module_directory):
    (module_directory(__name__) / "ibdata1").touch()
    assert __name__ != "test_a"
"""


def test_only_a_module_with_a_failure_keeps_its_files(tmp_path):
    for name in "ab":
        (tmp_path / f"test_{name}.py").write_text(MODULE)
    environment = {"PATH": os.environ["PATH"], "PYTHONPATH": str(ROOT / "tests"), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", "-p", "support.directories", "--basetemp=kept"]
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert "1 failed, 1 passed" in done.stdout
    assert [path.parent.name for path in tmp_path.glob("kept/*0/ibdata1")] == ["test_a0"]
