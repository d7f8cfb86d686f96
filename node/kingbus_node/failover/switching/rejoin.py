"""Makes a server a replica of the cluster: the old source after a switchover, or any server by `source rejoin`."""

import logging
from collections.abc import Callable
from typing import Final

from kingbus_node.api.failover import RejoinCheck
from kingbus_node.api.replicas import StaleLogin
from kingbus_node.binlog.constants import Flavor
from kingbus_node.cluster.leader_term import LeaderTerm
from kingbus_node.dbserver.client.connection import read_user
from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.errors import QueryError, Refused
from kingbus_node.dbserver.facts.drain import undrain_advice
from kingbus_node.dbserver.managed.base import ER_LOCK_WAIT_TIMEOUT, ManagedServer, admin_settings
from kingbus_node.dbserver.managed.privileged_clients import FencePassed
from kingbus_node.dbserver.managed.status import PolledServer
from kingbus_node.dbserver.managed.upstream import Receiver, Upstream
from kingbus_node.dbserver.parallel_apply import describe_serial
from kingbus_node.dbserver.parallel_change import plan_set_up
from kingbus_node.failover.history import close_rejoin, lost_by_promotion
from kingbus_node.failover.logins import stale_login
from kingbus_node.failover.observation import Observation
from kingbus_node.failover.parallel_hazards import source_log
from kingbus_node.failover.polling.monitor import LastPoll, unapplied_gtids
from kingbus_node.failover.protection import END_TEMPORARY_TABLES, describe_errant, source_identities, why_not_replica
from kingbus_node.failover.switching.dry_run import recorded_statements
from kingbus_node.failover.switching.repoint import await_connected, repoint
from kingbus_node.failover.topology import Topology
from kingbus_node.serve.users import plaintext_password
from kingbus_node.source.metadata import source_identity
from kingbus_node.util import runtime
from kingbus_node.util.addresses import Address
from kingbus_node.util.errors import CommandRejected
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import mention, suggest

logger = logging.getLogger(__name__)

_MIN_WATCH: Final = 0.3
"""Seconds for which a new replica is watched at least: it counts as connected before a node accepts its position."""
_MAX_WATCH: Final = 5.0
"""Seconds for which a replica that is still catching up is watched for errors."""
_POLL_INTERVAL: Final = 0.1


def check_rejoin(topology: Topology, endpoint: Address, identity: str, server_id: str) -> RejoinCheck:
    """Return what a command needs to rewind or rebuild a server, which the leader may be unable to log in to. The
    command has read `identity` and `server_id` from it. Raises CommandRejected.
    """
    seen = topology.observe()
    state = seen.state
    source = source_identity(seen.state)
    if not topology.is_polled:
        raise CommandRejected("the cluster manages no servers: set up source.failover (docs/tasks/set-up-failover.md)")
    if state.flavor is None or state.executed is None or source is None:
        advice = Message("see ", suggest("source show"))
        raise CommandRejected("the cluster has read nothing from its source yet", advice=advice)
    polled = seen.poll(endpoint).current
    sources = source_identities(state)
    if polled is not None and polled.identity.key != identity:
        raise CommandRejected(
            f"{endpoint} leads to two different servers: {polled.identity.key} from the Kingbus nodes, but {identity} "
            "from this machine. Run the command on a machine where that address leads to the same server"
        )
    if sources.get(server_id) == source or server_id == str(topology.config.serve.server_id):
        raise CommandRejected(f"{endpoint} has the server_id {server_id} of the source or the cluster: give it another")
    statements = []
    obstacle: Text = ""
    try:
        # The command deletes the server's channel, so only the settings that the cluster has stored count.
        upstream, _ = _upstream(seen, endpoint, None, has_list=False if polled is None else polled.has_list)
        dialect = _oldest_managed(state.flavor) if polled is None else polled.dialect
        statements = recorded_statements(dialect, lambda server: server.replicate(upstream, "<password>", lambda: None))
    except CommandRejected as refusal:
        obstacle = Message(refusal)
    settings = topology.settings()
    return RejoinCheck(
        was_source=seen.was_source(endpoint, identity),
        accounts=sorted({read_user(settings), read_user(admin_settings(settings))}),
        statements=statements,
        obstacle=obstacle,
        may_be_seen=lost_by_promotion(state, seen.config, endpoint) is not None,
    )


