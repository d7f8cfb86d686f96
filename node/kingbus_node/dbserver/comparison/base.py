"""The questions that a comparison answers, in either flavor."""

from abc import ABC, abstractmethod
from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Self

from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.dbserver.facts.gtids import ServerGtids
from kingbus_node.dbserver.facts.identity import ServerIdentity
from kingbus_node.store.state import LogState


@dataclass(frozen=True, slots=True)
class LogGtids:
    """The log's side of a comparison."""

    executed: ExecutedSet | None  # None until the log has a source
    unlogged: GtidSet = field(default_factory=GtidSet)  # see `LogState.unlogged`

    @classmethod
    def of(cls, state: LogState) -> Self:
        return cls(state.executed, state.unlogged)


class Comparison(ABC):
    """A server against the log. Results are sets of the server's flavor.

    MariaDB has no notation for a range, so there a result has only the last GTID of each run of transactions.
    """

    @abstractmethod
    def errant(self) -> ExecutedSet:
        """Return the transactions that the server has written to its binlog or is committing, and the log lacks."""

    @abstractmethod
    def describe_errant(self) -> str:
        """Return `errant` for a message; '' if there are none."""

    @abstractmethod
    def without_errant(self) -> ServerGtids:
        """Return the server as it was before its errant transactions, which must be its last."""

    @abstractmethod
    def missing(self, *, deleted_domains: Collection[int] = ()) -> ExecutedSet:
        """Return the log's transactions that the server lacks. Those that it is committing are not missing.

        An idle domain can be deleted from a MariaDB server. A domain that the server does not know is missing unless
        it is in `deleted_domains`, and the server has all transactions of some other domain.
        """

    @abstractmethod
    def unapplied(self, *, deleted_domains: Collection[int] = ()) -> ExecutedSet:
        """Return `missing`, and the log's transactions that the server is still committing."""

    @abstractmethod
    def lost_own_writes(self, identity: ServerIdentity) -> ExecutedSet:
        """Return the log's transactions that the server wrote and no longer has. Replication would skip them."""

    @abstractmethod
    def purged(self) -> ExecutedSet:
        """Return the transactions that the log lacks and that the server can no longer send."""

    @abstractmethod
    def describe_purged(self) -> str:
        """Return `purged` for a message; '' if there are none."""

    @abstractmethod
    def has_reached(self, *, may_have_deleted_domains: bool = False) -> bool:
        """Return whether a server whose `executed` is the position of its data has all that the log has.

        Unlike `missing`, this needs neither MariaDB's binlog state nor sequence numbers that increase across servers:
        a GTID that the log lacks counts as later than the log's, so rule out `errant` transactions as well.
        With `may_have_deleted_domains`, a server that is ahead in one domain need not know the others.
        """

    @abstractmethod
    def has_diverged(self) -> bool:
        """Return whether the server, taken as in `has_reached`, and the log each have what the other lacks."""

    @abstractmethod
    def shares_history(self) -> bool:
        """Return whether the server and the log have a transaction in common."""

    @abstractmethod
    def has_foreign_position(self) -> bool:
        """Return whether the server has a MariaDB replica's position, and the log has no part of it."""

    @abstractmethod
    def position_in_log(self) -> str:
        """Return a MariaDB server's last GTID of each domain that the log also has; '' for MySQL."""
