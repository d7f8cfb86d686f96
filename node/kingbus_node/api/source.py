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
    command: str
    command_words: Sequence[str] | None = None

    @property
    def typed_command(self) -> Suggestion | str:
        return _typed_command(self.command, self.command_words)


@dataclass(frozen=True, slots=True)
class MissingTransactions:
    """Transactions that the log holds and the source lacks."""

    endpoint: str
    gtids: str
    count: int
    reused: str
    save: str
    ways: Sequence[WayToContinue]
    save_words: Sequence[str] | None = None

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
    seconds: int | None
    max_bytes: int | None
    too_short: bool
    kept: str
    text: str
    remedy: str


@dataclass(frozen=True, slots=True)
class Source:
    """The server that the cluster replicates from, and the state of replication."""

    endpoint: str | None
    state: StateName
    error: Text | None
    semi_sync: bool
    lag_seconds: float | None
    file: str | None
    position: int | None
    version: str | None = None
    missing: str | None = None
    waits: bool = True
    clock_ahead: float | None = None
    commit_wait_seconds: float | None = None
    warnings: Sequence[Text] = ()
    cause: str | None = None
    doubt: Text | None = None
    other_acknowledgers: int = 0
    acknowledgers_missing: int = 0
    retention: SourceRetention | None = None
    missing_transactions: MissingTransactions | None = None
    commits_wait_for: WaitsFor | None = None
    commit_stall_seconds: float | None = None
    standby_session: bool | None = None
    error_parts: ProblemParts | None = None


@dataclass(frozen=True, slots=True)
class SourceSettings:
    """The source settings that are stored in the cluster's log. See ``source`` in docs/reference/configuration.md."""

    endpoints: Sequence[str]
    flavor: str
    user: str
    server_id: int
    semi_sync: bool
    compression: Sequence[str]
    tls: Mapping[str, str]
    start: str
    retry: Mapping[str, float]
    stopped: bool = False
    accept_missing: str = ""


@dataclass(frozen=True, slots=True)
class SourceDetails:
    """The response of ``GET /v1/source``."""

    settings: SourceSettings
    status: Source
    missing: str | None = None
    identity: str | None = None
    tls: str | None = None
    compression: str | None = None
    warnings: Sequence[Text] = ()
