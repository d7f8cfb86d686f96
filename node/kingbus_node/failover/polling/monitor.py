"""Polls the source and the candidates. Each server has its own thread, so that one that hangs delays no other."""

import contextlib
import logging
import math
import socket
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.client.connection import Interrupter
from kingbus_node.dbserver.comparison.compare import compare
from kingbus_node.dbserver.errors import UNKNOWN_LOGIN, Disconnected, QueryError, Refused, ServerError
from kingbus_node.dbserver.facts.gtids import ServerGtids, read_gtids
from kingbus_node.dbserver.facts.variables import read_status_like
from kingbus_node.dbserver.managed.base import ManagedServer
from kingbus_node.dbserver.managed.change_check import ChangeCheck
from kingbus_node.dbserver.managed.lost_accounts import IF_ACCOUNTS_ARE_LOST, VisibleAccounts, describe_lost_accounts
from kingbus_node.dbserver.managed.requirements import RunByOthers
from kingbus_node.dbserver.managed.status import PolledServer
from kingbus_node.dbserver.managed.worker_deadlocks import ApplierKeeper
from kingbus_node.failover.polling.applied_lag import AppliedLag, LagMeter
from kingbus_node.failover.polling.backlog import Backlog, BacklogMeter
from kingbus_node.failover.polling.behaviour_watch import BehaviourPoll, BehaviourWatch
from kingbus_node.failover.polling.connections import Connections
from kingbus_node.failover.polling.fence_watch import FencePoll, FenceWatch
from kingbus_node.failover.polling.max_connections import ConnectionLimit
from kingbus_node.failover.polling.unused_domains import DomainFinder, UnusedDomains
from kingbus_node.source.metadata import source_identity
from kingbus_node.source.settings import poller_must_reconnect
from kingbus_node.store.log import Log
from kingbus_node.store.state import LogState
from kingbus_node.util import runtime
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.threads import in_thread

logger = logging.getLogger(__name__)

_INTERVAL: Final = 1.0
_PRIVILEGE_CHECK_INTERVAL: Final = 20.0
_GRANT_TABLES_INTERVAL: Final = 2.5
_WHOLE_POLL_INTERVAL: Final = 10.0
"""Seconds between the whole polls of a replica that is polled briefly, and shows no change."""
_MIN_INTERVAL: Final = 0.1
OVERDUE: Final = 3.0
"""Seconds without an answer after which a server has missed a poll."""
_STALE_AFTER: Final = 10.0
"""Seconds after which a poll is stale. This allows for a slow poll in progress."""
_BACKLOG_AGE: Final = 5.0
"""Seconds after its commit at which a transaction that reaches the log counts as old."""
MAX_LAG: Final = 10.0
"""Seconds after which a replica that has not applied a transaction of the log is behind."""


@dataclass(frozen=True, slots=True)
class LastPoll:
    """A server's last successful poll, and what has happened since."""

    status: PolledServer | None = None  # None until a poll has succeeded
    error: str | None = None  # why polling has failed since then
    at: float = 0.0  # when the poll began, as `time.monotonic`
    refused: bool = False  # `error` is a refusal, such as of the login, so the server is running
    run_by_others: bool = False  # `error` says that Kingbus must not manage the server
    unknown_login: bool = False  # `error` says that the server lacks the admin account, or has another password
    age: float = 0.0  # seconds from `at` until it was observed
    outdated: bool = False  # Kingbus has changed the server since `at`
    log_gtids: ExecutedSet | None = None  # the log's GTIDs before the poll began
    unused_domains: UnusedDomains = field(default_factory=UnusedDomains)  # those of `log_gtids` that it does not know
    lag: AppliedLag = field(default_factory=AppliedLag)
    backlog: Backlog = field(default_factory=Backlog)  # what it has yet to apply of `log_gtids`
    log_lag: AppliedLag = field(default_factory=AppliedLag)  # how far the log is behind this server
    backlog_at: float = -math.inf  # until when the log may have been receiving old transactions of this server
    failures: int = 0  # the polls that have failed since this one
    ip: str | None = None  # at which the server answered
    first_gtids: ServerGtids | None = None  # from the first of the polls in a row that have found it a replica
    earlier_xa: frozenset[str] | None = None  # the `PolledServer.prepared_xa` of an earlier poll
    was_at_risk: bool = False  # in this poll, or in an earlier one since which the log has not ended its protection
    awaited_lock: str = ""  # the one that has kept its applier waiting for some seconds, with the sessions that hold it
    behaviour: BehaviourPoll | None = None  # None without failover, and while a command changes the server
    fence: FencePoll = field(default_factory=FencePoll)

    @property
    def current(self) -> PolledServer | None:
        """The server's status, if the last poll succeeded and is not stale."""
        return self.status if self.error is None and not self.is_stale else None

    @property
    def identity_key(self) -> str | None:
        return None if self.status is None else self.status.identity.key

    @property
    def has_old_xa(self) -> bool:
        """Whether a fenced replica may still have XA branches that were prepared before it was fenced."""
        prepared = None if self.status is None else self.status.prepared_xa
        return bool(prepared and (self.earlier_xa is None or prepared & self.earlier_xa))

    @property
    def is_stale(self) -> bool:
        return self.age >= _STALE_AFTER

    @property
    def failed(self) -> bool:
        return self.error is not None

    @property
    def is_overdue(self) -> bool:
        return self.failed or self.age > OVERDUE

    @property
    def lost_gtids(self) -> str:
        """The GTIDs that the log had before the poll, and that the server lacks. A source has lost them."""
        return "" if self.status is None else lost_gtids(self.status.gtids, self.log_gtids, self.unused_domains)

    @property
    def is_behind(self) -> bool:
        return self.current is not None and self.lag.at_least >= MAX_LAG


