"""Hosts that boot systemd in containers, and their disks."""

import os
import signal
import subprocess
import uuid
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from support.commands import run
from support.sites.namespaces import enter_namespace

from kingbus_node.demo.waiting import wait_until
from stress.hosts.layouts import Layout
from stress.hosts.networks import Network

# systemd-nspawn needs the unified cgroup hierarchy at its usual place, also on a machine that still has the old ones.
_BOOT = """
echo $$ > "$1/cgroup.procs"
[ -e /sys/fs/cgroup/cgroup.controllers ] || mount -t cgroup2 cgroup2 /sys/fs/cgroup
mount -t overlay -o "lowerdir=$2,upperdir=upper,workdir=work" overlay root
shift 2
exec systemd-nspawn --boot --directory=root --keep-unit --register=no --console=read-only --resolv-conf=off \
    --link-journal=no "$@"
"""


class Disk:
    """A small ext4 file system on a loop device, mounted at `path`."""

    def __init__(self, path: Path) -> None:
        self.path, file = path, path.with_suffix(".ext4")
        path.mkdir()
        run("mkfs.ext4", "-m", "0", file, "2G")
        run("mount", "-o", "loop", file, path)
        (path / "lost+found").rmdir()

    @contextmanager
    def hung(self) -> Iterator[None]:
        """Block every write. Not even SIGKILL ends a process that waits for one."""
        try:
            run("fsfreeze", "--freeze", self.path)
            yield
        finally:
            run("fsfreeze", "--unfreeze", self.path)

    @contextmanager
    def full(self) -> Iterator[None]:
        """Take every free block."""
        filler = self.path / "filler"
        with filler.open("wb") as file:
            for size in (1 << 26, 1 << 19, 1 << 12):
                with suppress(OSError):
                    while True:
                        os.posix_fallocate(file.fileno(), filler.stat().st_size, size)
        assert os.statvfs(self.path).f_bavail == 0
        try:
            yield
        finally:
            filler.unlink()

    def close(self) -> None:
        run("umount", self.path)


class Host:
    """One machine. `layers` make up its root, topmost first, and `mounts` maps its directories to ours."""

    def __init__(
        self,
        name: str,
        layout: Layout,
        network: Network,
        directory: Path,
        layers: Sequence[Path],
        mounts: Mapping[str, Path],
    ) -> None:
        self.name, self.site, self.address = name, layout.site_of(name), layout.address(name)
        self._layout = layout
        self._network, self._directory, self._layers, self._mounts = network, directory, layers, mounts
        self._machine = f"{network.name}-{name}"
        self._namespace = Path("/run/netns", self._machine)
        self._cgroup = Path(run("findmnt", "-nf", "-t", "cgroup2", "-o", "TARGET").stdout.strip(), self._machine)
        self._container: subprocess.Popen[bytes] | None = None
        for folder in ("upper/etc", "work", "root"):
            (directory / folder).mkdir(parents=True)
        names = "".join(f"{layout.address(other)} {other}.example {other}\n" for other in layout.hosts)
        self.written("etc/hosts").write_text(f"127.0.0.1 localhost\n{names}")
        self.written("etc/hostname").write_text(f"{name}\n")
        self.written("etc/machine-id").write_text(f"{uuid.uuid4().hex}\n")

    def written(self, path: str) -> Path:
        """Return our path of a file that the host has written. `path` is relative to its root."""
        return self._directory / "upper" / path

    def boot(self) -> None:
        """Start the host unless it runs. It gets a new network stack, which knows no earlier connection."""
        if self._container is not None:
            return
        run("ip", "netns", "add", self._machine)
        card = ("eth0", "address", self._layout.hardware_address(self.name), "netns", self._machine)
        self._network.link("add", self.name, "up", "master", "switch", "type", "veth", "peer", *card)
        run("ip", "-n", self._machine, "address", "add", f"{self.address}/24", "dev", "eth0")
        for device in ("lo", "eth0"):
            run("ip", "-n", self._machine, "link", "set", device, "up")
        if len(self._layout.sites) > 1:
            run("ip", "-n", self._machine, "route", "add", "default", "via", self._layout.gateway(self.site))
        self._cgroup.mkdir()
        command = ["unshare", "--mount", "sh", "-ec", _BOOT, "boot", self._cgroup, ":".join(map(str, self._layers))]
        command += [f"--machine={self._machine}", f"--network-namespace-path={self._namespace}"]
        command += [f"--bind={ours}:{its}" for its, ours in self._mounts.items()]
        console = self._directory / "console"
        with console.open("w") as log:
            self._container = subprocess.Popen(
                command, cwd=self._directory, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
            )

        def is_up() -> bool:
            return self._init() is not None and self.run("systemctl is-active ssh", check=False).returncode == 0

        wait_until(is_up, 120, f"{self.name} to boot", interval=0.5, found=console.read_text)

    def _init(self) -> int | None:
        """Return our process id for the host's systemd."""
        with suppress(FileNotFoundError):
            for pid in (self._cgroup / "payload/init.scope/cgroup.procs").read_text().split():
                with suppress(FileNotFoundError, ProcessLookupError):  # a child that has not left the cgroup yet
                    if "\t1\nNSpgid" in Path("/proc", pid, "status").read_text():
                        return int(pid)
        return None

    def run(self, script: str, **options: object) -> subprocess.CompletedProcess[str]:
        """Run a script in root's login shell. `options` are those of `support.commands.run`."""
        shell = ("env", "--ignore-environment", "--chdir=/root", "HOME=/root", "LANG=C.UTF-8", "bash", "-lec")
        return run("nsenter", "--all", f"--target={self._init()}", *shell, script, **options)

    def enter_network(self) -> None:
        """Move the calling thread, and all that it starts from now on, into this host's network."""
        enter_namespace(self._machine)

    def journal(self) -> str:
        """Return the log of all boots, also while the host is off."""
        journals = self.written("var/log/journal")
        return run("journalctl", "--directory", journals, "--output=short-precise", check=False).stdout

    def shut_down(self) -> None:
        """Let systemd stop every unit, as for a reboot."""
        self.run("systemctl poweroff", check=False)  # it may end this shell first
        self._container.wait(300)
        self.power_off()

    def power_off(self) -> None:
        """End the host without a packet to its peers. Unlike a real one, it keeps writes that were not synced."""
        if self._container is None:
            return
        self._network.link("delete", self.name)
        if init := self._init():
            os.kill(init, signal.SIGKILL)
        else:
            (self._cgroup / "cgroup.kill").write_text("1")
        self._container.wait()
        self._container = None
        run("ip", "netns", "delete", self._machine)
        wait_until(lambda: "populated 0" in (self._cgroup / "cgroup.events").read_text(), 60, f"{self.name} to end")
        for cgroup, _, _ in os.walk(self._cgroup, topdown=False):
            Path(cgroup).rmdir()