def _oldest_managed(flavor: Flavor) -> Dialect:
    """Return a dialect for a server that cannot be polled. Every later version understands its replication commands."""
    return Dialect(flavor, ".".join(map(str, Dialect(flavor, "").oldest_managed)))


def refuse_source(topology: Topology, name: object, identity: str) -> None:
    if identity == source_identity(topology.state):
        raise CommandRejected(
            f"{name} is the source, perhaps under another name, or has a copy of its data directory. Check the "
            "address. A copy needs its own server_uuid and server_id"
        )


def rejoin_server(
    topology: Topology,
    leader_term: LeaderTerm,
    endpoint: Address,
    server: ManagedServer,
    *,
    provisioning: bool = False,
    yields: bool = False,
) -> None:
    """Make the server a read-only replica of the cluster. Raises `CommandRejected` unless it then replicates, and for
    errant transactions. An old source is fenced first. Any other server keeps its clients, and is changed only after
    all checks passed.

    `provisioning`: the command that is rewinding or rebuilding the server asks for this. It takes care of the server_id
    and of fencing, which would kill its session.
    `yields`: give way to a promotion, instead of keeping it out with the lock of the source commands. A promotion of
    this server waits for its `Topology.repoint_lock`, so no change can follow that promotion's first.
    """

    def check_turn() -> None:
        leader_term.check()
        if yields and topology.metadata.promotion is not None:
            raise CommandRejected("a promotion is in progress")

    with topology.repoint_lock(endpoint):
        check_turn()
        _start_replica(topology, leader_term, endpoint, server, provisioning=provisioning)
        status = _verify_replicating(topology, endpoint, server, check_turn)
        if provisioning:
            return
        if not topology.observe().with_poll(endpoint, LastPoll(status)).awaits_xa(endpoint):
            server.unfence(topology.deadline())
    if not status.marks:  # at once, because whatever an administrator does to a replica must stay
        topology.record(leader_term, lambda old: close_rejoin(old, topology.config, endpoint, runtime.time()))


def _start_replica(
    topology: Topology, leader_term: LeaderTerm, endpoint: Address, server: ManagedServer, *, provisioning: bool
) -> None:
    seen, status = topology.observe_again(leader_term, endpoint, server)
    topology.record_startup(leader_term, endpoint, status)
    refuse_source(topology, endpoint, status.identity.key)
    if status.is_drained:
        raise CommandRejected(f"{endpoint} is drained", advice=undrain_advice(endpoint))
    if seen.needs_fencing(endpoint, status) and not status.unfinished:
        _fence_former_source(topology, endpoint, server)
        seen, status = topology.observe_again(leader_term, endpoint, server)
    if filtered := seen.why_filtered(endpoint, status):
        raise CommandRejected(Message(f"{endpoint} ", filtered))
    if not provisioning and (why := why_not_replica(endpoint, status, seen.state)):
        raise CommandRejected(Message(f"{endpoint} ", why))
    if errant := seen.errant_gtids(status):
        raise CommandRejected(Message(f"{endpoint} ", describe_errant(endpoint, errant)), own=errant)
    if status.backup:
        raise CommandRejected(f"{endpoint} {status.backup}")
    is_configured = seen.replicates_here(status) or seen.is_stranded(endpoint, status)
    if stale_login(seen, status) in (StaleLogin.PASSWORD, StaleLogin.AUTH_STRING):
        is_configured = False
    upstream = None if is_configured else _upstream(seen, endpoint, status.upstream, has_list=status.has_list)
    try:
        server.set_read_only(topology.deadline())
    except QueryError as error:
        if error.code != ER_LOCK_WAIT_TIMEOUT:
            raise
        if status.commits_waiting:
            text = f"commits on {endpoint} are still waiting for a semi-sync acknowledgement: add --rewind"
        else:
            text = f"{endpoint} cannot be made read-only because of {server.read_only_blockers()}. End that first"
        raise CommandRejected(text) from error
    if status.semi_sync.is_enabled:
        server.disable_semi_sync(topology.deadline())
    if seen.is_managed:
        _set_up_parallel_apply(topology, seen, endpoint, server)
    if upstream is not None:
        server.replicate(*upstream, topology.deadline)
    await_connected(topology, server)
    seen, status = topology.observe_again(leader_term, endpoint, server)
    if seen.is_stranded(endpoint, status):
        repoint(topology, leader_term, endpoint, server, urgent=True)


