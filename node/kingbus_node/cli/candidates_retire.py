"""Runs ``kingbus candidates retire``. Needs the ``node`` extra.

The server is closed to writes while the files still list it, so a kill never leaves one that is open and unwatched.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from pathlib import Path
from urllib.parse import quote

from kingbus_node.api.client import AdminClient
from kingbus_node.cli.output import field, items
from kingbus_node.cli.prepare import print_lines
from kingbus_node.cli.running_cluster import ApiLookup
from kingbus_node.dbserver.client.connection import read_user
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession, first_login
from kingbus_node.dbserver.facts.identity import read_identity
from kingbus_node.dbserver.managed.base import admin_settings
from kingbus_node.jobs.changes.prepare import retirement
from kingbus_node.jobs.changes.prepare.running_cluster import RunningCluster
from kingbus_node.jobs.cluster_files.files import ClusterFiles
from kingbus_node.jobs.copies.roles import resolve
from kingbus_node.util.addresses import Address


def retire(
    client: AdminClient,
    server: Address,
    defaults_file: Path | None,
    files: ClusterFiles,
    apply: Callable[[], object],
    observer: Observer,
) -> bool:
    """Retire the server, print the result, and return whether no work is left to the user. Raises what `provisioning`
    reports, and ClickException.
    """
    settings, login, lookup = files.config.source, Login.read(defaults_file), ApiLookup(client)
    if settings.failover.mode == "off":
        raise OperationError("the cluster has no failover, and so no candidates. For a replica, see `replicas forget`")
    polled = _check_role(client, server)
    is_listed = server in settings.servers or polled is not None
    users = list(dict.fromkeys((read_user(settings), read_user(admin_settings(settings)))))
    with contextlib.ExitStack() as stack:
        session = _log_in(server, login, observer, must_answer=field(polled, "door") is not None)
        cluster, is_alias = lookup.read(), False
        if session is not None:
            stack.callback(session.close)
            if read_identity(session).name == cluster.view.source_identity.name:
                if not is_listed:
                    raise _is_source(server)
                session, is_alias = None, True  # only another name of the source, which must not be touched
            elif is_listed:
                session.lock_for_changes()  # from now on, it is not promoted
                _check_role(client, server)
                retirement.close(session, cluster.view, users)
        elif is_listed:
            _warn_if_open(server, cluster, observer)
        if server in settings.servers:
            observer.step(f"Remove {server} from the cluster's settings")
            files.change_source(lambda section: retirement.remove_server(section, server, cluster.view.source))
        if apply() and _check_role(client, server) is not None:  # it has named the nodes that the user must restart
            print_lines(["Then run this command again."], dry_run=observer.dry_run)
            return False
        if (cluster := lookup.read()).view.source == server:
            raise OperationError(f"{server} has become the source meanwhile. Promote another server, and it is retired")
        is_replica = session is not None and retirement.is_replica(session, cluster.view)
        if session is not None and is_replica:
            retirement.release_replica(session)
        else:
            _release_binlogs(client, server, session, cluster, observer)
        if session is not None or (is_listed and not is_alias):
            for note in retirement.describe_leftovers(server, session, users, files.directory):
                observer.note(note)
    others = [str(one) for one in files.config.source.servers if one != cluster.view.source]
    if not others:
        observer.note(
            f"Warning: no candidate is left, so {cluster.view.source} is not protected, and its commits still wait for "
            "the cluster. Run `kingbus candidates add`, or see docs/tasks/turn-failover-off.md."
        )
    done = f"Retired {server}" if is_listed else f"{server} is no candidate"
    lines = [f"{done}.{' It remains a replica.' if is_replica else ''} Candidates: {', '.join(others) or 'none'}."]
    print_lines([] if observer.dry_run else lines, dry_run=False)
    return True


def _check_role(client: AdminClient, server: Address) -> object:
    """Refuse a server that is, or is needed as, the source. Return the leader's view of it, or None."""
    primary = client.get("/v1/source/primary")
    source = field(primary, "server")
    if source == str(server):
        raise _is_source(server)
    if promotion := field(primary, "promotion"):
        raise OperationError(f"a promotion is running ({promotion}). Wait for it", Reason.BUSY)
    candidates = items(field(primary, "candidates"))
    able = [field(one, "server") for one in candidates if field(one, "able")]
    if field(primary, "open") is None and able == [str(server)]:
        raise OperationError(
            f"the source {source} is unreachable, and only {server} can replace it. See `kingbus status`", Reason.IN_USE
        )
    return next((one for one in candidates if field(one, "server") == str(server)), None)


def _is_source(server: Address) -> OperationError:
    return OperationError(f"{server} is the source. Run `kingbus source promote` first", Reason.IN_USE)


def _log_in(server: Address, login: Login, observer: Observer, *, must_answer: bool) -> DbaSession | None:
    """Return a session, or None for a server that the leader cannot poll either."""
    try:
        with first_login():
            return DbaSession(login, server, observer, job=Job.PREPARE)
    except OperationError as error:
        if must_answer or error.reason is not Reason.LOGIN:
            raise
        observer.note(f"{server} is left as it is: {error.__cause__}.")
        return None


def _warn_if_open(server: Address, cluster: RunningCluster, observer: Observer) -> None:
    metadata = cluster.view.state.metadata
    if str(server) not in (known.address for known in metadata.known_sources.values()):
        return
    if str(server) in metadata.starts_fenced:
        observer.note(f"{server} was the source. If it returns, it starts fenced, and nothing will open it.")
    else:
        observer.note(
            f"Warning: {server} was the source, and is not known to start fenced. If it returns, it may take writes "
            "that reach no other server. Make sure that it stays off."
        )


def _release_binlogs(
    client: AdminClient, server: Address, session: DbaSession | None, cluster: RunningCluster, observer: Observer
) -> None:
    """Forget the replica that the server once was. Without a session, it is known as a source or by its address."""
    known = cluster.view.state.metadata.known_sources.values()
    keys = [one.identity for one in known if one.address == str(server)]
    keys += [] if session is None else [read_identity(session).key]
    ids = {key.removeprefix("uuid:").replace("server_id:", "server-") for key in keys}
    addresses = resolve(server)
    for reader in cluster.readers:
        if reader.id not in ids and (reader.host, reader.port) not in addresses:
            continue
        if reader.is_connected:
            observer.note(f"The nodes still count it as connected. Later, run `kingbus replicas forget {reader.id}`.")
            continue
        observer.step(f"Keep no more binlogs for the replica {reader.id}")
        if not observer.dry_run:
            client.send("DELETE", f"/v1/replicas/{quote(reader.id, safe='')}?away=true")
