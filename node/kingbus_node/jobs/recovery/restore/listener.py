"""The port on which ``restore --into`` serves its log, and the server's connection back to it."""

import errno
import math
from dataclasses import replace
from pathlib import Path
from typing import Final

from kingbus_node.archive.positions import file_position
from kingbus_node.binlog.position import FilePosition
from kingbus_node.config.schema import ServeSettings
from kingbus_node.dbserver.dba.channel import NAME, ReplicaChannel
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.facts.channels import ChannelStatus
from kingbus_node.jobs.recovery.restore.plan import RestorePlan
from kingbus_node.jobs.recovery.restore.served_log import Restore, one_time_account, serve_options
from kingbus_node.util.addresses import Address
from kingbus_node.util.waiting import polling

_ANY: Final = ("0.0.0.0", "::")
_CONNECT_TIMEOUT: Final = 20.0
_RETRY_TIME: Final = 2.0  # after a failed attempt to connect
_POLL_INTERVAL: Final = 0.02


class Listener:
    """Serves the log to one server, until the `Restore` ends. Methods raise OperationError and ServerError."""

    def __init__(
        self,
        restore: Restore,
        session: DbaSession,
        plan: RestorePlan,
        serve: ServeSettings,
        listen: Address | None,
        directory: Path,
    ) -> None:
        """Start serving the log. Raises OSError.

        `listen` is ``--listen``. By default, a free port is used on the address from which this machine reaches the
        server. The server is told that address too if `listen` is a wildcard.
        """
        account = one_time_account(directory, NAME)
        local = session.connection.local_host
        listen = listen or Address(local, 0)
        tables = None if plan.tables is None else plan.tables.filter
        options = serve_options(serve, listen, directory, account)
        options = replace(options, system_zone=plan.replay.system_zone, tables=tables)
        try:
            supervisor = restore.serve(options)
        except OSError as error:
            if error.errno != errno.EADDRNOTAVAIL:
                raise
            # The address is not this machine's own, so it is taken to be forwarded here, as by NAT.
            supervisor = restore.serve(replace(options, host=local))
        self._address = Address(local if listen.host in _ANY else listen.host, supervisor.address[1])
        self._session = session
        self._channel = ReplicaChannel(session)
        self._password = account.password
        self._end = file_position(restore.state)

    def point_channel(self, at: FilePosition | None) -> None:
        """Point the server's temporary channel here: `at` a position, or else after its GTIDs."""
        options = {"SSL": int(self._session.has_tls), "SSL_VERIFY_SERVER_CERT": 0, "CONNECT_RETRY": 1}
        self._channel.point_at(self._address, NAME, self._password, options, at=at)

    def try_connection(self) -> None:
        """Make the server log in here once, so that a firewall shows before a load of hours, and not after it."""
        self.point_channel(self._end)  # so it gets no transaction, even if it restarts with this channel
        self._channel.start_receiver()
        for waited in polling(math.inf, _POLL_INTERVAL, self._session.tick):
            status = self._channel.status()
            if status is None:
                raise OperationError(
                    f"another client has deleted the replication channel on {self._session.address}", Reason.REPLICATION
                )
            if status.source.server_id:  # it has logged in
                break
            self.check_connecting(status, waited)
        self._channel.remove()

    def check_connecting(self, status: ChannelStatus, waited: float) -> None:
        """Give up on a server that has tried to connect for long enough. `waited` is in seconds.

        After a failed attempt, the channel has an error code. Without one, the server still waits for an answer.
        """
        code, error = status.receiver_error
        if waited > (_RETRY_TIME if code else _CONNECT_TIMEOUT):
            cause = f"{error} (error {code})" if code else "no answer"
            raise OperationError(
                f"{self._session.address} cannot connect to this command at {self._address}: {cause}",
                Reason.REPLICATION,
                advice="Name an address and port of this machine that it can reach with --listen, and open that port "
                "in firewalls and NetworkPolicies. SELinux lets the server connect only to ports of the type "
                "mysqld_port_t, unless mysql_connect_any is on",
            )