def _set_up_parallel_apply(topology: Topology, seen: Observation, endpoint: Address, server: ManagedServer) -> None:
    """Change the settings that the DBA has left at their default. The rejoin goes on if the server refuses."""
    try:
        change = plan_set_up(server.queries, source_log(seen.state, seen.poll(seen.source).status))
        if not change.statements:
            return
        change.run(server.queries, lambda *statements: server.execute(topology.deadline(), *statements))
    except (QueryError, Refused) as error:
        logger.warning("cannot set up parallel apply on %s: %s", endpoint, error)
        return
    if change.hazard:
        logger.warning("%s %s", endpoint, describe_serial(endpoint, server.dialect, change.hazard))
        return
    settings = ", ".join(f"{name} = {value}" for name, value in change.values.items())
    advice = "" if server.dialect.has_set_persist else ". To keep that after a restart, add it to my.cnf"
    logger.info("set up parallel apply on %s: %s%s", endpoint, settings, advice)


def _fence_former_source(topology: Topology, endpoint: Address, server: ManagedServer) -> None:
    """Fence a server, and let its sessions log their last transactions. Raises CommandRejected if applications come
    back that could write to it as a replica.
    """
    may_come_back = not server.dialect.has_super_read_only and server.has_clients()
    server.fence(topology.deadline())
    server.await_killed()
    if may_come_back and (applications := server.watch_for_applications()):
        raise CommandRejected(str(FencePassed(endpoint, applications)))


def _verify_replicating(
    topology: Topology, endpoint: Address, server: ManagedServer, check_turn: Callable[[], None]
) -> PolledServer:
    """Watch a replica until it has applied the current log, or for a few seconds, and return its last poll. Raise
    CommandRejected if it fails.
    """
    log_gtids = topology.state.executed
    started = runtime.monotonic()
    while True:
        status = server.poll()
        watched = runtime.monotonic() - started
        upstream = status.upstream
        if upstream is None or upstream.error or upstream.receiver is not Receiver.CONNECTED:
            why = (upstream and (upstream.error or upstream.problem)) or "it is not connected to a node"
            remedy = "Correct that and try again"
            if upstream is not None and upstream.may_lack_temporary_table:
                remedy = f"{END_TEMPORARY_TABLES}. Then rebuild {endpoint}"
            raise CommandRejected(f"{endpoint} does not replicate: {why}. {remedy}")
        if not topology.observe().is_this_cluster(upstream):
            raise CommandRejected(
                f"{endpoint} replicates from {upstream.address}, which is not this cluster. Check the server's "
                "replication source"
            )
        has_caught_up = log_gtids is None or not unapplied_gtids(status, log_gtids)
        if watched >= (_MIN_WATCH if has_caught_up else _MAX_WATCH):
            return status
        check_turn()
        runtime.sleep(_POLL_INTERVAL)


def _upstream(
    seen: Observation, endpoint: Address, current: Upstream | None, *, has_list: bool | None
) -> tuple[Upstream, str]:
    """Return the settings with which the server is to replicate, and its account's password."""
    upstream = seen.upstream_for(endpoint, current, has_list=has_list)
    if upstream is None:
        missing = "no candidate has replicated from this cluster yet with a user that has no table filter"
    elif (password := plaintext_password(seen.config.serve.users_file, upstream.user)) is None:
        missing = f"serve.users_file does not hold the password of {upstream.user!r} in clear text"
    else:
        return upstream, password
    rewind = mention("source rejoin --rewind")
    advice = Message("Give ", rewind, " or --rebuild the options --user and --password-file")
    raise CommandRejected(f"cannot configure replication on {endpoint}", cause=missing, advice=advice)
