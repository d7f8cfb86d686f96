"""The responses about the source, and replication from it."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum, auto
from typing import Literal

from kingbus_node.api.problem_parts import ProblemParts
from kingbus_node.util.problems import Text
from kingbus_node.util.suggestions import Suggestion


class WaitsFor(StrEnum):
    """The cause of waiting commits. The API reports these values."""

    ACKNOWLEDGEMENT = auto()
    DISK = auto()
    LOCK = auto()
    SERVER = auto()
    TRANSACTION = auto()


@dataclass(frozen=True, slots=True)
class WayToContinue:
    """One way to make the cluster replicate again from a source that lacks transactions."""

    text: Text
    """What it achieves, what to do first, and its consequences."""
    command: str
    """The shell command."""
    command_words: Sequence[str] | None = None
    """The arguments of `kingbus` in `command`; empty if it runs other programs."""

    @property
    def typed_command(self) -> Suggestion | str:
        return _typed_command(self.command, self.command_words)


@dataclass(frozen=True, slots=True)
class MissingTransactions:
    """Transactions that the log holds and the source lacks."""

    endpoint: str
    """The HOST:PORT of the server that lacks them."""
    gtids: str
    """Their GTIDs. For MariaDB, ranges such as `0-1-8..10`."""
    count: int
    """Their number. For MariaDB, it is computed from the sequence numbers."""
    reused: str
    """GTIDs that the server has given to other transactions although the log has their numbers; may be empty. For
    MySQL, only the newest.
    """
    save: str
    """The command that saves them to a file."""
    ways: Sequence[WayToContinue]
    """The ways to continue. Choose one."""
    save_words: Sequence[str] | None = None
    """The arguments of `kingbus` in `save`."""

    @property
    def typed_save(self) -> Suggestion | str:
        return _typed_command(self.save, self.save_words)


def _typed_command(line: str, words: Sequence[str] | None) -> Suggestion | str:
    """Return a command of Kingbus as a `Suggestion`, and that of another program as its command line."""
    return Suggestion(tuple(words)) if words else line


StateName = Literal["connected", "connecting", "stopped", "refused"]


@dataclass(frozen=True, slots=True)
class SourceRetention:
    """How long the source keeps its binlogs, and so how long the cluster may be away."""

    expiry: str
    """When the source purges a closed file by its age: `timed`, `never` or `unknown`."""
    seconds: int | None
    """That age, if `timed`. 0 means at once."""
    max_bytes: int | None
    """The source's limit on the size of all its binlogs, if it has one."""
    too_short: bool
    """It keeps them for an hour or less, so the cluster is degraded."""
    kept: str
    """How long it keeps them, in words, with the settings that say so."""
    text: str
    """How long the cluster may be away, in words, followed by `kept`."""
    remedy: str
    """What to do if the retention is too short or unknown; may be empty."""


@dataclass(frozen=True, slots=True)
class Source:
    """The state of replication from the source."""

    endpoint: str | None
    """The source's HOST:PORT."""
    state: StateName
    """The state of replication. `connecting` retries by itself; `refused` needs an administrator."""
    error: Text | None
    """Why the cluster is not replicating; null if there is no error."""
    semi_sync: bool
    """Semi-sync was negotiated on the current connection."""
    lag_seconds: float | None
    """The age of the newest event received; 0 when caught up, null if unknown."""
    file: str | None
    """The source's name for the binlog file of the last committed event."""
    position: int | None
    """The position in `file` up to which events are committed in the log."""
    version: str | None = None
    """The source's server version."""
    missing: str | None = None
    """The GTIDs because of which the source is refused, if known."""
    waits: bool = True
    """False if semi-sync is or was in use, but the source does not wait for acknowledgements."""
    clock_ahead: float | None = None
    """Seconds by which the leader's clock is ahead of the source's."""
    commit_wait_seconds: float | None = None
    """How long commits on the source have waited for an acknowledgement without any of them finishing; 0 if none waits,
    null if unknown.
    """
    warnings: Sequence[Text] = ()
    """Settings with which the source does not log full rows, which CDC tools need, and those that a Galera cluster
    lacks for equal GTIDs on all members.
    """
    cause: str | None = None
    """A code for `error`: `no_space` on the nodes, or `transactions_missing`, `other_history` or `sessions_blocked` on
    the source; or null.
    """
    doubt: Text | None = None
    """Why the source's transactions may not arrive although the cluster is connected; or null."""
    other_acknowledgers: int = 0
    """If not 0, Kingbus does not acknowledge commits, because it has seen this many other semi-sync replicas."""
    acknowledgers_missing: int = 0
    """How many more semi-sync replicas the source needs now, while Kingbus leaves acknowledging to them."""
    retention: SourceRetention | None = None
    """How long the source keeps its binlogs; null until the leader has read that, and if the source is a Kingbus
    cluster.
    """
    missing_transactions: MissingTransactions | None = None
    """The log's transactions that the source lacks, as after another system's failover; null unless it is refused for
    that reason.
    """
    commits_wait_for: WaitsFor | None = None
    """Why no commit has finished on the source for some seconds; null if commits move, if there are none, or if that is
    unknown.
    """
    commit_stall_seconds: float | None = None
    """How long commits have waited for `commits_wait_for`; otherwise 0, or null if unknown."""
    standby_session: bool | None = None
    """This node has an idle session on the source to take over with; null if it needs none."""
    error_parts: ProblemParts | None = None
    """`error` in parts, if `cause` is `no_space`; or null."""


@dataclass(frozen=True, slots=True)
class SourceSettings:
    """The source settings that are stored in the cluster. See `source` in the configuration."""

    endpoints: Sequence[str]
    """HOST:PORT addresses, tried in this order."""
    flavor: str
    """The required server type: auto, mysql or mariadb."""
    user: str
    """The replication user on the source."""
    server_id: int
    """The server ID with which Kingbus connects to the source."""
    semi_sync: bool
    """Kingbus offers semi-sync acknowledgements."""
    compression: Sequence[str]
    """The allowed algorithms, in order of preference."""
    tls: Mapping[str, str]
    """The TLS settings: `mode`."""
    start: str
    """Where an empty log starts: earliest, current, a GTID set or FILE:POSITION."""
    retry: Mapping[str, float]
    """The `initial` and `max` delay between connection attempts, in seconds."""
    stopped: bool = False
    """An administrator has stopped replication."""
    accept_missing: str = ""
    """The GTIDs that a forced switch allows the source to lack."""


@dataclass(frozen=True, slots=True)
class SourceDetails:
    """The source's settings and replication status."""

    settings: SourceSettings
    """The source settings in effect."""
    status: Source
    """How replication from the source is going."""
    missing: str | None = None
    """The GTIDs because of which the source is refused, if known."""
    identity: str | None = None
    """Distinguishes this source from other servers: `uuid:…` for MySQL, `server_id:…` for MariaDB. A Galera member adds
    `/` and its wsrep_gcomm_uuid.
    """
    tls: str | None = None
    """The TLS version of the connection; null without TLS."""
    compression: str | None = None
    """The compression algorithm of the connection; null without compression."""
    warnings: Sequence[Text] = ()
    """Problems that do not stop replication."""
