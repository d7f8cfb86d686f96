"""Changes the password with which a replica logs in to the nodes."""

from collections.abc import Collection
from functools import partial
from typing import Final

from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.position import read_position
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.errors import QueryError, Refused
from kingbus_node.dbserver.facts.channels import ChannelStatus, read_channels
from kingbus_node.jobs.changes.prepare.sessions import naming
from kingbus_node.jobs.copies.cluster import ClusterView

_BOTH_THREADS: Final = ""  # a statement that names no thread stops or starts both
_RECONNECT_TIMEOUT: Final = 60.0
_STOP_TIMEOUT: Final = 3600.0  # MariaDB's applier first finishes or rolls back its transaction


class ClusterChannels:
    """A server's channels that read from the cluster as one of `users`. Methods raise OperationError.

    `is_complete`: each other channel with such a user is known to read from elsewhere.
    """

    def __init__(self, session: DbaSession, cluster: ClusterView, users: Collection[str]) -> None:
        """Raises ServerError."""
        self._session = session
        self._cluster = cluster
        channels = [channel for channel in read_channels(session) if channel.user in users]
        name = cluster.name_for(session.dialect)
        # A channel that has not connected yet does not know its source's identity, and is recognized by its address.
        self.found = [one for one in channels if one.source.name == name or one.address in cluster.nodes]
        # A channel that has never connected knows no server_id of its source, so that may be the cluster.
        self.is_complete = all(one in self.found or one.source.server_id for one in channels)

    def check(self, password: bytes) -> None:
        """Refuse a password that is too long for a channel, or a change that would lose transactions."""
        session = self._session
        for channel in self.found:
            if len(password) > (limit := session.dialect.max_channel_password):
                raise OperationError(
                    f"{session.address} cannot replicate with a password of over {limit} bytes",
                    Reason.ACCOUNT,
                    advice="Choose a shorter one",
                )
            with naming(session.address):
                session.take_on(Job.CHANGE_CHANNEL)
                if self._would_lose_transactions(channel):
                    raise OperationError(
                        f"a new password would make {session.address} delete its relay logs, and the cluster has "
                        "purged transactions that are in them",
                        Reason.POSITION,
                        advice="Let it apply those first",
                    )

    def change(self, password: bytes) -> None:
        """Set the password, and nothing else. Each thread that was running then runs again, and no other."""
        session = self._session
        self.check(password)  # again, because the server has gone on since the command began
        for channel in self.found:
            session.observer.step(f"Give the replica {session.address} the new password of {channel.user}")
            with naming(session.address):
                self._change(channel, password)
                is_connected = partial(self._is_connected, channel.name)
                if channel.connected and not session.wait_for_changes(is_connected, _RECONNECT_TIMEOUT):
                    raise OperationError(
                        f"{session.address} has not connected to the cluster again. Both passwords are valid",
                        Reason.REPLICATION,
                        advice="See its replication status, and run the same command again",
                    )

    def _would_lose_transactions(self, channel: ChannelStatus) -> bool:
        """Return whether a change would delete relay logs with transactions that the cluster cannot send again."""
        # MySQL since 5.7 can change the login while the applier runs, and then keeps the relay logs. If all that was
        # received is applied, deleting them loses nothing.
        keeps_relay_logs = channel.applying and self._session.dialect.changes_receiver_alone
        if keeps_relay_logs or channel.received == channel.applied:
            return False
        return not self._cluster.can_continue(
            read_position(self._session), None if channel.by_gtid else channel.applied
        )

    def _change(self, channel: ChannelStatus, password: bytes) -> None:
        """Stop the threads that must not run during the change, set the password, and start them again."""
        session = self._session
        dialect = self._session.dialect
        # The default channel's name is ''. Before MySQL 8.0, its statements name no channel at all, which None means.
        name = channel.name if dialect.has_channel_filters or channel.name else None
        must_stop = {
            "IO_THREAD": channel.receiving,
            "SQL_THREAD": channel.applying and not dialect.changes_receiver_alone,
        }
        threads = [thread for thread, is_stopped in must_stop.items() if is_stopped]
        if all(must_stop.values()):
            threads = [_BOTH_THREADS]
        stop = [dialect.stop_replica(name, thread) for thread in threads]
        start = [dialect.start_replica(name, thread) for thread in threads]
        change = dialect.change_source({"PASSWORD": session.secret(password.decode())}, name)
        try:  # as one batch, which the server finishes even if this process is killed
            session.run(*stop, change, *start, timeout=_STOP_TIMEOUT)
        except QueryError, Refused:
            # The server has refused a statement of the batch, perhaps after it had stopped the threads.
            session.run(*start)
            raise

    def _is_connected(self, name: str) -> bool:
        return any(channel.name == name and channel.connected for channel in read_channels(self._session))
