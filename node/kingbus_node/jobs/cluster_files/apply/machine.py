"""The commands that run as root on a node's host. File contents travel as files, never as arguments."""

import base64
import contextlib
import select
import shlex
import shutil
import subprocess
import threading
import time
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.jobs.cluster_files.files import CONFIGURATION, USERS, write_private
from kingbus_node.jobs.cluster_files.layout import BACKUP_TIMER, BACKUP_UNITS, INSTALLED, UNIT
from kingbus_node.util.problems import AnyCause, Message, Text
from kingbus_node.util.suggestions import suggest

REPLACED: Final = Path(f"{INSTALLED}.replaced")
UNDO: Final = Message(
    "If a change is the cause, restart no other node: they have it too. Undo or correct it in the cluster's directory, "
    "and run ",
    suggest("config apply --start"),
)
_STAGE: Final = Path(f"{INSTALLED}.new")
_UNITS: Final = Path("/etc/systemd/system")
_TIMEOUT: Final = 90.0  # long enough to type a password
_START_TIMEOUT: Final = 900.0  # a node may take long to recover its log
_SSH_FAILED: Final = 255
_NOT_FOUND: Final = 127
_MARK: Final = "kingbus:"  # a login script or a banner may print other lines
_PROLOGUE: Final = f"set -e\necho\necho {_MARK} >&2"
_LOGIN: Final = threading.Lock()  # ssh may ask on the terminal about a host key, or for a password


_ADD_USER: Final = (
    "id kingbus >/dev/null 2>&1 || useradd --system --home-dir /var/lib/kingbus --shell /usr/sbin/nologin kingbus"
)
_PERMISSIONS: Final = "chown -R root:kingbus {0}\nchmod -R u=rwX,g=rX,o= {0}"
# It runs as the node's user, who may not be able to read what root can. Release 531b651 has no `config check`, and
# exits with 2.
_CHECK: Final = f"""\
cd {_STAGE}
user=
if getent passwd kingbus >/dev/null && command -v runuser >/dev/null; then user='runuser -u kingbus --'; fi
$user sh -c 'command -v /opt/kingbus/bin/kingbus' >/dev/null || exit {_NOT_FOUND}
status=0
$user /opt/kingbus/bin/kingbus config check --config {CONFIGURATION} >/dev/null || status=$?
[ $status = 2 ] || exit $status
$user /opt/kingbus/bin/python -c 'import pathlib, sys
sys.tracebacklimit = 0
from kingbus_node import config
from kingbus_node.serve import users
users.load_users(config.load(pathlib.Path("{CONFIGURATION}")).serve.users_file)'"""


def in_parallel[Item, Result](work: Callable[[Item], Result], items: Iterable[Item]) -> list[Result]:
    """Work on all items at once. When all have ended, return the results in their order, or raise the first error."""
    with ThreadPoolExecutor() as threads:
        return list(threads.map(work, items))


class MachineError(OperationError):
    """A command on a host has failed. `status` is its exit code, or None after a timeout."""

    def __init__(self, summary: Text, status: int | None, *, cause: AnyCause = "", advice: Text = "") -> None:
        super().__init__(summary, Reason.PROGRAM, cause=cause, advice=advice)
        self.status = status

    @property
    def is_lost(self) -> bool:
        """Whether the command's own result is unknown: after a timeout, a failure of ssh, or a kill by a signal."""
        return self.status is None or self.status == _SSH_FAILED or self.status < 0


@dataclass(frozen=True, slots=True)
class InstalledFile:
    digest: str
    modified: float


@dataclass(frozen=True, slots=True)
class Inspection:
    """A host's state. `service` is the word of ``systemctl is-active``."""

    service: str
    files: Mapping[str, InstalledFile]
    configuration: bytes | None

    @property
    def is_new_machine(self) -> bool:
        return self.configuration is None


