"""Leaves a server in a safe state when failover stops managing it. Functions raise ServerError."""

from collections.abc import Collection, Iterator, Sequence
from pathlib import Path

from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dialect import quote
from kingbus_node.dbserver.facts.access import read_access
from kingbus_node.dbserver.facts.channels import read_channels
from kingbus_node.dbserver.facts.credentials import read_own_credentials
from kingbus_node.dbserver.facts.identity import read_identity
from kingbus_node.dbserver.facts.variables import read_persisted
from kingbus_node.dbserver.managed.cluster_sessions import ClusterIdentity
from kingbus_node.dbserver.managed.connect import managed_server
from kingbus_node.jobs.changes.prepare import failover_off
from kingbus_node.jobs.cluster_files.files import Document
from kingbus_node.jobs.copies.cluster import ClusterView
from kingbus_node.util.addresses import MYSQL_PORT, Address
from kingbus_node.util.files import exists


def remove_server(section: Document, server: Address, source: Address) -> None:
    """Take a server out of a configuration's section ``source``, whose endpoints must not become empty."""

    def without(names: object, *addresses: Address) -> list[str]:
        """Return the other servers of a setting, which is a list, or a text with commas or spaces."""
        listed = names if isinstance(names, list) else str(names or "").replace(",", " ").split()
        return [name for name in listed if Address.parse(str(name), MYSQL_PORT) not in addresses]

    section["endpoints"] = without(section["endpoints"], server) or [str(source)]
    # The source may just have become the endpoint, and an endpoint need not be listed as a candidate too.
    if (failover := section.get("failover")) and failover.get("candidates"):
        endpoints = (Address.parse(str(name), MYSQL_PORT) for name in section["endpoints"])
        failover["candidates"] = without(failover["candidates"], server, *endpoints)
    if failover and failover.get("read_replicas"):
        failover["read_replicas"] = without(failover["read_replicas"], server)
        if not failover["read_replicas"]:
            del failover["read_replicas"]


def is_replica(session: DbaSession, cluster: ClusterView) -> bool:
    """Return whether the server's replication, running or not, is known to read from the cluster."""
    return any(channel.source.name == cluster.name_for(session.dialect) for channel in read_channels(session))


def close(session: DbaSession, cluster: ClusterView, accounts: Collection[str]) -> None:
    """Keep writes away from a server that the leader is about to stop watching.

    A replica becomes read-only, and a former source that is no replica is fenced. Any other server stays as it is.
    `accounts` are those of the nodes.
    """
    observer = session.observer
    name = session.address
    metadata = cluster.state.metadata
    identity = ClusterIdentity(session.id, frozenset(accounts), metadata.cluster_uuid, cluster.reader_id)
    server = managed_server(session, identity)
    access = read_access(session)
    if is_replica(session, cluster):
        if not access.is_read_only:
            observer.step(f"Make {name} read-only")
            server.set_read_only()
    elif cluster.was_source(read_identity(session)):
        observer.step(f"Fence {name}, which was the source and is no replica")
        if session.dialect.has_set_persist:  # otherwise only my.cnf can make the fence outlast a restart
            server.persist_fencing()
        server.fence()
        server.stop_writes()
    elif not access.is_read_only:  # it may have been listed by mistake, and be in use
        observer.note(f"Warning: {name} is writable. It was never the source, so it is left as it is.")


def release_replica(session: DbaSession) -> None:
    """Let a replica admit its readers after a restart, when no leader will unfence it. It stays read-only."""
    observer = session.observer
    name = session.address
    # MariaDB is fenced by an init_connect in my.cnf, which only the DBA can edit.
    if not session.dialect.has_offline_mode:
        observer.note(
            f"To admit readers after a restart, {name} needs init_connect in my.cnf without the SIGNAL. Keep "
            "read_only. Remove rpl_semi_sync_master_enabled if it is there, because it would stop replication."
        )
    elif read_persisted(session).get("offline_mode") == "ON":  # failover has made MySQL start fenced
        observer.step(f"Let {name} start read-only instead of fenced")
        session.run("SET PERSIST_ONLY super_read_only = ON", "RESET PERSIST offline_mode")
    if read_access(session).is_fenced:
        observer.note(f"{name} is fenced now. To admit readers, {session.dialect.how_to_unfence}.")


def describe_leftovers(
    server: Address, session: DbaSession | None, users: Sequence[str], directory: Path
) -> Iterator[str]:
    """Yield what a retired server keeps, and how to remove it. The accounts of the nodes' `users` are not dropped: they
    may be older than the cluster, and a logged change of one would then stop a replica.
    """
    # Without a session, the server could not be reached, so the hosts of its accounts are not known.
    if session is None:
        names = [quote(user) for user in users]
    else:
        names = [account.name for user in users for account in read_own_credentials(session, user)]
    if names:
        statements = [f"DROP USER IF EXISTS {', '.join(names)}"]
        if session is not None and session.variables().get("super_read_only") == "ON":
            statements = ["SET GLOBAL super_read_only = OFF", *statements, "SET GLOBAL super_read_only = ON"]
        yield (
            f"{server} keeps the nodes' accounts, whose passwords also work on the source. To remove them, run there: "
            f"SET sql_log_bin = 0; {'; '.join(statements)};"
        )
    # ``source prepare`` saves this script before failover changes the settings, and ``failover off`` deletes it.
    if exists(script := directory / failover_off.file_name(server)):
        yield f"{server} keeps its settings for failover. {script} restores the earlier ones, and lifts any fence."
        # MariaDB has failover's settings in my.cnf, which the script cannot edit.
        if session is not None and not session.dialect.has_set_persist:
            yield (
                "A restart would undo that, so also remove the lines for failover from its my.cnf. Keep those for the "
                "binlog, server_id and read_only."
            )
