"""Test beds in which another server can become the database again and again."""

import tempfile
from abc import ABC, abstractmethod
from collections.abc import Sequence
from pathlib import Path

from support.failover.testbed import CommandRefused, send_command
from support.jobs.restoring_into import ArchivedSource
from support.standby import READ_PRIVILEGES, Site, name, standby_section
from support.testbeds.fixtures import Pool

from kingbus_node.api.replicas import Serving
from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import REPLICATION_USER, Server
from kingbus_node.demo.servers.replication import Upstream, replicate, wait_caught_up
from kingbus_node.demo.waiting import Timeout, wait_until
from kingbus_node.jobs.copies.cluster import log_state
from kingbus_node.util.typed_json import decode
from stress.settings import application

_TAKE_OVER, _HAND_OVER = "/v1/source/take-over", "/v1/source/hand-over"
_MARK = "net_write_timeout"


class Bed(ABC):
    """`source` is the database now. `servers` are all that a round may leave settings on."""

    kinds: Sequence[str]
    source: Server
    servers: Sequence[Server]

    @abstractmethod
    def take_over(self, kind: str) -> Server:
        """Make another server the database, and return it. Raises CommandRefused."""

    @abstractmethod
    def recover(self) -> None:
        """Get ready for the next takeover."""


def _start_site(pool: Pool, release: str, accepted: Sequence[str], follows: Sequence[int] = (), **options) -> Site:
    directory = Path(tempfile.mkdtemp(dir=pool.directory))
    standby = standby_section(directory, follows) if follows else None
    failover = {"rejoin": "clean", "accept_differences": [*accepted]}
    return Site.start(pool, release, directory, standby, failover=failover, number=2 if follows else 1, **options)


def _wait_source(site: Site, other_than: Server | None = None) -> Server:
    def find() -> Server | None:
        source = site.source()
        return source if source not in (None, other_than) and source.sql("SELECT @@read_only") == [(0,)] else None

    return wait_until(find, 30, "a source", interval=0.1, found=lambda: site.status().verdict.text)


def _take_over_standby(site: Site, kind: str) -> Server:
    if kind.endswith("by command"):
        site.post(_TAKE_OVER)
        return _wait_source(site)
    standby = site.settings["standby"]
    site.configure(standby=standby | {"take_over": True})
    status = site.wait(lambda status: not status.is_standby or any(one.obstacle for one in status.servers), "its end")
    try:
        return _wait_source(site)
    except Timeout:
        raise CommandRefused(status.verdict.text) from None
    finally:
        site.configure(standby=standby)


class Pair(Bed):
    """A source and a candidate."""

    kinds = ("switchover", "switchover", "drain", "drain", "crash")

    def __init__(self, pool: Pool, release: str, accepted: Sequence[str]) -> None:
        self._site = _start_site(pool, release, accepted)
        self.servers, self.source = self._site.servers, _wait_source(self._site)
        self._drained: Server | None = None
        application.create(self.source)
        self._site.replay_log(self.servers[1:])
        self._site.wait_protected()

    def take_over(self, kind: str) -> Server:
        site, old = self._site, self.source
        if kind == "drain":
            result = site.post("/v1/source/drain", {"server": name(old)})
            self._drained = old
            if result["source"] == name(old):
                raise CommandRefused(site.status().verdict.text)
        else:
            if kind == "crash":
                self._await_poll()
                old.kill()
            (new,) = set(self.servers) - {old}
            site.post("/v1/source/promote", {"to": name(new)})
        self.source = _wait_source(site, other_than=old)
        return self.source

    def _await_poll(self) -> None:
        """Wait until the leader has looked at the source, since it cannot know a change just before a crash."""
        self.source.sql(f"SET GLOBAL {_MARK} = @@GLOBAL.{_MARK} + 1")
        value = str(self.source.value(f"SELECT @@GLOBAL.{_MARK}"))

        def is_recorded() -> bool:
            serving = decode(Serving, send_command(self._site.node, "GET", "/v1/serving"))
            return log_state(serving).metadata.behaviour.settings.get(_MARK) == value

        wait_until(is_recorded, 60, "the leader to record the source's settings", interval=0.2)

    def recover(self) -> None:
        if self._drained:
            self._site.post("/v1/source/drain", {"server": name(self._drained), "undo": True})
            self._drained = None
        for server in self.servers:
            server.start()
        self._site.wait_protected()


class Regions(Bed):
    """Two clusters that change roles."""

    kinds = ("region by command", "region by file")

    def __init__(self, pool: Pool, release: str, accepted: Sequence[str]) -> None:
        self._primary = _start_site(pool, release, accepted)  # a candidate shows it how its servers replicate
        self.source = _wait_source(self._primary)
        application.create(self.source)
        self._primary.replay_log(self._primary.servers[1:])
        self._standby = _start_site(pool, release, accepted, self._primary.ports, servers=1)
        self._standby.replay_log()
        self._primary.configure(standby=standby_section(self._primary.directory, self._standby.ports))
        self.servers = [*self._primary.servers, *self._standby.servers]
        self.recover()

    def take_over(self, kind: str) -> Server:
        self._primary.post(_HAND_OVER)
        self.source = _take_over_standby(self._standby, kind)
        self._primary, self._standby = self._standby, self._primary
        return self.source

    def recover(self) -> None:
        self._standby.wait_ready()


class Move(Bed):
    """A plain server and its standby, which hands the database back after each takeover."""

    kinds = ("move by command", "move by file")

    def __init__(self, pool: Pool, release: str, accepted: Sequence[str]) -> None:
        self.source = pool.server(release)
        application.create(self.source)
        self.source.sql("SET sql_log_bin = 0", f"GRANT {READ_PRIVILEGES} ON *.* TO {REPLICATION_USER}")
        self._site = _start_site(pool, release, accepted, [self.source.port], servers=1)
        self.servers = [self.source, *self._site.servers]
        self._site.replay_log()
        self._site.wait_ready()

    def take_over(self, kind: str) -> Server:
        self.source.sql("SET GLOBAL read_only = ON")
        return _take_over_standby(self._site, kind)

    def recover(self) -> None:
        old, new = self.servers
        if old.flavor is Flavor.MARIADB:
            old.sql("SET GLOBAL gtid_slave_pos = @@gtid_binlog_pos")
        replicate(old, Upstream(self._site.node.port))
        wait_caught_up(new, old)
        self._site.post(_HAND_OVER)
        wait_caught_up(new, old)
        old.sql("STOP REPLICA", "RESET REPLICA ALL", "SET GLOBAL read_only = OFF", "FLUSH PRIVILEGES")
        self._site.wait_ready()


class Archive(Bed):
    """A source whose backup and binlogs are restored into a new server."""

    kinds = ("restore",)

    def __init__(self, pool: Pool, release: str, accepted: Sequence[str]) -> None:
        self._archived = ArchivedSource(pool, release)
        self._options = [f"--accept-difference={one}" for one in accepted]
        self.source = self._archived.source
        self.servers = [self.source]
        application.create(self.source)

    def take_over(self, kind: str) -> Server:  # noqa: ARG002
        archived = self._archived
        self._restored = archived.pool.server(archived.release)
        archived.back_up()
        self.source.sql("FLUSH PRIVILEGES")
        archived.archive()
        done = archived.cli(self._restored, *self._options, check=False)
        if done.returncode:
            raise CommandRefused(done.stderr)
        return self._restored

    def recover(self) -> None:
        self._restored.kill()
