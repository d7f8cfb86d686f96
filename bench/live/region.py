"""Imitating a cloud region, where each process has a zone and a network disk of its own. Needs root, cc and ip."""

import fcntl
import os
import struct
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final
from unittest import mock

from bench.live.errors import BenchmarkError

ROUND_TRIP: Final = 0.001
"""Seconds that a TCP round trip takes, unless `Network.set_round_trip` has changed that."""
_SYNC_NS: Final = 1_000_000

_DEVICE: Final = "region"
_TUNSETIFF: Final = 0x400454CA
_TUN_WITHOUT_PACKET_INFO: Final = 0x1001
# Outgoing TCP packets take the device. Their rule must come before the one for local addresses, so that moves.
_ROUTING: Final = f"""\
link set lo up
link set {_DEVICE} up mtu 65000 txqueuelen 10000
route add 127.0.0.0/8 dev {_DEVICE} src 127.0.0.1 table 1
rule add pref 1 iif lo ipproto tcp lookup 1
rule add pref 2 lookup local
rule del pref 0
"""


class Network:
    """The process that delays the packets of the TUN `device`. Call `close` once."""

    def __init__(self, device: int, directory: Path) -> None:
        self._device = device
        self._program = _compile("region_network", directory)
        self._start_relay(ROUND_TRIP)

    def set_round_trip(self, seconds: float) -> None:
        """Change the delay. The packets in flight are lost, and TCP sends them again."""
        if seconds != self._round_trip:
            self.close()
            self._start_relay(seconds)

    def close(self) -> None:
        self._relay.kill()
        self._relay.wait()

    def _start_relay(self, round_trip: float) -> None:
        self._round_trip = round_trip
        command = [str(self._program), str(round(round_trip / 2 * 1e9))]
        self._relay = subprocess.Popen(command, stdin=self._device, start_new_session=True)
        os.setpriority(os.PRIO_PROCESS, self._relay.pid, -20)  # a real network does not wait for a free core


@dataclass(frozen=True, slots=True)
class Region:
    """A running region, in which the disk of one process can be made slow."""

    directory: Path
    network: Network

    @contextmanager
    def slow_disk(self, pid: int, seconds: float | None) -> Iterator[None]:
        """Make each sync of a process take `seconds`, or with None hang until the block ends."""
        fault = self.directory / str(pid)
        fault.symlink_to(str(-1 if seconds is None else round(seconds * 1e9)))
        try:
            yield
        finally:
            fault.unlink()


@contextmanager
def enter_region() -> Iterator[Region]:
    """Delay TCP on loopback for this thread and whatever it starts, and the syncs of the processes that it starts."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="kingbus-region-")))
        stack.enter_context(_network_namespace())
        network = _delay_packets(directory, stack)
        disk = _compile(
            "region_disk", directory, "-shared", "-fPIC", f"-DSYNC_NS={_SYNC_NS}", f'-DFAULTS="{directory}"'
        )
        stack.enter_context(mock.patch.dict(os.environ, LD_PRELOAD=str(disk)))
        yield Region(directory, network)


@contextmanager
def _network_namespace() -> Iterator[None]:
    with Path("/proc/thread-self/ns/net").open("rb") as original:
        try:
            os.unshare(os.CLONE_NEWNET)
        except OSError as error:
            raise BenchmarkError(
                f"cannot create the region's network namespace: {error.strerror}. Run the benchmark as root"
            ) from error
        try:
            yield
        finally:
            os.setns(original, os.CLONE_NEWNET)


def _delay_packets(directory: Path, stack: ExitStack) -> Network:
    device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    stack.callback(os.close, device)
    fcntl.ioctl(device, _TUNSETIFF, struct.pack("16sH", _DEVICE.encode(), _TUN_WITHOUT_PACKET_INFO))
    for interface in ("all", _DEVICE):  # by default, the kernel drops packets that arrive with a loopback address
        for name, value in (("route_localnet", "1"), ("accept_local", "1"), ("rp_filter", "0")):
            Path("/proc/sys/net/ipv4/conf", interface, name).write_text(value)
    subprocess.run(["ip", "-batch", "-"], input=_ROUTING, text=True, check=True)
    return stack.enter_context(closing(Network(device, directory)))


def _compile(name: str, directory: Path, *options: str) -> Path:
    subprocess.run(
        ["cc", "-std=gnu2x", "-O2", *options, "-o", directory / name, Path(__file__).with_name(f"{name}.c")], check=True
    )
    return directory / name
