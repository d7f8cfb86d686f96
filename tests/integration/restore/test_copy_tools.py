"""The init container of fills and restores copies client programs that then need no library of their new image."""

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from kingbus_node.demo.servers import releases
from kingbus_node.util.client_programs import COPY_CLIENT


def copy_tools(directory, programs, libraries=""):
    """Run the script where `programs` are the only database clients."""
    commands = directory / "commands"
    commands.mkdir()
    for name in ("mkdir", "ldd", "grep", "ls", "dirname", "basename", "cp", "chmod"):
        (commands / name).symlink_to(shutil.which(name))
    script = COPY_CLIENT.replace("/tools/", f"{directory}/")
    environment = {"PATH": f"{programs}:{commands}", "LD_LIBRARY_PATH": libraries}
    return subprocess.run(["/bin/sh", "-ec", script], env=environment, capture_output=True, text=True, check=False)


@pytest.mark.parametrize(
    ("release", "folder", "names"),
    [("mysql-8.4", "bin", ["mysql"]), ("mariadb-10.11", "usr/bin", ["mariadb"])],
)
def test_copied_clients_load_only_copied_libraries(tmp_path, release, folder, names):
    root = releases.ensure(release, print).directory / "root"
    # Debian's packages are only unpacked, so this machine may lack their libraries. Its own are found first.
    libraries = [
        *Path("/usr/lib").glob("*-linux-gnu"),
        *root.glob("usr/lib/*-linux-gnu"),
        *root.glob("lib/*-linux-gnu"),
    ]
    copied = copy_tools(tmp_path, root / folder, os.pathsep.join(map(str, libraries)) if folder != "bin" else "")
    assert copied.returncode == 0, copied.stdout + copied.stderr
    for name in names:
        command = [tmp_path / "bin" / name, "--no-defaults", "--version"]
        ran = subprocess.run(command, env={"LD_DEBUG": "files"}, capture_output=True, text=True, check=True)
        assert release.partition("-")[2] in ran.stdout
        _wrapper, _, program = ran.stderr.partition("transferring control")
        loaded = re.findall(r"calling init: (\S+)", program)
        assert {Path(file).resolve().parent for file in loaded} == {tmp_path / "lib"}


def test_image_without_a_client_is_refused(tmp_path):
    copied = copy_tools(tmp_path, tmp_path / "nothing")
    assert (copied.returncode, "no mysql or mariadb" in copied.stdout) == (1, True), copied.stdout + copied.stderr