def lost_gtids(gtids: ServerGtids, log_gtids: ExecutedSet | None, unused: UnusedDomains) -> str:
    """Return those of the log's GTIDs that a server lacks, as text. The log must have been read first."""
    if log_gtids is None or log_gtids.flavor is not gtids.executed.flavor:
        return str(log_gtids or "")
    return str(compare(gtids, log_gtids).missing(deleted_domains=unused.idle))


def unapplied_gtids(status: PolledServer, log_gtids: ExecutedSet) -> str:
    """Return those of the log's GTIDs that a server has not applied, as text."""
    return str(compare(status.gtids, log_gtids).unapplied())


def _unapplied(status: PolledServer, unused: UnusedDomains, log_gtids: ExecutedSet | None) -> ExecutedSet | None:
    if log_gtids is None or log_gtids.flavor is not status.dialect.flavor:
        return None
    return compare(status.gtids, log_gtids).unapplied(deleted_domains=unused.deleted)


def _lacks(status: PolledServer, unused: UnusedDomains, log_gtids: ExecutedSet) -> bool:
    return bool(_unapplied(status, unused, log_gtids))


def log_lacks(state: LogState, server_gtids: ExecutedSet) -> bool:
    return server_gtids.flavor is state.flavor and bool(compare(server_gtids, state).errant())


MayChange = Callable[[Address, PolledServer], bool]
"""Returns whether Kingbus may change a server: make it start fenced, and raise its max_connections."""
IsComparable = Callable[[Address, PolledServer], bool]
"""Returns whether a poll that has just ended may be compared with the log from now on. If not, it is dropped."""


@dataclass(frozen=True, slots=True)
class _WholePoll:
    at: float
    check: ChangeCheck  # from before `status`, so that it misses no change
    status: PolledServer


