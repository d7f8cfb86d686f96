"""HAProxy, unpacked from Debian's packages into the cache and started through their own dynamic loader."""

import os
import re
import socket
import subprocess
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from kingbus_node.demo.ports import ReservedPort
from kingbus_node.demo.waiting import wait_until
from support.paths import ROOT
from support.tools import SUITE, unpacked

OLDEST, NEWEST = "bookworm", "experimental"
"""The Debian suites with the oldest supported HAProxy and with the newest. The latter changes, so CI avoids it."""
RELEASED_FILE = ROOT / "tests/unit/cli/data/haproxy-0.3.0.cfg"


def ensure(suite: str = SUITE) -> tuple[str | Path, ...]:
    """Return the command that runs the HAProxy of a Debian suite, fetching it on first use."""
    name = "haproxy" if suite == SUITE else "other-haproxy"
    # Experimental has only single packages, which take their libraries from sid.
    base = unpacked(name, ("haproxy",), suite="sid" if suite == NEWEST else suite)
    root = unpacked(name, (), ("haproxy",), suite) if suite == NEWEST else base
    loader = next(base.glob("lib/*/ld-linux*.so.*"))
    return loader, "--library-path", f"{loader.parent}:{base}/usr/lib/{loader.parent.name}", root / "usr/sbin/haproxy"


@contextmanager
def running(
    configuration: Path, *options: str, suite: str = SUITE, environment: Mapping[str, str] | None = None
) -> Iterator[int]:
    """Run HAProxy inside the context, and yield its process id. KINGBUS_TEST_HAPROXY replaces the build of `SUITE`."""
    other = os.environ.get("KINGBUS_TEST_HAPROXY")
    program = (other,) if other and suite == SUITE else ensure(suite)
    if environment is None:  # the file takes a process without USER and HOME for root's, as under systemd
        environment = {} if os.geteuid() == 0 else {"USER": "tester"}
    with configuration.with_suffix(".log").open("ab") as output:
        command = (*program, "-db", "-f", configuration, *options)
        env = {name: value for name, value in os.environ.items() if name not in ("USER", "HOME")} | dict(environment)
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, env=env)
    try:
        yield process.pid
    finally:
        process.kill()
        process.wait()


class SourceProxy:
    """A `cluster/haproxy.cfg` on free ports, with HAProxy's runtime API. Applications use `port` and `read_port`."""

    def __init__(self, text: str, directory: Path) -> None:
        self._reserved = [ReservedPort() for _ in range(4)]
        self.port, self.read_port, checks, self._api = (port.number for port in self._reserved)
        text = text.replace("bind 127.0.0.1:3306", f"bind 127.0.0.1:{self.port}")
        text = re.sub(r"bind 127.0.0.1:3308\b", f"bind 127.0.0.1:{self.read_port}", text)
        text = re.sub(r"\b8079\b", str(checks), text)
        self.file = directory / "haproxy.cfg"
        self.file.write_text(f"global\n  maxconn 500\n  stats socket 127.0.0.1:{self._api} level admin\n{text}")

    def ask(self, command: str) -> str:
        with socket.create_connection(("127.0.0.1", self._api), 30) as api, api.makefile() as answer:
            api.sendall(f"{command}\n".encode())
            return answer.read()

    def wait_up(self, section: str, count: int) -> None:
        """Wait until so many of a section's servers count as running."""

        def states() -> list[str]:
            return [line.split()[5] for line in self.ask(f"show servers state {section}").strip().splitlines()[2:]]

        wait_until(lambda: states().count("2") == count, 60, f"{count} of {section} to be up")

    def wait_uninformed(self) -> None:
        """Wait until the last answer of a node with a quorum is no longer recent."""
        wait_until(
            lambda: time.time() - int(re.findall(r"\d+", self.ask("get var proc.heard"))[-1]) > 3.5, 60, "no news"
        )

    def route_by_hand(self, server: str) -> None:
        (command,) = re.findall(r"'@1; (.*)'", (ROOT / "docs/reference/haproxy.md").read_text())
        assert not self.ask(command.replace("db1:3306", server)).strip()
