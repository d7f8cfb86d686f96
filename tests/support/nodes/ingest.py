"""A source reader and a log in the test's own process, and a comparison of the log with the source's files."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest

from kingbus_node.binlog.constants import Flavor
from kingbus_node.config.schema import SourceSettings
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER, Options, Server
from kingbus_node.demo.waiting import wait_until
from kingbus_node.source.checks import ReplicaIdentity
from kingbus_node.source.reader import SourceReader
from kingbus_node.source.status import SourceState, SourceStatus
from kingbus_node.store.entry import CONTINUATION, OFFSET_MASK, Flag, Kind
from kingbus_node.store.log import Log
from kingbus_node.util.addresses import Address
from support.single_node import start_single_member

UUID = "77777777-e697-11f1-8268-02fc00000001"
IN_USE = 21
# Without a semi-sync replica, the source waits once for half a second (the default is ten seconds).
SEMI_SYNC: dict[Flavor, Options] = {
    Flavor.MYSQL: {
        "plugin-load-add": "semisync_source.so",
        "loose-rpl-semi-sync-source-enabled": "ON",
        "loose-rpl-semi-sync-source-timeout": 500,
    },
    Flavor.MARIADB: {
        "rpl-semi-sync-master-enabled": "ON",
        "rpl-semi-sync-master-timeout": 500,
        "rpl-semi-sync-master-wait-point": "AFTER_SYNC",
    },
}


class Ingest:
    """A reader with its log, in this process."""

    def __init__(self, directory: Path, *sources: Server, entry_bytes: int = 1 << 20, port: int | None = None) -> None:
        directory.mkdir(exist_ok=True)
        self.directory = directory
        self.source = sources[0]
        self.entry_bytes = entry_bytes
        ports = [port] if port is not None else [source.port for source in sources]
        (directory / "password").write_text(REPLICATION_PASSWORD)
        self.settings: dict[str, object] = {
            "endpoints": [Address("127.0.0.1", number) for number in ports],
            "user": REPLICATION_USER,
            "password_file": directory / "password",
            "public_key_file": self.source.public_key,
            "retry": {"initial": 0.02, "max": 0.5},
        }

    @contextmanager
    def running(self, **settings: object) -> Iterator[RunningIngest]:
        """Replicate from the source inside the context."""
        log = Log.open(self.directory / "log", segment_bytes=8 << 20)
        node = start_single_member(log)
        values = SourceSettings.model_validate(self.settings | settings)
        reader = SourceReader(
            values,
            log,
            node.leader_term(),
            ReplicaIdentity(4242, UUID),
            heartbeat=1.0,
            entry_bytes=self.entry_bytes,
            has_encrypted_volume=lambda: True,
        )
        node.add_commit_listener(reader.committed)
        reader.start()
        try:
            yield RunningIngest(self, log, reader)
        finally:
            assert reader.stop()
            node.close()
            log.close()


class RunningIngest:
    """A running `Ingest`."""

    def __init__(self, ingest: Ingest, log: Log, reader: SourceReader) -> None:
        self.ingest = ingest
        self.log = log
        self.reader = reader

    def status(self) -> SourceStatus:
        return self.reader.status()

    def wait_for(self, *states: SourceState) -> SourceStatus:
        """Wait until the reader is in one of these states, and return its status."""

        def reached() -> SourceStatus | None:
            now = self.status()  # read once, because the state may change
            return now if now.state in states else None

        names = " or ".join(states)
        return wait_until(reached, 60, f"state {names}", found=lambda: str(self.status()))

    def wait_all(self) -> None:
        """Wait until the log has reached the end of the source's last file."""
        wait_until(self.has_all, 120, "the log to hold all that the source has", found=lambda: str(self.status()))

    def has_all(self) -> bool:
        last = self.ingest.source.table("SHOW BINARY LOGS")[-1]
        file = self.log.state.file
        return file is not None and file.source_name == last["Log_name"] and str(file.end_pos) == str(last["File_size"])

    def files(self, *, served: bool = False) -> dict[str, bytes]:
        """Rebuild the binlog files from the log, keyed by the source's names, or with `served` by the served names."""
        out: dict[str, bytearray] = {}
        opened: list[bytes] = []
        name = ""
        for index in range(self.log.first_index, self.log.commit_index + 1):
            entry = self.log.read(index)
            if entry.kind == Kind.CANCEL:
                opened = []
            if entry.kind != Kind.DATA:
                continue
            if entry.meta.file is not None:
                name = entry.meta.file.name if served else entry.meta.file.source_name
                assert name not in out
                out[name] = bytearray(b"\xfebin")
            ends = [*(packet & OFFSET_MASK for packet in entry.packets.tolist()[1:]), len(entry.payload)]
            for packet, end in zip(entry.packets.tolist(), ends, strict=True):
                at = packet & OFFSET_MASK
                opened.append(bytes(entry.payload[at + (4 if packet >= CONTINUATION else 5) : end]))
            if entry.flags & Flag.LAST:
                out[name] += b"".join(opened)
                opened = []
        return {name: bytes(data) for name, data in out.items()}

    def assert_holds_the_source_files(self) -> None:
        names = self.ingest.source.binary_logs()
        on_disk = {name: bytearray((self.ingest.source.data / name).read_bytes()) for name in names}
        # MariaDB may add a BINLOG_CHECKPOINT at any time, so wait for what was just read from disk.
        last = len(on_disk[names[-1]])
        wait_until(lambda: self.log.state.end_pos >= last, 60, f"position {last} of {names[-1]}")
        stored = self.files()
        for name, wanted in on_disk.items():
            wanted[IN_USE] &= 0xFE
            found = stored[name][: len(wanted)] if name == names[-1] else stored[name]
            # Not an assert, because pytest would diff hundreds of megabytes.
            if found != wanted:
                at = first_difference(found, wanted)
                pytest.fail(f"{name}: {len(wanted)} bytes expected, {len(found)} found, which differ from byte {at} on")


def first_difference(left: Sequence[int], right: Sequence[int]) -> int:
    """Return the offset at which two different byte strings first differ."""
    return next((i for i, (a, b) in enumerate(zip(left, right, strict=False)) if a != b), min(len(left), len(right)))