class _Poller:
    """A thread that polls one server about once a second. Other threads read its `last_poll`."""

    def __init__(
        self,
        endpoint: Address,
        settings: SourceSettings,
        log: Log,
        may_change: MayChange,
        is_comparable: IsComparable,
        connections: Connections,
        missed_for: float = 0.0,
    ) -> None:
        self._connect = connections.as_admin
        self.last_poll = LastPoll(at=runtime.monotonic() - missed_for)
        self._may_change = may_change
        self._is_comparable = is_comparable
        self._endpoint = endpoint
        self.settings = settings  # `ServerMonitor.update` replaces them
        self._settings = settings  # those of the connection
        self._limit = ConnectionLimit(endpoint)
        self._log = log
        self._uuid = log.state.metadata.cluster_uuid
        self._lag = LagMeter()
        self._log_lag = LagMeter()
        self._backlog = BacklogMeter()
        self._domains = DomainFinder(log)
        self._interrupter = Interrupter()
        self._ip: str | None = None
        self._server: ManagedServer | None = None  # the connection, while there is one
        self._applier: ApplierKeeper | None = None  # for that connection
        self._behaviour: BehaviourWatch | None = None  # likewise
        self._fence: FenceWatch | None = None  # likewise
        self._privileges: frozenset[str] | None = None  # in the first poll over that connection
        self._account_problem: Text | None = None  # of the replication account, as of its last check
        self._account_check_at = 0.0  # when it is next checked
        self._lost_accounts: tuple[str, ...] = ()  # as of the last time that the grant tables could be read
        self._grant_tables_at = 0.0  # when they are next read
        self._binlog_filters: tuple[str, ...] | None = None  # None until they have been read for this connection
        self._filters_at = 0.0  # when to ask again for filters that could not be read
        self._whole: _WholePoll | None = None
        self.is_brief = False
        self.due = runtime.Event()
        self._thread = runtime.Thread(target=self._run, name=f"poll-{endpoint}", daemon=True)
        self._thread.start()

    def close(self) -> None:
        """Stop polling without blocking, even if the server hangs."""
        self._interrupter.stop()
        self.due.set()

    def _on_connect(self, sock: socket.socket) -> None:
        self._interrupter.track(sock)
        self._ip = sock.getpeername()[0]

    def _run(self) -> None:
        while not self._interrupter.stopped.is_set():
            try:
                self._run_round()
            except ServerError as error:
                self._fail(error)
                self._disconnect()
            except Exception as error:
                logger.exception("unexpected error while polling %s", self._endpoint)
                self._fail(error)
            self._interrupter.stopped.wait(min(_MIN_INTERVAL, _INTERVAL))
            if self.due.wait(_INTERVAL - _MIN_INTERVAL):
                self._whole = None
            self.due.clear()
        self._disconnect()
        self._interrupter.close()

    def _run_round(self) -> None:
        """Poll the server once, and publish the result as `last_poll`. Raises ServerError."""
        server = self._connection()
        started = runtime.monotonic()
        account_check = None
        if started >= self._account_check_at:  # beside the poll, because a failover waits for a new leader's first one
            account_check = in_thread("account-check", partial(_check_account, server, self._endpoint, self._settings))
        state = self._log.state  # before the poll: see `failover.observation`
        log_gtids = state.executed
        self._lag.sample(started, log_gtids)
        try:
            status = self._poll(server, started)
        finally:
            if account_check is not None:
                self._account_problem, valid_for = account_check.result()
                self._account_check_at = started + valid_for
        status = self._with_other_blockers(server, status)
        may_change = not self._interrupter.stopped.is_set() and self._may_change(self._endpoint, status)
        assert self._applier is not None
        assert self._fence is not None
        awaited_lock = self._applier.check(status, is_lagging=self.last_poll.lag.at_least > 0, may_change=may_change)
        behaviour = self._check_behaviour(status, may_change=may_change)
        fence = FencePoll()
        if self._settings.failover.mode != "off":
            fence = self._fence.check(status, is_source=status.identity.key == state.metadata.source.key)
        if may_change:
            if status.starts_fenced is False:
                with contextlib.suppress(QueryError):  # the poll's result reports missing privileges
                    server.persist_fencing()
            self._limit.adjust(server, status)
        elif status.is_full:  # this may be the connection that is reserved for administrators
            self._disconnect()
        if self._privileges is None:
            self._privileges = status.privileges
        elif status.privileges - self._privileges:  # a session keeps the global privileges that it logged in with
            self._disconnect()
        if self._is_comparable(self._endpoint, status):
            poll = self._compare_with_log(status, started, state, log_gtids)
            self.last_poll = replace(poll, awaited_lock=awaited_lock, behaviour=behaviour, fence=fence)

    def _check_behaviour(self, status: PolledServer, *, may_change: bool) -> BehaviourPoll | None:
        """Return the behaviour of a server that may be or become the source. A candidate gets the source's settings."""
        failover = self._settings.failover
        metadata = self._log.state.metadata
        is_source = status.identity.key == metadata.source.key
        if failover.mode == "off" or (self._endpoint in failover.read_replicas and not is_source):
            return None
        is_candidate = may_change and status.upstream is not None and not is_source
        assert self._behaviour is not None
        return self._behaviour.check(status, metadata.behaviour if is_candidate else None, failover.accept_differences)

    def _connection(self) -> ManagedServer:
        """Return the connection. Open a new one if there is none, or if changed settings require that."""
        old_settings = self._settings
        self._settings = self.settings
        have_changed = old_settings is not self._settings
        if self._server is not None and have_changed and poller_must_reconnect(old_settings, self._settings):
            self._disconnect()
        if self._server is None:
            self._server = self._connect(
                self._endpoint, self._settings, self._uuid, self._interrupter.wakeup, self._on_connect
            )
            self._applier = ApplierKeeper(self._endpoint, self._server)
            self._behaviour = BehaviourWatch(self._endpoint, self._server)
            self._fence = FenceWatch(self._server, self.last_poll.fence)
            self._account_check_at = self._grant_tables_at = 0.0
            self._binlog_filters = None
            self._privileges = None
            self._whole = None
        return self._server

    def _disconnect(self) -> None:
        if self._server is not None:
            self._server.close()
            self._server = None

    def _with_other_blockers(self, server: ManagedServer, status: PolledServer) -> PolledServer:
        """Add the obstacles to a promotion that are not read in every poll: binlog filters and the accounts."""
        if self._binlog_filters is None:
            self._binlog_filters = self._filters(server, status)
        if filters := self._binlog_filters:
            status = replace(status, binlog_filters=filters, blockers=(*status.blockers, *filters))
        if self._account_problem:
            status = replace(status, blockers=(*status.blockers, self._account_problem))
        self._check_grant_tables(server, status)
        if lost := self._lost_accounts:
            status = replace(status, lost_accounts=lost, blockers=(describe_lost_accounts(lost), *status.blockers))
        return status

    def _check_grant_tables(self, server: ManagedServer, status: PolledServer) -> None:
        """Update `_lost_accounts` if that is due."""
        if status.visible_accounts is VisibleAccounts.NONE or status.unfinished:  # a fill replaces the accounts
            self._lost_accounts = ()
        elif (now := runtime.monotonic()) >= self._grant_tables_at:
            self._grant_tables_at = now + _GRANT_TABLES_INTERVAL
            with contextlib.suppress(QueryError, Refused):  # a load or a waiting commit may have locked them
                self._lost_accounts = tuple(server.lost_accounts(self._settings, status.visible_accounts))

    def _compare_with_log(
        self, status: PolledServer, started: float, before: LogState, log_gtids: ExecutedSet | None
    ) -> LastPoll:
        """Return a poll that began at `started`, with the lags. The log was in the state `before`, with `log_gtids`."""
        last = self.last_poll.status
        unused = self._domains.find(status.gtids, before)
        self._log_lag.sample(started, status.gtids.executed)
        lag = self._lag.measure(partial(_lacks, status, unused))
        unapplied = _unapplied(status, unused, log_gtids)
        return LastPoll(
            status,
            at=started,
            log_gtids=log_gtids,
            unused_domains=unused,
            lag=lag,
            backlog=self._backlog.measure(started, status.gtids, unapplied, is_behind=lag.at_least > 0),
            log_lag=self._log_lag.measure(partial(log_lacks, self._log.state)),
            backlog_at=self._backlog_at(before, started),
            ip=self._ip,
            first_gtids=self._first_gtids(status),
            earlier_xa=None if last is None else last.prepared_xa,
            was_at_risk=self._was_at_risk(before, status, unused),
        )

    def _first_gtids(self, status: PolledServer) -> ServerGtids | None:
        if status.upstream is None:
            return None
        previous = self.last_poll
        return status.gtids if previous.failed or previous.first_gtids is None else previous.first_gtids

    def _backlog_at(self, before: LogState, now: float) -> float:
        """Return `LastPoll.backlog_at` for a poll that began at `now`."""
        previous = self.last_poll
        complete_at = previous.at - previous.log_lag.at_most  # the log has what the server had then
        if str(self._endpoint) in before.metadata.protected:  # no client has seen the commits that the log lacked
            complete_at = previous.at
        return now if now - complete_at > _BACKLOG_AGE else previous.backlog_at

    def _was_at_risk(self, before: LogState, status: PolledServer, unused: UnusedDomains) -> bool:
        """Keep a risk of the source until the log has it: the controller may be busy, and a restart would hide it."""
        if self.last_poll.was_at_risk and str(self._endpoint) in self._log.state.metadata.protected:
            return True
        if status.identity.key != source_identity(before) or (status.access.is_fenced and status.access.is_read_only):
            return False
        if not status.risks:
            return False
        return bool(before.metadata.settings.accept_missing) or not lost_gtids(status.gtids, before.executed, unused)

    def _poll(self, server: ManagedServer, now: float) -> PolledServer:
        """Poll the server. A brief poll reads only its GTIDs and connection count, if little else has changed."""
        whole = self._whole
        if not self.is_brief:
            self._whole = None
            return server.poll(is_routine=True)
        if whole is not None and now < whole.at + _WHOLE_POLL_INTERVAL and not whole.check.has_changed():
            connections = int(read_status_like(server.queries, "threads_connected")["threads_connected"])
            return replace(whole.status, gtids=read_gtids(server.queries), connections=connections)
        self._whole = _WholePoll(now, ChangeCheck(server.queries), server.poll(is_routine=True))
        return self._whole.status

    def _filters(self, server: ManagedServer, status: PolledServer) -> tuple[str, ...] | None:
        """Describe the server's binlog filters; None to retry later. On a server that may have waiting commits, that
        can hang, and so gets its own connection.
        """
        has_moved = status.gtids.executed != (self.last_poll.status or status).gtids.executed
        if not has_moved and (status.commits_waiting or runtime.monotonic() < self._filters_at):
            return None
        if status.upstream is not None and not status.semi_sync.is_enabled:
            with contextlib.suppress(QueryError, Refused):
                return server.binlog_filters()
        else:
            with contextlib.suppress(ServerError), self._connect(self._endpoint, self._settings, self._uuid) as other:
                return other.binlog_filters()
        self._filters_at = runtime.monotonic() + _PRIVILEGE_CHECK_INTERVAL
        return None

    def _fail(self, cause: Exception) -> None:
        poll = self.last_poll
        error = str(cause)
        if error != poll.error and not self._interrupter.stopped.is_set():
            logger.info("cannot poll %s: %s", self._endpoint, error)
        self._lag.sample(runtime.monotonic(), self._log.state.executed)  # a server falls behind while it is down, too
        self._backlog = BacklogMeter()  # it may return with other data
        self.last_poll = replace(
            poll,
            error=error,
            failures=poll.failures + 1,
            refused=isinstance(cause, Refused),
            unknown_login=isinstance(cause, Refused) and cause.code in UNKNOWN_LOGIN,
            run_by_others=isinstance(cause, RunByOthers),
        )


