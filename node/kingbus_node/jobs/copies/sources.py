"""The kinds of source that a job can meet. Code that serves them all asks these, and not which kind it has."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import ClassVar

from kingbus_node.api.cluster import Status
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.standby_accounts import STANDBY_HOST
from kingbus_node.jobs.copies.external_accounts import uncopied_accounts
from kingbus_node.util.addresses import MYSQL_PORT, Address
from kingbus_node.util.problems import Text


@dataclass(frozen=True, slots=True)
class OwnSource:
    """One of the cluster's servers. Jobs may change it, and log in there as the DBA."""

    address: Address

    shares_accounts: ClassVar[bool] = True
    """Whether the cluster's servers get the source's accounts in place of their own, with a copy and by the binlog."""
    account_host: ClassVar[str] = "%"
    """The host part of the nodes' accounts on the cluster's servers."""
    has_tables: ClassVar[bool] = True

    def own_server(self, *, instead: Text) -> Address:  # noqa: ARG002
        """Return its address, for a job that needs one of the cluster's servers. Otherwise advise `instead`."""
        return self.address

    def is_foreign(self, server: Address, managed: Collection[str]) -> bool:  # noqa: ARG002
        """Return whether a server may be someone else's. It is then never changed, and never gets the DBA's login."""
        return False

    def uncopied_accounts(self, copy: DbaSession) -> Sequence[str] | None:  # noqa: ARG002
        """Return the source's accounts that a copy lacks, or None if its comparison has covered the accounts."""
        return None


@dataclass(frozen=True, slots=True)
class ExternalSource:
    """A standby's source: a server that belongs to someone else. It is only read."""

    address: Address

    shares_accounts: ClassVar[bool] = False
    account_host: ClassVar[str] = STANDBY_HOST
    has_tables: ClassVar[bool] = True

    def own_server(self, *, instead: Text) -> Address:
        summary = f"this cluster is a standby, and only reads its source {self.address}"
        raise OperationError(summary, Reason.IN_USE, advice=instead)

    def is_foreign(self, server: Address, managed: Collection[str]) -> bool:
        return server == self.address or str(server) not in managed  # the source may have other names

    def uncopied_accounts(self, copy: DbaSession) -> Sequence[str] | None:
        return uncopied_accounts(copy)


@dataclass(frozen=True, slots=True)
class ExternalCluster(ExternalSource):
    """A standby's source that is another Kingbus cluster. One of its servers stands in for it in a copy."""

    has_tables: ClassVar[bool] = False


type Source = OwnSource | ExternalSource


def source_in(status: Status) -> Source:
    """Return the source of a cluster that has one. A status does not tell an external cluster from a server."""
    address = Address.parse(str(status.source.endpoint), MYSQL_PORT)
    return ExternalSource(address) if status.is_standby else OwnSource(address)
