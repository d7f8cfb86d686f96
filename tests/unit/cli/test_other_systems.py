"""Client commands need no call that only Linux has, and code that serves binlogs refuses other systems."""

import os
import re
import select

import pytest
from support import not_linux
from support.commands import run
from support.paths import ROOT

from kingbus_node.util.wakeup import Wakeup

PACKAGE = ROOT / "node/kingbus_node"
LINUX_CODE = (
    "admin/local_user.py",
    "cluster/",
    "serve/",
    "store/",
    "demo/",
    "util/children.py",
    "util/control.py",
    "util/keepalive.py",
)
WITH_FALLBACK = {"util/wakeup.py", "util/memory_file.py", "dbserver/client/framing.py", "jobs/copies/tool_output.py",
                 "jobs/cluster_files/spec_files.py", "failover/sites/hosts.py"}  # fmt: skip
CLIENT_PARTS = """
import importlib, pkgutil, socket, subprocess
from kingbus_node import cli, jobs
for package in (cli, jobs):
    for module in pkgutil.walk_packages(package.__path__, package.__name__ + "."):
        if not module.name.endswith("__main__"):
            importlib.import_module(module.name)

jobs.copies.clone_donor._one_time_tls()
jobs.copies.clone_donor.ClientChannel(socket.socket(), timeout=1)
tool = subprocess.Popen(["echo", "a backup"], stdout=subprocess.PIPE, bufsize=0, process_group=0)
with jobs.copies.tool_output.tool_output(tool, 100) as chunks:
    assert list(chunks) == [b"a backup\\n"]
with jobs.recovery.restore.workspace.workspace("restore", None, None, None):
    pass
"""


def test_linux_only_names_are_in_server_code_or_have_a_fallback():
    names = "|".join(rf"\b{module}\.({pattern})\b" for module, pattern in not_linux.LINUX_ONLY.items())
    used = re.compile(names.replace(".*", r"\w*") + "|/proc/|create_memory_file")
    files = {str(file.relative_to(PACKAGE)) for file in PACKAGE.rglob("*.py") if used.search(file.read_text())}
    assert {name for name in files if not name.startswith(LINUX_CODE)} == WITH_FALLBACK


def test_every_command_loads_and_only_a_restore_is_refused():
    done = run(*not_linux.PYTHON, CLIENT_PARTS, check=False)
    assert "OperationError: serving archived binlogs needs Linux, but this system is macOS" in done.stderr, done.stderr


@pytest.mark.parametrize("words", [["node", f"--config={__file__}"], ["demo"]], ids=["node", "demo"])
def test_node_refuses_another_system(words):
    done = run(*not_linux.KINGBUS, *words, check=False)
    assert done.returncode == 1
    assert done.stderr.startswith(f"Error: `kingbus {words[0]}` needs Linux, but this system is macOS.")


def test_secret_file_is_private_nameless_and_at_its_start():
    code = """
import os
from kingbus_node.util.memory_file import secret_file
with secret_file("login", b"secret") as file:
    print(file.path.parent, oct(file.path.stat().st_mode), file.path.stat().st_nlink, os.read(file.fd, 9))
"""
    assert run(*not_linux.PYTHON, code).stdout == "/dev/fd 0o100600 0 b'secret'\n"


@pytest.mark.parametrize("has_eventfd", [True, False])
def test_wakeup_is_readable_from_set_until_clear(monkeypatch, has_eventfd):
    if not has_eventfd:
        monkeypatch.delattr(os, "eventfd")
    wakeup, poll, seen = Wakeup(), select.poll(), []
    poll.register(wakeup, select.POLLIN)
    for step in (wakeup.clear, wakeup.set, wakeup.set, wakeup.clear, wakeup.set):
        step()
        seen.append(bool(poll.poll(0)))
    wakeup.close()
    assert seen == [False, True, True, False, True]
