"""Runs the DBA's commands on an `OldArchive` with a real source, and measures what each costs."""

import json
import tempfile
import time
from collections import Counter
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.replication import executed_gtids
from kingbus_node.demo.waiting import wait_until
from kingbus_node.store.catalogue import CatalogueReader
from support.commands import KINGBUS
from support.jobs.archives import archive_status
from support.jobs.old_archive import FILE_SECONDS, TABLE, TRANSACTION, OldArchive, Sample
from support.jobs.restoring_into import ArchivedSource
from support.nodes.processes import NodeProcess
from support.nodes.usage import cpu_seconds, measure, peak_memory, reset_peak_memory
from support.object_stores.counting_store import CountingStore

HOUR = 3600


class Cost(NamedTuple):
    requests: Counter[str]  # to the object store, by kind
    cpu_seconds: float  # of the command, and of the node if it is involved
    megabytes: float  # the peak resident memory of the command, or of all the node's processes if that is more
    output: str


def utc(second: int) -> str:
    return datetime.fromtimestamp(second, UTC).isoformat()


class AgedSite:
    """An archive that ended two hours ago. The source of `origin` is reset to continue it. Call `close` once."""

    def __init__(self, origin: ArchivedSource, sample: Sample, *, on_disk: bool = False, **sizes: int) -> None:
        """`sizes` are those of `OldArchive`. With `on_disk` it is a ``file://`` archive, which has no requests."""
        self._origin = origin
        self._directory = Path(tempfile.mkdtemp(dir=origin.directory))
        self.archive = archive = OldArchive(sample, int(time.time()) - 2 * HOUR, **sizes)
        self.store = CountingStore(archive, self._directory)
        if on_disk:
            archive.write_to(self._directory / "bucket")
        settings = {"archive": {"url": f"file://{self._directory}/bucket"} if on_disk else self.store.settings}
        self.config = self._directory / "kingbus.yaml"
        self.config.write_text(json.dumps(settings))
        self.node = NodeProcess(origin.source, self._directory / "node", settings=settings)
        self.node.standalone = False
        origin.pool.own(self.node)
        origin.source.sql(
            f"RESET BINARY LOGS AND GTIDS TO {archive.files + 1}",
            f"SET GLOBAL gtid_purged = '{archive.gtids_at(archive.end)}'",
        )

    def close(self) -> None:
        self.node.kill()
        self.store.close()

    def on_archive(self, *arguments: str) -> Cost:
        return self._run(*arguments, "--config", str(self.config))

    def on_node(self, *arguments: str, then: Callable[[], object] = lambda: None) -> Cost:
        """Run a command against the node, and count what the node does until `then` has returned."""
        reset_peak_memory(self.node)
        requests, cpu = self.store.requests(), self._node_cpu()
        own = self._run(*arguments, "--admin", f"http://127.0.0.1:{self.node.admin_port}")
        then()
        megabytes = max(own.megabytes, sum(peak_memory(self.node).values()) / 1e6)
        return Cost(self.store.requests() - requests, own.cpu_seconds + self._node_cpu() - cpu, megabytes, own.output)

    def restore(self, server: Server, *arguments: str) -> Cost:
        return self.on_archive("restore", "--into", f"127.0.0.1:{server.port}", *self._login, *arguments)

    def back_up(self) -> Cost:
        return self.on_archive("backup", "create", "--from", f"127.0.0.1:{self._origin.source.port}", *self._login)

    def search_archive(self, seconds: int) -> Cost:
        return self.on_archive(*_search(self.archive.end - seconds))

    def search_cluster(self, since: int) -> Cost:
        return self.on_node(*_search(since))

    def bootstrap(self) -> Cost:
        """Start a cluster from the archive, and wait until it knows all old binlogs and backups."""

        def knows_all() -> bool:
            status = archive_status(self.node)
            is_listed = CatalogueReader(self.node.data / "log").first_id == 1
            return bool(is_listed and status.get("earliest") and status.get("last_backup"))

        self.node.start(ready=False)
        timeout = 120 + self.archive.files / 20
        return self.on_node(
            "init", "--from-archive", then=lambda: wait_until(knows_all, timeout, "the old binlogs", interval=1)
        )

    def write_recent_binlogs(self) -> None:
        """Let the source write the two hours after the archive, a transaction a minute, and wait for the node."""
        source, end = self._origin.source, self.archive.end
        for second in range(end + 60, end + 2 * HOUR + 1, 60):
            clock = f"SET timestamp = {second}, original_commit_timestamp = {second * 10**6}"
            source.sql(clock, *TRANSACTION, *([] if (second - end) % FILE_SECONDS else ["FLUSH BINARY LOGS"]))
        wait_until(lambda: self.node.executed_gtids() == executed_gtids(source), 90, "the node to have all")

    @property
    def _login(self) -> tuple[str, str]:
        return "--defaults-file", str(self._origin.login)

    def _node_cpu(self) -> float:
        return sum(map(cpu_seconds, peak_memory(self.node)))

    def _run(self, *arguments: str) -> Cost:
        before, output = self.store.requests(), self._directory / "output"
        usage = measure([*KINGBUS, *arguments], output, self._origin.environment)
        return Cost(self.store.requests() - before, usage.cpu_seconds, usage.megabytes, output.read_text())


def _search(since: int) -> list[str]:
    return ["binlogs", "search", "--table", TABLE, "--type", "delete", "--time", utc(since), "-o", "json"]
