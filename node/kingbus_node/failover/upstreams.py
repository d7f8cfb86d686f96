"""Remembers how each server replicated from the cluster, because a promotion deletes its replication settings."""

from collections.abc import Collection, Mapping
from dataclasses import replace
from typing import Final

from kingbus_node.dbserver.dialect import Options
from kingbus_node.dbserver.facts.channels import ENDLESS_RETRIES
from kingbus_node.dbserver.managed.upstream import Upstream
from kingbus_node.store.metadata import Changes, Metadata, StoredAccount, StoredChannel
from kingbus_node.util.addresses import Address

_DEFAULTS: Final[Options] = {"CONNECT_RETRY": 1, "RETRY_COUNT": ENDLESS_RETRIES, "SSL_VERIFY_SERVER_CERT": 0}
"""Retry every second, without a limit. Certificates cannot be verified without a file on that server."""
_PORTABLE: Final = ("HEARTBEAT_PERIOD", "COMPRESSION_ALGORITHMS", "ZSTD_COMPRESSION_LEVEL")
"""The options that one server can take from another: they name none of its files or network interfaces."""
_LIST: Final = ("CONNECTION_AUTO_FAILOVER", "CONNECT_RETRY", "RETRY_COUNT")
"""The options that make a MySQL replica move along its list of sources."""


def upstream_changes(
    metadata: Metadata, found: Mapping[Address, Upstream], servers: Collection[Address], filtered_users: Collection[str]
) -> Changes:
    """Return the metadata that records the `found` settings, and forgets those of servers other than `servers`.
    Settings with one of the `filtered_users` are left out.
    """
    found = {endpoint: upstream for endpoint, upstream in found.items() if upstream.user not in filtered_users}
    channels = {**metadata.channels, **{str(at): StoredChannel(*_account(up), up.options) for at, up in found.items()}}
    changes = Metadata.channels.to({name: channels[name] for name in map(str, servers) if name in channels})
    accounts = [_account(upstream) for upstream in found.values()]
    if accounts and metadata.last_account not in accounts:
        changes |= Metadata.last_account.to(accounts[0])
    return changes


def own_upstream(metadata: Metadata, server: Address) -> Upstream | None:
    """Return the settings with which this server last replicated from the cluster, if any."""
    channel = metadata.channels.get(str(server))
    return None if channel is None else Upstream(**channel._asdict())


def shared_upstream(metadata: Metadata) -> Upstream | None:
    """Return the settings with which some server last replicated from the cluster, if any."""
    if (account := metadata.last_account) is None:
        return None
    same = (channel for channel in metadata.channels.values() if channel[:4] == account)
    return Upstream(**next(same, StoredChannel(*account, {}))._asdict())  # older releases stored no options


def borrowed(upstream: Upstream) -> Upstream:
    """Return another server's settings, for a server that has never been a replica."""
    names = (*_PORTABLE, *_LIST) if upstream.options.get("CONNECTION_AUTO_FAILOVER") else _PORTABLE
    options = {name: value for name, value in upstream.options.items() if name in names}
    return replace(upstream, options={**_DEFAULTS, **options})


def usable(upstream: Upstream, *, has_list: bool | None) -> Upstream:
    """Return settings with which the receiver keeps running: no list of sources that it lacks, no RETRY_COUNT of 0."""
    options = dict(upstream.options)
    if has_list is False and options.get("CONNECTION_AUTO_FAILOVER"):
        options |= {"CONNECTION_AUTO_FAILOVER": 0, "RETRY_COUNT": ENDLESS_RETRIES}
    elif options.get("RETRY_COUNT") == 0:
        options["RETRY_COUNT"] = ENDLESS_RETRIES
    return replace(upstream, options=options)


def _account(upstream: Upstream) -> StoredAccount:
    return StoredAccount(upstream.host, upstream.port, upstream.user, upstream.tls)
