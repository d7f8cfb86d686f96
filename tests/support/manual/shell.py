"""A shell that runs the commands from the documentation against real nodes and a real source."""

import contextlib
import json
import os
import re
import signal
import subprocess
from pathlib import Path

from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.waiting import wait_until
from support.commands import run
from support.forking.client import program_directories


class Shell:
    """A shell in an empty directory. It has a loopback subnet of its own, derived from the source's port."""

    def __init__(self, directory: Path, source: Server) -> None:
        self.directory = directory
        self.network = f"127.{source.port >> 8}.{source.port & 255}."
        self.source = source
        self._scheme = "http"
        self._processes: list[subprocess.Popen[bytes]] = []
        directories = (*program_directories(), source.binaries.binlog.parent, os.environ["PATH"])
        commands = os.pathsep.join(map(str, directories))
        kept = {name: value for name, value in os.environ.items() if not name.startswith("KINGBUS_")}
        self._environment = {**kept, "PATH": commands, "KINGBUS_ADMIN": f"http://{self.network}1:8080"}
        self._environment |= {"HERE": f"{self.network}1", "HOME": str(directory)}
        (directory / ".my.cnf").write_text("[client]\nuser = root\n")

    def run(self, text: str) -> str:
        """Run a block of commands and return its output. Background jobs keep running until ``end``."""
        text = text.replace(".venv/bin/", "").replace("127.0.0.1:3306", f"127.0.0.1:{self.source.port}")
        text = text.replace("-P3306", f"-P{self.source.port}")
        text = re.sub(r"127\.0\.0\.(?=[1-3]:(7401|8080)|\$n)", self.network, text)
        output = self.directory / f"output-{len(self._processes)}"
        with output.open("wb") as file:
            process = subprocess.Popen(
                ["bash", "-euc", text], cwd=self.directory, env=self._environment,
                stdin=subprocess.DEVNULL, stdout=file, stderr=file, start_new_session=True,
            )  # fmt: skip
        self._processes.append(process)
        read_output = output.read_text
        assert wait_until(lambda: process.poll() is not None, 300, f"{text!r} to be done", found=read_output)
        assert process.returncode == 0, f"{text}\n{read_output()}"
        return read_output()

    def create_account(self) -> str:
        """Create the source's account by hand, and return the options that give it to `kingbus setup`."""
        self.source.sql(
            "CREATE USER kingbus IDENTIFIED BY 'reads-the-source'",
            "GRANT REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO kingbus",
        )
        (self.directory / "source.password").write_text("reads-the-source\n")
        return f"--source 127.0.0.1:{self.source.port} --user kingbus --password-file source.password"

    def use_files(self, token: str, ca: str) -> None:
        """Use HTTPS for the admin API, with these token and CA files."""
        self._scheme = "https"
        self._environment["KINGBUS_ADMIN"] = ",".join(f"https://{self.network}{number}:8080" for number in (1, 2, 3))
        self._environment["KINGBUS_ADMIN_TOKEN_FILE"] = str(self.directory / token)
        self._environment["KINGBUS_ADMIN_CA_FILE"] = str(self.directory / ca)

    def status(self, node: int = 1) -> dict[str, object]:
        """Return the status from one node, or {} if the command fails."""
        command = ["kingbus", "status", "-o", "json", "--admin", f"{self._scheme}://{self.network}{node}:8080"]
        done = run(*command, env=self._environment, cwd=self.directory, check=False)
        return dict(json.loads(done.stdout)) if done.returncode == 0 else {}

    def executed(self) -> str:
        """Return the first node's executed GTID set on one line."""
        gtid = self.status().get("gtid")
        return str(gtid["executed"]).replace("\n", "") if isinstance(gtid, dict) else ""

    def wait(self, what: str, at: int = 1, **wanted: object) -> None:
        """Wait until the status of node `at` has the `wanted` values."""

        def matches() -> bool:
            now = self.status(at)
            return all(now.get(key) == value for key, value in wanted.items())

        wait_until(matches, 120, what, found=lambda: str(self.status(at)))

    def wait_voters(self, count: int) -> None:
        def has_voters() -> bool:
            members = self.status().get("members")
            assert isinstance(members, list)
            return sum(member["role"] in ("leader", "follower") for member in members) == count

        wait_until(has_voters, 120, f"{count} voters", found=lambda: str(self.status()))

    def end(self, signum: signal.Signals = signal.SIGKILL) -> None:
        """Signal all commands and their children, and wait until they have exited."""
        for process in self._processes:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signum)
        for process in self._processes:
            process.wait()
            wait_until(lambda process=process: not _group_exists(process.pid), 120, "the end of all nodes")  # type: ignore[misc]
        self._processes.clear()


def _group_exists(group: int) -> bool:
    try:
        os.killpg(group, 0)
    except ProcessLookupError:
        return False
    return True


MACHINES = """\
# Each host is a directory with its own /etc; services are processes of this shell.
export MACHINES=${MACHINES:-$PWD/machines}
ssh() {
  [ "$1" = -n ] || { echo "without -n, ssh takes what was pasted after it"; return 1; }
  shift
  local machine=$MACHINES/${1#root@} typed="${*:2}"
  [ ! -e $machine/down ] || { echo "ssh: connect to host ${1#root@} port 22: No route to host" >&2; return 255; }
  mkdir -p $machine/etc/systemd/system
  typed=${typed//\\/opt\\/kingbus\\/bin\\//}
  (cd $machine && { [ ! -e release ] || export PYTHONPATH=$(cat release); } && eval "${typed//\\/etc\\//$machine/etc/}")
}
scp() {
  local to=${*: -1:1}
  to=${to#root@}
  cp -r $([ "$1" = -r ] && shift; echo "${@:1:$#-1}") "$MACHINES/${to/:/\\/}"
}
sudo() {
  [ "$1" = sh ] && shift 2
  ssh -n "root@$HERE" "$@"
}
id() { :; }
chown() { :; }
getent() { return 2; }
pip() { :; }
systemctl() {
  [ "$1" = daemon-reload ] && return
  case "$*" in *.timer) echo "$*" >> timers; return;; *mysql*.service | *mariadb.service) return 3;; esac
  if [ "$1" = start -o "$1" = enable -o "$1" = is-active ] && kill -0 $(cat pid 2>/dev/null) 2>/dev/null; then
    echo active
    return
  fi
  [ "$1" = is-active ] && return 3
  if [ "$1" = restart -o "$1" = stop ] && kill $(cat pid); then
    while kill -0 $(cat pid) 2>/dev/null; do sleep 0.1; done
  fi
  [ "$1" = stop ] && return
  local command=$(sed -n 's,^ExecStart=/opt/kingbus/bin/,,p' etc/systemd/system/kingbus.service)
  KINGBUS_NODE__DATA_DIR=$PWD/data ${command//\\/etc\\//$PWD/etc/} >> log 2>&1 &
  echo $! > pid
  echo $! >> starts
  until (exec 3<>/dev/tcp/${PWD##*/}/8080) 2>/dev/null; do kill -0 $(cat pid) || return 1; sleep 0.1; done
}
export -f ssh scp sudo id chown getent systemctl  # for the scripts of `kingbus setup`
"""
"""Shell functions that simulate several machines with systemd. `sudo` runs on the machine named by HERE.

In `machines/HOST/`, `starts` has a line for each start of the node, a file `down` makes the host unreachable, and a
file `release` names the code that is installed there. `timers` has the commands for timers, which never fire.
"""
