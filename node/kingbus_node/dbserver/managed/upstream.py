"""A managed server's replication, as failover judges it."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final

from kingbus_node.dbserver.dialect import Options
from kingbus_node.dbserver.facts.channels import CONNECTION_ERRORS, LOGIN_ERRORS, ChannelStatus
from kingbus_node.util.addresses import Address

STOPPED: Final = "has stopped replicating: check SHOW REPLICA STATUS there, and run START REPLICA"

_ER_NO_SUCH_TABLE: Final = 1146
_SHORT_RETRIES: Final = 30
"""Seconds. A receiver that retries for less than this may give up before Kingbus has repointed it."""

_MISMATCH_ERRORS: Final = (1007, 1008, 1032, 1049, 1050, 1051, 1054, 1060, 1061, 1062, 1091, 1146, 1451, 1452)
"""The applier's errors for a missing or duplicate database, table, column, index or row. Every error leaves a doubt.
These also prove that the server differed, so their doubt stays even if the transaction is applied later.
"""


class Receiver(Enum):
    """The state of a replica's connection to its source."""

    CONNECTED = auto()
    SEARCHING = auto()  # it is connecting, or has run out of retries; another node may help
    REFUSED = auto()  # its login fails
    STOPPED = auto()  # a replication thread was stopped, by hand or by an error


@dataclass(frozen=True, slots=True)
class Upstream:
    """A replica's replication source, and the state of its replication."""

    host: str
    port: int
    user: str
    uuid: str = ""  # the source's server_uuid (MySQL), once the replica has connected
    server_id: int = 0  # the source's server_id (MariaDB), once the replica has connected
    tls: bool = False
    running: bool = True  # neither replication thread is stopped
    problem: str = ""  # why replication is stopped, delayed or filtered; empty if it is healthy
    lasting_problem: str = ""  # the part of `problem` that a restart at another node would not solve
    error: str = ""  # the last error of the applier, or else of the receiver
    receiver: Receiver = Receiver.CONNECTED
    channels: int = 1  # the number of its replication channels; the other fields describe the first
    options: Options = field(default_factory=dict)  # how it retries, and its TLS files and the like
    name: str = ""  # of the channel
    has_filters: bool = False  # on any channel
    applier_error: int = 0  # the code of the error at which an applier has stopped
    is_damaged: bool = False  # its only channel cannot start, and has to be set up again

    @property
    def address(self) -> Address:
        return Address(self.host, self.port)

    @property
    def may_lack_temporary_table(self) -> bool:
        return self.applier_error == _ER_NO_SUCH_TABLE

    @property
    def has_data_error(self) -> bool:
        """Whether an applier has stopped at a change that does not match the server's data."""
        return self.applier_error in _MISMATCH_ERRORS


def retries_briefly(options: Options) -> bool:
    """Return whether a MySQL receiver soon gives up on its source, which makes sense only with a list of others."""
    return 0 < float(options.get("RETRY_COUNT", 0)) * float(options.get("CONNECT_RETRY", 1)) < _SHORT_RETRIES


def upstream_of(channels: Sequence[ChannelStatus], options: Options, *, has_list: bool) -> Upstream:
    """Describe the first channel. `has_list`: the server is known to have a list of sources to fail over to."""
    first = channels[0]
    problems = tuple(_problems(channels))
    cycles = has_list and bool(options.get("CONNECTION_AUTO_FAILOVER"))
    return Upstream(
        host=first.address.host,
        port=first.address.port,
        user=first.user,
        uuid=first.source.uuid,
        server_id=first.source.server_id,
        tls=first.tls,
        running=first.receiving and first.applying,
        problem="; ".join(text for text, _ in problems),
        lasting_problem="; ".join(text for text, lasts in problems if lasts),
        error=first.applier_error.text or first.receiver_error.text,
        receiver=_receiver(first, gives_up=retries_briefly(options) and not cycles),
        channels=len(channels),
        options=options,
        name=first.name,
        has_filters=any(channel.filters for channel in channels),
        applier_error=max(_final_error(channel) for channel in channels),
        is_damaged=first.is_damaged and len(channels) == 1,
    )


def _final_error(channel: ChannelStatus) -> int:
    """Return the error that ends a channel's applier, or 0. MySQL's runs on for a second after a worker's error."""
    is_mysql = bool(channel.source.uuid)
    return channel.applier_error.code if is_mysql or not channel.applying else 0


def _receiver(channel: ChannelStatus, *, gives_up: bool) -> Receiver:
    error = channel.receiver_error.code
    if not channel.applying:
        return Receiver.STOPPED
    if not channel.receiving:
        # No column tells a receiver that ran out of retries from one that was stopped while it was retrying.
        return Receiver.SEARCHING if gives_up and error in CONNECTION_ERRORS else Receiver.STOPPED
    if channel.connected:
        return Receiver.CONNECTED
    return Receiver.REFUSED if error in LOGIN_ERRORS else Receiver.SEARCHING


def _problems(channels: Sequence[ChannelStatus]) -> Iterable[tuple[str, bool]]:
    """Yield each problem, and whether it would outlast a restart of replication at another node."""
    if len(channels) > 1:
        yield (f"replicates from {len(channels)} sources instead of only this cluster"), True
    for channel in channels:
        if channel.receiver_error.text:
            yield channel.receiver_error.text, False
        if channel.applier_error.text:
            yield channel.applier_error.text, True
        elif not (channel.receiving and channel.applying):
            yield STOPPED, False
        if channel.delay:
            yield f"is a delayed replica (SQL_Delay is {channel.delay} s)", True
        if channel.filters:
            yield f"has replication filters ({', '.join(channel.filter_options)})", True
