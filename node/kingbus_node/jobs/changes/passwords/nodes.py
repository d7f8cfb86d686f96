"""The running nodes, as a change of their secrets needs them."""

import contextlib
from collections.abc import Sequence
from http import HTTPStatus
from pathlib import Path
from typing import Final, NamedTuple

from kingbus_node.api.client import AdminClient
from kingbus_node.api.connection import AdminError, RefusedError
from kingbus_node.api.replicas import Replica
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.jobs.cluster_files.apply.rollout import UnreachedHostsError
from kingbus_node.jobs.cluster_files.location import Deployment
from kingbus_node.jobs.copies.cluster import ClusterView, read_cluster
from kingbus_node.util.addresses import MYSQL_PORT, Address
from kingbus_node.util.problems import Message
from kingbus_node.util.waiting import polling

_ELECTION_WAIT: Final = 10.0  # seconds, like the next
_POLL_INTERVAL: Final = 0.2
_STATUS_ATTEMPTS: Final = 5  # a busy node can miss the 1.5 s in which another one expects its readers


class KnownReaders(NamedTuple):
    known: Sequence[Replica]  # the replicas and CDC tools that the nodes serve, or remember
    silent: Sequence[str]  # the nodes that have not reported theirs


def describe_readers(readers: Sequence[Replica]) -> str:
    """Return the readers' IDs and hosts for a message, each once."""
    names = (f"{one.id} from {Address.parse(one.host).host}{'' if one.connected else ' (away)'}" for one in readers)
    return ", ".join(dict.fromkeys(names))


class RunningNodes:
    """Reaches the nodes of the cluster whose secrets change. Methods raise OperationError and AdminError.

    With `force`, they go on without the nodes that are down. In a dry run, no method changes anything.
    """

    def __init__(self, deployment: Deployment, observer: Observer, *, force: bool) -> None:
        self._deployment = deployment
        self._observer = observer
        self._force = force
        self.files = deployment.files
        self.missed: set[str] = set()
        """The hosts that `force` has gone on without."""

    def apply(self) -> None:
        """Write the changes of `files`, and return when the nodes use them."""
        try:
            self._deployment.apply()
        except UnreachedHostsError as error:
            if not self._force:
                advice = "Run the same command again when it is back"
                raise OperationError(Message.join("\n", error.hosts.values()), Reason.CLUSTER, advice=advice) from error
            self.missed.update(error.hosts)

    def view(self) -> ClusterView:
        return read_cluster(self._client())

    def shares_accounts(self) -> bool:
        """Return whether the servers get their accounts from the source: see `OwnSource`."""
        return not self._client().status(local=True).is_standby

    def servers(self) -> list[Address]:
        """Return the servers that the nodes log in to, the current source first. A standby's source is left out."""
        settings = self.files.config.source
        if not self.shares_accounts():
            return list(settings.servers)
        source = self._client().source()
        stored = [Address.parse(one, MYSQL_PORT) for one in source.settings.endpoints]
        current = Address.parse(source.status.endpoint, MYSQL_PORT) if source.status.endpoint else stored[0]
        # Without failover, the endpoints that are stored in the cluster count, because the files only seed them.
        listed = stored if settings.failover.mode == "off" else settings.servers
        return list(dict.fromkeys((current, *listed)))

    def readers(self) -> KnownReaders:
        """Return the cluster's readers. Without `force`, ask a few times while some node does not report its own."""
        status = self._client().status(disconnected=True)
        attempts = 1
        while status.silent and not self._force and attempts < _STATUS_ATTEMPTS:
            status = self._client().status(disconnected=True)
            attempts = attempts + 1
        # A reader can have several connections.
        readers = {(one.id, one.user, one.connected, one.old_password): one for one in status.replicas}
        return KnownReaders(list(readers.values()), status.silent)

    def disconnect(self, reader: Replica) -> None:
        if self._observer.dry_run:
            return
        try:
            self._client().disconnect_replica(reader.id)
        except RefusedError as error:
            if error.status != HTTPStatus.NOT_FOUND:  # it has left meanwhile
                raise

    def check_token(self, file: Path) -> None:
        """Raise AdminError unless each node accepts the token in the file."""
        for client in self._deployment.clients().values():
            client.at(client.url, self.files.shown(file)).status(local=True)

    def _client(self) -> AdminClient:
        """Return a client of a node that is in contact with the cluster, with the token that is current now."""
        for _ in polling(_ELECTION_WAIT, _POLL_INTERVAL, self._observer.check_interrupt):
            for client in self._deployment.clients().values():
                with contextlib.suppress(AdminError):
                    if client.status(local=True).leader and not client.stale:
                        return client
        raise OperationError(
            "no node is in contact with a leader", Reason.CLUSTER, advice="Run the same command again when one is"
        )
