"""The calls between the leader's core process and the process of a comparison (`util.control`), and their arguments."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol

from kingbus_node.binlog.table_names import TableName
from kingbus_node.config.schema import SourceSettings
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Text


@dataclass(frozen=True, slots=True)
class ComparisonTask:
    """The settings that the process starts with."""

    server: Address
    identity: str  # the `ServerIdentity.key` that it must have
    source: Address
    source_identity: str
    admin: SourceSettings  # the admin account's files, and which servers may get its password
    external: SourceSettings | None  # the same for the source of a standby
    tag: str  # for all its sessions; see `abandoned_sessions`
    tables: Sequence[TableName]  # none for everything


@dataclass(frozen=True, slots=True)
class Compared:
    """The result of a comparison. Objects that the user has accepted by name are left out."""

    differences: Sequence[str]  # the names of the first few objects; empty if the servers are equal
    is_whole: bool  # it has covered everything, and not only some tables
    uncopied_accounts: Sequence[str] | None = None  # in a standby


@dataclass(frozen=True, slots=True)
class NotCompared:
    error: Text


class ComparisonRequests(Protocol):
    """The core process."""

    def finish(self, result: Compared | NotCompared) -> None: ...
