"""Names the accounts that weaken a failover, and that only the DBA can judge."""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from typing import Final

from kingbus_node.dbserver.facts.fence_privileges import Grantee, Holder, read_holders
from kingbus_node.dbserver.managed.status import MARIADB_START_WITH_SEMI_SYNC
from kingbus_node.jobs.changes.prepare.server_plan import ServerPlan, option_file_lines
from kingbus_node.jobs.changes.prepare.sessions import naming
from kingbus_node.util.listing import list_some

_SYSTEM_USERS: Final = ("root", "mysql", "debian-sys-maint", "healthcheck")  # of the servers' packages and images
_LOCAL_HOSTS: Final = ("localhost", "127.0.0.1", "::1")
_SHOWN: Final = 10  # statements for each server


def account_warnings(servers: Sequence[ServerPlan], own_users: Collection[str]) -> Iterator[str]:
    """Yield the lines of a warning for each server with accounts that pass the fence or read_only. The first server is
    the source, whose accounts are not named again for a candidate. Raises OperationError.
    """
    source, *candidates = servers
    trusted = {*own_users, *(server.session.login.user for server in servers)}
    holders = {server: _read_untrusted(server, trusted) for server in servers}
    # A logged REVOKE stops a replica that lacks the account. So it is advised only for the grantees that every
    # replicating candidate has too.
    replicated = {holder.grantee for holder in holders[source]}
    for server in candidates:
        if server.channels:
            replicated &= {holder.grantee for holder in holders[server]}
    # The source's logged REVOKE takes these privileges away on the candidates too.
    covered = {(one.grantee, one.privileges) for one in holders[source] if one.grantee in replicated}
    if holders[source]:
        yield from _warning(source, holders[source], replicated)
    for server in candidates:
        if own := [one for one in holders[server] if (one.grantee, one.privileges) not in covered]:
            yield from _warning(server, own, ())
    # MariaDB has no super_read_only, so these accounts can write to a former source.
    if source.dialect.is_mariadb and any(holders.values()):
        yield (
            "If an application must keep those privileges, add these lines to my.cnf on each server once the nodes "
            "run. Otherwise its commits can succeed on a former source that has restarted, and are then lost:"
        )
        yield from (f"    {line}" for line in option_file_lines(MARIADB_START_WITH_SEMI_SYNC))


def _read_untrusted(server: ServerPlan, trusted: Collection[str]) -> list[Holder]:
    """Return the holders of privileges that pass the fence, without the `trusted` users and local system accounts."""

    def is_untrusted(account: Grantee) -> bool:
        is_system = account.user in _SYSTEM_USERS and account.host in _LOCAL_HOSTS
        return not is_system and account.user not in trusted

    with naming(server.address):
        holders = read_holders(server.session)
    narrowed = (replace(one, accounts=tuple(filter(is_untrusted, one.accounts))) for one in holders)
    # A holder is an account or a role, and its `accounts` are those that can use its privileges.
    return [one for one in narrowed if one.accounts]


def _warning(server: ServerPlan, holders: Sequence[Holder], logged: Collection[Grantee]) -> list[str]:
    """Return the lines of one server's warning. Only the REVOKE for a `logged` grantee goes into the binlog."""
    if server.dialect.is_mariadb:
        danger = "pass the fence or read_only, and so write to a server that is not the source"
    else:  # super_read_only stops every account
        danger = "pass the fence, and so read old data on a former source"
    accounts = sorted({str(account) for holder in holders for account in holder.accounts})
    heading = (
        f"Warning: on {server.address}, {list_some(accounts, _SHOWN)} can {danger}. For each account or role that an "
        "application uses, run there:"
    )
    lines = [heading]
    for holder in holders[:_SHOWN]:
        sql = f"REVOKE {', '.join(holder.privileges)} ON *.* FROM {holder.grantee};"
        if holder.grantee not in logged:
            sql = f"SET sql_log_bin = 0; {sql} SET sql_log_bin = 1;"
            if server.variables.get("super_read_only") == "ON":
                sql = f"SET GLOBAL super_read_only = OFF; {sql} SET GLOBAL super_read_only = ON;"
        lines.append(f"    {sql}")
    if len(holders) > _SHOWN:
        lines.append(f"Then run this command again to see the other {len(holders) - _SHOWN}.")
    return lines
