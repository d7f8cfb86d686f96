"""The server container of the chart kingbus-mysql, in namespaces of its own with the stand-in image's files."""

import os
import shutil
import signal
import subprocess
from contextlib import suppress
from pathlib import Path

from e2e.local import mysql_image

from kingbus_node.demo.servers import releases
from kingbus_node.demo.waiting import wait_until
from support.commands import run
from support.manifests import find
from support.paths import ROOT
from support.tools import helm

CHART = ROOT / "deploy/helm/kingbus-mysql"

_ENTER = """
root=$1 server=$2 volume=$3 user=$4
shift 4
for directory in /usr /bin /lib /lib64; do
    [ ! -d $directory ] || { mkdir -p "$root$directory"; mount --bind -o ro $directory "$root$directory"; }
done
mount --bind -o ro "$server" "$root/opt/mysql"
mount --bind "$volume" "$root/var/lib/mysql"
mount --rbind /dev "$root/dev"
mount -t proc proc "$root/proc"
PATH=$PATH:/usr/sbin
ip link set lo up
exec chroot --userspec="$user" "$root" "$@"
"""


class ServerPod:
    """One volume, and the container that runs on it. Each start has a new root file system, as in Kubernetes."""

    def __init__(self, directory: Path, *values: str, user: str = "999:999") -> None:
        objects = helm.template(CHART, "--set=resources.requests.memory=512Mi", *values)
        template = find(objects, "StatefulSet", "kingbus-mysql")["spec"]["template"]
        self.container = template["spec"]["containers"][0]
        self.volume = directory / "volume"
        self.volume.mkdir()
        self.volume.chmod(0o777)
        self.root_password = "root"
        self.environment = {one["name"]: one.get("value", "secret") for one in self.container["env"]}
        self.environment["PATH"] = "/opt/entrypoint:/opt/mysql/bin:/usr/bin:/bin"
        scripts = find(objects, "ConfigMap", "kingbus-mysql-scripts")["data"]
        self.files = {f"/etc/kingbus/scripts/{name}": text for name, text in scripts.items()} | {
            "/docker-entrypoint-initdb.d/set-up.sh": scripts["set-up.sh"],
            "/etc/my.cnf": mysql_image.OPTIONS,
            "/etc/mysql/conf.d/my.cnf": template["metadata"]["annotations"]["kingbus.io/my.cnf"],
            "/etc/kingbus/tls/tls.crt": "",
            "/opt/entrypoint/docker-entrypoint.sh": mysql_image.ENTRYPOINT.read_text(),
        }
        self._root, self._log, self._user = directory / "root", directory / "log", user
        self._process: subprocess.Popen | None = None

    def start(self, *command: str) -> None:
        """Start the container, with `command` in place of the chart's."""
        shutil.rmtree(self._root, ignore_errors=True)
        for path in ("/dev", "/proc", "/tmp", "/opt/mysql", "/var/run/mysqld", *mysql_image.DIRECTORIES):
            (self._root / path[1:]).mkdir(parents=True)
            (self._root / path[1:]).chmod(0o1777)
        for path, text in (self.files | {"/etc/kingbus/root/password": self.root_password}).items():
            (self._root / path[1:]).parent.mkdir(parents=True, exist_ok=True)
            (self._root / path[1:]).write_bytes(text.encode())
        (self._root / "opt/entrypoint/docker-entrypoint.sh").chmod(0o755)
        server = releases.ensure("mysql-8.4").directory / "root"
        unshare = "unshare", "--mount", "--net", "--pid", "--fork", "--kill-child"
        enter = "sh", "-ec", _ENTER, "sh", self._root, server, self.volume, self._user
        options = [option for option in self.container["args"] if "ssl" not in option]
        with self._log.open("w") as log:
            arguments = [*unshare, *enter, *(command or self.container["command"]), *options]
            self._process = subprocess.Popen(arguments, env=self.environment, stdout=log, stderr=log)

    def log(self) -> str:
        return self._log.read_text()

    def wait_for_log(self, text: str) -> None:
        wait_until(lambda: text in self.log() or self._process.poll() is not None, 120, repr(text), found=self.log)
        assert text in self.log()

    def wait_until_started(self) -> None:
        self.wait_for_log("port: 3306")

    def wait_for_exit(self) -> int:
        return self._process.wait(60)

    def stop(self, number: signal.Signals = signal.SIGKILL) -> int | None:
        """Send a signal to the container's first process, and return its exit code."""
        if self._process is None or self._process.poll() is not None:
            return None
        with suppress(ProcessLookupError, FileNotFoundError, ValueError):  # it has just ended
            os.kill(self._first_process(), number)
        return self.wait_for_exit()

    def execute(self, *command: str, **variables: str) -> subprocess.CompletedProcess[str]:
        enter = "nsenter", f"--target={self._first_process()}", "--mount", "--net", "--pid", "--root", "--wd"
        user, group = self._user.split(":")
        return run(
            *enter, f"--setuid={user}", f"--setgid={group}", *command, env=self.environment | variables, check=False
        )

    def sql(self, statements: str, user: str = "root", password: str = "root", host: str = "localhost") -> list[str]:
        """Return the words that the statements print."""
        done = self.execute("mysql", f"-h{host}", f"-u{user}", "-Ne", statements, MYSQL_PWD=password)
        assert done.returncode == 0, done.stderr
        return done.stdout.split()

    def probe(self) -> subprocess.CompletedProcess[str]:
        return self.execute(*self.container["readinessProbe"]["exec"]["command"])

    def _first_process(self) -> int:
        pid = self._process.pid
        return int(Path(f"/proc/{pid}/task/{pid}/children").read_text())
