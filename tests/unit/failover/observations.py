"""Observations built from plain values."""

from dataclasses import replace

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.executed import executed_from_json
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.config.schema import Config
from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.facts.access import Access
from kingbus_node.dbserver.facts.channels import ChannelStatus, ThreadError
from kingbus_node.dbserver.facts.gtids import ServerGtids
from kingbus_node.dbserver.facts.identity import ServerIdentity
from kingbus_node.dbserver.facts.semi_sync import SemiSync
from kingbus_node.dbserver.managed.status import PolledServer
from kingbus_node.dbserver.managed.upstream import Upstream, upstream_of
from kingbus_node.failover.observation import Observation
from kingbus_node.failover.outage import Found, Outage
from kingbus_node.failover.polling.behaviour_watch import BehaviourPoll
from kingbus_node.failover.polling.monitor import LastPoll
from kingbus_node.source.status import SourceState, SourceStatus
from kingbus_node.store.behaviour import Behaviour
from kingbus_node.store.metadata import Basis, Metadata, Proof
from kingbus_node.store.state import LogState
from kingbus_node.util.addresses import Address

DB1, DB2, DB3 = (Address(f"db{number}", 3306) for number in (1, 2, 3))
UUID1, UUID2, UUID3 = (f"3e11fa47-71ca-11e1-9e33-c80aa942956{number}" for number in (1, 2, 3))
UPSTREAM = Upstream("n1", 3306, "repl", uuid="ours")
READING = SourceStatus(SourceState.CONNECTED, DB1, semi_sync=True)
RECONNECTING = SourceStatus(SourceState.CONNECTING, DB1, error="lost")
GONE = Outage(DB1, 100, Found.NO_SERVER, is_confirmed=True, candidate_reaches=False)
NODES = {Address("n3", 3306): True, Address("n1", 3306): True, Address("n2", 3306): False}
PROTECTED = Metadata.protected.to([str(DB1)])
BEHAVIOUR = Behaviour("8.4.3", {"sql_mode": "STRICT_TRANS_TABLES"}, {}, ())
PROVED = Metadata.behaviour.to(BEHAVIOUR) | Metadata.proofs.to(
    {f"db{number}:3306": Proof("", Basis.COMPARISON, 1000) for number in range(1, 10)}
)
"""The evidence that whatever servers are polled are faithful copies."""
FENCED, READ_ONLY, WRITABLE = Access(True, True), Access(False, True), Access(False, False)
ENFORCED = SemiSync(
    is_installed=True,
    is_enabled=True,
    is_active=True,
    timeout=2**32 - 1,
    wait_point="AFTER_SYNC",
    waits_without_replicas=True,
)
NO_SEMI_SYNC = replace(ENFORCED, is_enabled=False, is_active=False)
MYSQL = PolledServer(
    dialect=Dialect.of("8.4.7"),
    identity=ServerIdentity(2, UUID2),
    access=READ_ONLY,
    semi_sync=NO_SEMI_SYNC,
    gtids=ServerGtids(GtidSet()),
    upstream=None,
    has_list=False,
    mode_changed=False,
    starts_fenced=True,
    unproven_boot=None,
    boot=1000,
    uptime=5,
    scheduler_on=True,
    disabled_events=(),
    connections=1,
    max_connections=151,
    is_held=False,
    unfinished=False,
    is_drained=False,
    marks=(),
    purged=None,
    ignores_errors=False,
    has_lossy_flush=False,
    syncs_binlog=True,
    repeated_gtid="",
    prepared_xa=None,
    blockers=(),
    other_readers=(),
    binlog_filters=(),
    backup="",
    stopping="",
)
"""A read-only server without transactions, replication or problems."""
MARIADB = replace(
    MYSQL, dialect=Dialect.of("11.8.2-MariaDB"), identity=ServerIdentity(2), gtids=ServerGtids(MariadbState())
)


def gtids(count):
    """Return the first transactions of DB1."""
    return GtidSet.parse(f"{UUID1}:1-{count}")


def source_status(count=10, **changes):
    status = replace(MYSQL, identity=ServerIdentity(1, UUID1), access=WRITABLE, semi_sync=ENFORCED)
    return replace(status, **{"gtids": ServerGtids(gtids(count)), **changes})


def replica_status(count=10, **changes):
    return replace(MYSQL, **{"gtids": ServerGtids(gtids(count)), "upstream": UPSTREAM, **changes})


def polled(status, **changes):
    """Return a poll of a server that behaves as the source does."""
    return LastPoll(status, behaviour=BehaviourPoll(BEHAVIOUR, status.boot), **changes)


def observation(polls=None, *, metadata=None, log=None, flavor=Flavor.MYSQL, mode="manual", **changes):
    """Return an observation whose source is DB1. A value of `polls` may be a bare status. `log`: the log's GTIDs."""
    failover = {"mode": mode, "after": "100s", "stalled_after": "300s", "candidates": [str(DB2)]}
    config = Config.model_validate({"source": {"endpoints": [str(DB1)], "user": "kingbus", "failover": failover}})
    if log is None:
        log = gtids(10) if flavor is Flavor.MYSQL else ""
    stored = Metadata({"cluster_uuid": "ours", **PROVED, **(metadata or {})})
    state = LogState(flavor=flavor, executed=executed_from_json(flavor, str(log)), metadata=stored)
    polls = {at: poll if isinstance(poll, LastPoll) else LastPoll(poll) for at, poll in (polls or {}).items()}
    polls = {
        at: replace(poll, behaviour=poll.behaviour or BehaviourPoll(BEHAVIOUR, 1000)) for at, poll in polls.items()
    }
    return replace(Observation(config, polls, state, DB1, READING, NODES, True, frozenset({"orders"}), {}), **changes)


def with_failover(seen, **settings):
    """Return an observation with other values in `source.failover`."""
    source = seen.config.source
    source = source.model_copy(update={"failover": source.failover.model_copy(update=settings)})
    return replace(seen, config=seen.config.model_copy(update={"source": source}))


def server(upstream=None):
    return replace(MYSQL, upstream=upstream)


def replica(host="n2", io="Connecting", sql="Yes", errno=2003, uuid="ours", options=None, has_list=False):
    channel = ChannelStatus(
        "",
        Address(host, 3306),
        "repl",
        ServerIdentity(0, uuid),
        io != "No",
        io == "Yes",
        sql != "No",
        receiver_error=ThreadError(errno),
    )
    return server(upstream_of([channel], options or {"RETRY_COUNT": 0}, has_list=has_list))
