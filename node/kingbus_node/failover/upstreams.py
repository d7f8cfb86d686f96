"""Remembers how each server replicated from the cluster, because a promotion deletes its replication settings."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace
from typing import Final

from kingbus_node.failover.server.status import Options, Upstream
from kingbus_node.failover.state import KEY_UPSTREAM
from kingbus_node.store.entry import Json
from kingbus_node.util.addresses import Address

KEY_UPSTREAMS: Final = "upstreams"
"""For each server that has been a replica: ``[host, port, user, tls, options]``. It holds no password."""

_DEFAULTS: Final[Options] = {"CONNECT_RETRY": 1, "RETRY_COUNT": 0, "SSL_VERIFY_SERVER_CERT": 0}
"""Retry every second, without a limit. Certificates cannot be verified without a file on that server."""
_PORTABLE: Final = ("HEARTBEAT_PERIOD", "COMPRESSION_ALGORITHMS", "ZSTD_COMPRESSION_LEVEL")
"""The options that one server can take from another: they name none of its files or network interfaces."""
_LIST: Final = ("CONNECTION_AUTO_FAILOVER", "CONNECT_RETRY", "RETRY_COUNT")
"""The options that make a MySQL replica move along its list of sources."""


def upstream_changes(
    metadata: Mapping[str, Json], found: Mapping[Address, Upstream], servers: Collection[Address]
) -> dict[str, Json]:
    """Return the metadata that records the `found` settings, and forgets those of servers other than `servers`."""
    stored = _stored(metadata) | {str(server): [*_account(up), dict(up.options)] for server, up in found.items()}
    changes: dict[str, Json] = {
        KEY_UPSTREAMS: {str(at): stored[str(at)] for at in servers if str(at) in stored} or None
    }
    accounts: list[Json] = [_account(upstream) for upstream in found.values()]
    if accounts and metadata.get(KEY_UPSTREAM) not in accounts:
        changes[KEY_UPSTREAM] = accounts[0]
    return changes


def own_upstream(metadata: Mapping[str, Json], server: Address) -> Upstream | None:
    """Return the settings with which this server last replicated from the cluster, if any."""
    return _parse(_stored(metadata).get(str(server)))


def shared_upstream(metadata: Mapping[str, Json]) -> Upstream | None:
    """Return the settings with which some server last replicated from the cluster, if any."""
    account = metadata.get(KEY_UPSTREAM)
    if not isinstance(account, list):
        return None
    same = (entry for entry in _stored(metadata).values() if isinstance(entry, list) and entry[:4] == account)
    return _parse(next(same, [*account, {}]))  # older releases stored no options


def borrowed(upstream: Upstream) -> Upstream:
    """Return another server's settings, for a server that has never been a replica."""
    names = (*_PORTABLE, *_LIST) if upstream.options.get("CONNECTION_AUTO_FAILOVER") else _PORTABLE
    options = {name: value for name, value in upstream.options.items() if name in names}
    return replace(upstream, options={**_DEFAULTS, **options})


def usable(upstream: Upstream, *, has_list: bool | None) -> Upstream:
    """Return the settings without the list of sources if the server has none: its receiver would stop at once."""
    if has_list is False and upstream.options.get("CONNECTION_AUTO_FAILOVER"):
        return replace(upstream, options={**upstream.options, "CONNECTION_AUTO_FAILOVER": 0, "RETRY_COUNT": 0})
    return upstream


def _account(upstream: Upstream) -> list[Json]:
    return [upstream.host, upstream.port, upstream.user, upstream.tls]


def _stored(metadata: Mapping[str, Json]) -> dict[str, Json]:
    stored = metadata.get(KEY_UPSTREAMS)
    return stored if isinstance(stored, dict) else {}


def _parse(entry: Json) -> Upstream | None:
    match entry:
        case [str(host), int(port), str(user), bool(tls), dict(stored)]:
            options = {name: value for name, value in stored.items() if isinstance(value, str | int | float)}
            return Upstream(host, port, user, tls=tls, options=options)
        case _:
            return None
