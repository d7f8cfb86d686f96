"""Runs commands as a DBA would: with a login, the archive's settings and the servers' client programs."""

import os
import shlex
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import IO

import yaml
from rich.console import Console
from rich.text import Text

from kingbus_node.demo.nodes.node_process import NodeFailed, NodeProcess
from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.releases import ServerBinaries

_CONFIG = ("--config", "kingbus.yaml")
_LOGIN = ("--defaults-file", "my.cnf")


class Dba:
    """A working directory with ``kingbus.yaml`` and ``my.cnf``, in which commands run."""

    def __init__(self, directory: Path, binaries: ServerBinaries, archive: Mapping[str, object] | None = None) -> None:
        """`archive` is the nodes' ``archive`` section, if they have one."""
        directory.mkdir(parents=True)
        if archive is not None:
            (directory / "kingbus.yaml").write_text(yaml.safe_dump({"archive": dict(archive)}))
        (directory / "my.cnf").touch(mode=0o600)
        (directory / "my.cnf").write_text("[client]\nuser = root\n")
        self.directory = directory
        self.program: Sequence[str] = (sys.executable, "-m", "kingbus_node.cli")
        self._environment = {name: value for name, value in os.environ.items() if not name.startswith("KINGBUS_")}
        self._environment["PATH"] = os.pathsep.join([str(binaries.dump.parent), *os.get_exec_path()])
        self._environment["TMPDIR"] = str(directory)  # a killed command cannot delete its temporary files

    def start(self, arguments: Sequence[str], stdout: int | IO[str], stderr: int | IO[str]) -> subprocess.Popen[str]:
        """Start ``kingbus`` with `arguments`, in a process group of its own."""
        return subprocess.Popen(
            [*self.program, *arguments], cwd=self.directory, env=self._environment,
            stdin=subprocess.DEVNULL, stdout=stdout, stderr=stderr, text=True, start_new_session=True,
        )  # fmt: skip

    def show(self, console: Console, arguments: Sequence[str]) -> str:
        """Run a command, show it with its output, and return that output. Raises NodeFailed if it fails."""
        command = shlex.join(["kingbus", *arguments])
        console.print(Text(f"\n$ {command}", style="bold cyan"), soft_wrap=True)
        output = ""
        with self.start(arguments, subprocess.PIPE, subprocess.STDOUT) as process:
            try:
                for line in process.stdout or ():
                    console.print(Text(line), end="", soft_wrap=True)
                    output += line
            except KeyboardInterrupt:
                os.killpg(process.pid, signal.SIGKILL)
                process.wait()
                raise
        console.print()
        if process.returncode != 0:
            raise NodeFailed(f"`{command}` exited with code {process.returncode}")
        return output


def backup_arguments(source: Server) -> list[str]:
    return ["backup", "create", *_CONFIG, *_LOGIN, "--from", f"127.0.0.1:{source.port}"]


def search_arguments(table: str, *options: str) -> list[str]:
    return ["binlogs", "search", *_CONFIG, "--table", table, *options]


def restore_arguments(server: Server, *options: str) -> list[str]:
    return ["restore", *_CONFIG, *_LOGIN, "--into", f"127.0.0.1:{server.port}", *options]


def undo_arguments(node: NodeProcess, *options: str) -> list[str]:
    """Return the command that undoes transactions on the source of `node`. `options` name them."""
    return ["binlogs", "undo", *options, *_LOGIN, *_admin(node)]


def rejoin_arguments(node: NodeProcess, name: str, *options: str) -> list[str]:
    """Return the command that rejoins the server that the cluster of `node` knows as `name`."""
    return ["source", "rejoin", name, *options, *_LOGIN, *_admin(node)]


def _admin(node: NodeProcess) -> list[str]:
    return ["--admin", f"http://{node.host}:{node.admin_port}"]