def _check_account(server: ManagedServer, endpoint: Address, settings: SourceSettings) -> tuple[Text | None, float]:
    """Return the replication account's problem on a server, if any, and the seconds until it is checked again."""
    try:
        return server.check_replication_user(endpoint, settings), _PRIVILEGE_CHECK_INTERVAL
    except Disconnected as error:  # says nothing about the account, so the next poll tries again
        return f"did not complete the last login of the replication account: {error}", 0.0
    except ServerError as error:  # although the admin account can log in
        problem: Text = f"refuses the replication account: {error}"
        if isinstance(error, Refused) and error.code in UNKNOWN_LOGIN:
            problem = Message(problem, ". ", IF_ACCOUNTS_ARE_LOST)
        return problem, _PRIVILEGE_CHECK_INTERVAL


class ServerMonitor:
    """The pollers of all managed servers. Any thread may read `polls`. Call `close` once."""

    def __init__(
        self,
        settings: SourceSettings,
        log: Log,
        may_change: MayChange,
        is_comparable: IsComparable,
        connections: Connections,
        missed_for: Mapping[Address, float],
    ) -> None:
        """Start polling ``settings.servers``. `missed_for`: the seconds for which some have been unreachable."""
        self._start = partial(
            _Poller, log=log, may_change=may_change, is_comparable=is_comparable, connections=connections
        )
        self._pollers: Mapping[Address, _Poller] = {
            server: self._start(server, settings, missed_for=missed_for.get(server, 0.0)) for server in settings.servers
        }

    def update(self, settings: SourceSettings) -> None:
        """Poll ``settings.servers`` from now on. Those that stay keep their polls, so protection does not lapse."""
        old = self._pollers
        self._pollers = {server: old.get(server) or self._start(server, settings) for server in settings.servers}
        for server, poller in old.items():
            poller.settings = settings
            if server not in self._pollers:
                poller.close()

    def poll_briefly(self, servers: Collection[Address]) -> None:
        """Let brief polls suffice for these servers, and for no others."""
        for server, poller in self._pollers.items():
            poller.is_brief = server in servers

    def poll_now(self, server: Address) -> None:
        if (poller := self._pollers.get(server)) is not None:
            poller.due.set()

    @property
    def polls(self) -> Mapping[Address, LastPoll]:
        """The last poll of each server, with its age now."""
        now = runtime.monotonic()  # first: a delay here must not make a server look silent
        polls = {endpoint: poller.last_poll for endpoint, poller in self._pollers.items()}
        return {endpoint: replace(poll, age=max(0.0, now - poll.at)) for endpoint, poll in polls.items()}

    def close(self) -> None:
        for poller in self._pollers.values():
            poller.close()