class Machine:
    """A host, reached by SSH, or by sudo if it `is_local`. Methods raise MachineError."""

    def __init__(self, host: str, *, is_local: bool) -> None:
        self._host = host
        self._is_local = is_local

    def inspect(self, names: Sequence[str]) -> Inspection:
        """Read the state of the service, its configuration, and the SHA-256 digest of each file in `names`."""
        script = f"""\
echo "{_MARK} $(systemctl is-active kingbus || true)"
if [ -f {_path(CONFIGURATION)} ]; then echo "{_MARK} = $(base64 -w0 {_path(CONFIGURATION)})"; else echo {_MARK}; fi
for file in {" ".join(map(_path, names))}; do
if [ -f "$file" ]; then echo "{_MARK} $(stat -Lc %Y "$file") $(sha256sum < "$file")"; else echo {_MARK}; fi
done"""
        lines = self._run(script).stdout.splitlines()
        rows = [line.split()[1:] for line in lines if line.startswith(_MARK)]
        # There is a row for the service, one for the configuration, and one for each name. A missing file's is empty.
        if len(rows) != len(names) + 2:
            raise MachineError(f"{self._host} did not list its files", 0, advice="Does root have a POSIX shell there?")
        service, configuration, *found = rows
        files = {name: InstalledFile(row[1], float(row[0])) for name, row in zip(names, found, strict=True) if row}
        text = base64.b64decode("".join(configuration[1:])) if configuration else None
        return Inspection("".join(service), files, text)

    def stage(self, files: Mapping[str, bytes], removed: Collection[str], scratch: Path) -> list[str]:
        """Build the host's new directory beside its current one, and let its own Kingbus check that. Return the
        warnings. `scratch` is a directory on this machine, which is deleted.
        """
        # Start from a copy, since a host may have files that something else puts there.
        self._run(
            f"rm -rf {_STAGE}\nmkdir -m 700 {_STAGE}\ncp -RL {INSTALLED}/. {_STAGE} 2>/dev/null || true\n"
            f"rm -f {_paths(_STAGE, (*files, *removed))}"
        )
        shutil.rmtree(scratch, ignore_errors=True)
        try:
            for name, content in files.items():
                write_private(scratch / name, content)
            if sources := [str(path.absolute()) for path in scratch.glob("*")]:  # none if files are only removed
                if self._is_local:
                    self._execute(["sudo", "cp", "-r", *sources, str(_STAGE)], _TIMEOUT)
                else:
                    self._execute(["scp", "-r", *sources, f"root@{self._host}:{_STAGE}"], _TIMEOUT)
        finally:
            shutil.rmtree(scratch, ignore_errors=True)
        try:
            checked = self._run(f"{_ADD_USER}\n{_PERMISSIONS.format(_STAGE)}\n{_CHECK}")
        except MachineError as error:
            if error.is_lost:  # the check has not refused the files
                raise
            advice = "Correct the files"
            if error.status == _NOT_FOUND:  # `_CHECK` has not found the program
                advice = "Install Kingbus in /opt/kingbus there, where the user kingbus must be able to run it"
            raise MachineError(
                Message(error, "\nNo file was replaced on any host"), error.status, advice=advice
            ) from error
        # These lines come from the host's own ``config check``, which may be of any release.
        return [line.removeprefix("Warning: ") for line in checked.stderr.splitlines() if line.startswith("Warning: ")]

    def discard(self) -> None:
        """Delete the staged files."""
        self._run(f"rm -rf {_STAGE}")

    def commit(self, names: Collection[str], removed: Collection[str], kept: Collection[str]) -> None:
        """Move the staged files into place, each after those that it names. First copy the files `kept` aside."""
        # A certificate and its key must not be left from different deliveries. So the script outlasts a Ctrl-C, and
        # does its slow steps before the first move.
        lines = ["trap '' HUP INT TERM"]
        if kept:  # the files that were, or may have been, edited on the host
            lines += [f"mkdir -p -m 700 {REPLACED}", f"cp --backup=numbered {' '.join(map(_path, kept))} {REPLACED}"]
        parents = {str(Path(name).parent) for name in names}
        lines += [f"mkdir -p {INSTALLED} {_paths(INSTALLED, parents)}", _PERMISSIONS.format(INSTALLED)]
        lines += [f"sync {_STAGE} {_paths(_STAGE, names)}"]
        for name in sorted(names, key=lambda name: (name == CONFIGURATION, Path(name).name == USERS, name)):
            lines += [f"mv -f {_paths(_STAGE, [name])} {_path(name)}"]
        if BACKUP_TIMER in removed:  # scheduled backups have been turned off
            lines += [f"systemctl disable --now {BACKUP_TIMER}"]
        lines += [f"rm -f {' '.join(map(_path, removed))}", f"rm -rf {_STAGE}"]
        lines += [f"sync {INSTALLED} {_paths(INSTALLED, parents)}"]  # the caller may now revoke an old password
        if any(unit in names or unit in removed for unit in BACKUP_UNITS):
            lines += ["systemctl daemon-reload"]
        if any(unit in names for unit in BACKUP_UNITS):
            lines += [f"systemctl enable {BACKUP_TIMER}", f"systemctl restart {BACKUP_TIMER}"]
        self._run("\n".join(lines))

    def run_script(self, script: str, *arguments: str) -> None:
        self._run(f"set -- {shlex.join(arguments)}\n{script}")

    def start(self) -> None:
        self._start("enable --now")

    def restart(self) -> None:
        self._start("restart")

    def _start(self, verb: str) -> None:
        """Start the node with this verb of systemctl. A failure gets advice on how to go on."""
        try:
            self._run(f"systemctl daemon-reload\nsystemctl {verb} kingbus", _START_TIMEOUT)
        except MachineError as error:
            advice: Text
            if error.is_lost:
                advice = (
                    "The node may still be starting. Repeat the command when `systemctl status kingbus` there says "
                    "active"
                )
            else:
                advice = Message(
                    f"The node on {self._host} did not start, and `journalctl -u kingbus` there says why. ", UNDO
                )
            raise MachineError(Message(error, "\n", advice), error.status) from error

    def _run(self, script: str, timeout: float = _TIMEOUT) -> subprocess.CompletedProcess[str]:
        """Run a shell script as root on the host. It stops at its first failure."""
        login = ["sudo", "sh", "-c"] if self._is_local else ["ssh", "-n", f"root@{self._host}"]
        return self._execute([*login, f"{_PROLOGUE}\n{script}"], timeout)

    def _execute(self, command: Sequence[str], timeout: float) -> subprocess.CompletedProcess[str]:
        """Run a command on this machine. If it fails, raise MachineError with what it has printed after the login."""
        # Through bash, so that exported functions can wrap ssh, scp and sudo, as in the scripts of `kingbus setup`.
        arguments = ["bash", "-c", '"$@"', "bash", *command]
        try:
            done = _log_in_and_run(arguments, timeout)
        except subprocess.TimeoutExpired as error:
            raise MachineError(f"{self._host}: {command[0]} did not finish within {timeout:g} s", None) from error
        done.stderr = done.stderr.rpartition(f"{_MARK}\n")[2]
        if done.returncode:
            why = done.stderr.strip().replace(f"{_STAGE}/", "").replace("Error: ", "", 1)
            raise MachineError(self._host, done.returncode, cause=why or f"{command[0]} exited with {done.returncode}")
        return done


def _log_in_and_run(arguments: Sequence[str], timeout: float) -> subprocess.CompletedProcess[str]:
    """Run a command, and let no other begin until it has logged in: its first output, or its end, shows that."""
    with contextlib.ExitStack() as running:
        with _LOGIN:
            deadline = time.monotonic() + timeout
            process = subprocess.Popen(
                arguments, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True,
                errors="replace",
            )  # fmt: skip
            running.enter_context(process)
            running.callback(process.kill)
            assert process.stdout is not None
            select.select([process.stdout], [], [], timeout)
        stdout, stderr = process.communicate(timeout=deadline - time.monotonic())
    return subprocess.CompletedProcess(arguments, process.returncode, stdout, stderr)


def _path(name: str) -> str:
    """Return where a host has the file of this name, quoted for a shell. Units go to systemd's directory."""
    return _paths(_UNITS if name in (UNIT, *BACKUP_UNITS) else INSTALLED, [name])


def _paths(directory: Path, names: Iterable[str]) -> str:
    return " ".join(shlex.quote(str(directory / name)) for name in names)
