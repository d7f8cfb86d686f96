"""Runs the recovery commands as a DBA would: with a login, the archive's settings and the servers' client programs."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import IO

import yaml

from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.releases import ServerBinaries

__all__ = ["Dba", "backup_arguments", "restore_arguments", "search_arguments"]

_CONFIG = ("--config", "kingbus.yaml")
_LOGIN = ("--defaults-file", "my.cnf")


class Dba:
    """A working directory with ``kingbus.yaml`` and ``my.cnf``, in which commands run."""

    def __init__(self, directory: Path, binaries: ServerBinaries, archive: Mapping[str, object]) -> None:
        """`archive` is the nodes' ``archive`` section."""
        directory.mkdir(parents=True)
        (directory / "kingbus.yaml").write_text(yaml.safe_dump({"archive": dict(archive)}))
        (directory / "my.cnf").touch(mode=0o600)
        (directory / "my.cnf").write_text("[client]\nuser = root\n")
        self.directory = directory
        self._environment = {name: value for name, value in os.environ.items() if not name.startswith("KINGBUS_")}
        self._environment["PATH"] = os.pathsep.join([str(binaries.dump.parent), *os.get_exec_path()])
        self._environment["TMPDIR"] = str(directory)  # a killed command cannot delete its temporary files

    def start(self, arguments: Sequence[str], stdout: int | IO[str], stderr: int | IO[str]) -> subprocess.Popen[str]:
        """Start ``kingbus`` with `arguments`, in a process group of its own."""
        return subprocess.Popen(
            [sys.executable, "-m", "kingbus_node.cli", *arguments], cwd=self.directory, env=self._environment,
            stdin=subprocess.DEVNULL, stdout=stdout, stderr=stderr, text=True, start_new_session=True,
        )  # fmt: skip


def backup_arguments(source: Server) -> list[str]:
    return ["backup", "create", *_CONFIG, *_LOGIN, "--from", f"127.0.0.1:{source.port}"]


def search_arguments(table: str, *options: str) -> list[str]:
    return ["binlogs", "search", *_CONFIG, "--table", table, *options]


def restore_arguments(server: Server, *options: str) -> list[str]:
    return ["restore", *_CONFIG, *_LOGIN, "--into", f"127.0.0.1:{server.port}", *options]
