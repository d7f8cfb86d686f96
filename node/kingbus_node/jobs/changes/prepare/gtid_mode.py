"""Turns GTIDs on while MySQL servers run, by "Enabling GTID Transactions Online" in the MySQL manual.

A source and its replicas must take each step together, so if one of them cannot, none is changed. Each server's own
gtid_mode tells how far an earlier run has come, and the source takes each step last.

A replica refuses a source whose mode is two steps from its own, and the nodes report the mode that their leader has
last polled. So the cluster takes the last two steps too, by being waited for.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Final

from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.position import GTIDS_ON
from kingbus_node.dbserver.comparison.compare import has_reached
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.position import read_position
from kingbus_node.dbserver.dba.settings import GTID_MODES
from kingbus_node.dbserver.facts.channels import read_channels
from kingbus_node.dbserver.facts.management import may_change_settings
from kingbus_node.dbserver.facts.variables import read_status
from kingbus_node.jobs.changes.prepare.account_log import LOGGED, UNLOGGED
from kingbus_node.jobs.changes.prepare.gtid_obstacles import application_obstacles, replication_obstacles
from kingbus_node.jobs.changes.prepare.server_plan import ServerPlan
from kingbus_node.jobs.changes.prepare.sessions import naming
from kingbus_node.jobs.copies.cluster import ClusterView
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import shell_words, suggest

WITHOUT_GTIDS: Final = (
    "The source has no GTIDs, so the cluster will follow it by file and position. GTIDs would add failover, a switch "
    "to another server, and replicas with auto-position. To turn them on, now or later, run this again with --gtids."
)
_FOR_APPLICATIONS: Final = (
    "With GTIDs, {} refuses transactions that change both InnoDB and other tables (error 1785), and CREATE TABLE … "
    "SELECT into other engines (1786)."
)
_TIMEOUT: Final = 60.0
"""Seconds for which a wait may make no progress."""
_ANONYMOUS: Final = "ongoing_anonymous_transaction_count"
_FIRST_TRANSACTION: Final = "FLUSH ENGINE LOGS"  # it is logged, and changes no data
_PERMISSIVE: Final = "ON_PERMISSIVE"
_SETTINGS: Final = {"enforce_gtid_consistency": "ON", "gtid_mode": GTIDS_ON}


class GtidChange:
    """Turns GTIDs on at a source and at the `others`: its candidates and replicas. Call `plan`, and then `run`.

    `cluster` reads from the source, unless that is None. Methods raise OperationError and ServerError.
    """

    def __init__(self, source: ServerPlan, others: Sequence[ServerPlan], cluster: ClusterView | None) -> None:
        self._source = source
        self._others = others
        self._cluster = cluster
        self._observer = source.session.observer
        # The servers to change, in the order in which they take each step.
        self._lacking = [server for server in (*others, source) if server.lacks_gtids]
        # The replicas that must apply all transactions without a GTID before the last step.
        self._followers = [
            server
            for server in others
            if server.channels and not server.is_delayed and (source.lacks_gtids or server.lacks_gtids)
        ]

    def plan(self, obstacles: Sequence[Text]) -> bool:
        """Return whether `run` is safe. If not, add what is in the way to the servers' work. `obstacles`: those that
        the search for the replicas has met.
        """
        source = self._source
        if not self._lacking:
            return True
        is_alone = self._cluster is None and not self._followers and not obstacles  # nothing reads from the source
        # The DBA's account may not change global variables, as at a cloud provider.
        is_locked = source.lacks_gtids and not may_change_settings(source.session.grants, source.dialect)
        # Without readers, a server that cannot persist the settings simply gets them from my.cnf and a restart.
        if is_locked or (is_alone and not all(server.can_persist for server in self._lacking)):
            for server in self._lacking:
                server.option_lines |= _SETTINGS
            if not is_alone:
                source.todo.append(
                    "has readers, so raise gtid_mode by one step at a time, there and on every replica: see 'Enabling "
                    "GTID Transactions Online' in the MySQL manual"
                )
            return False
        found = [*obstacles, *self._find_obstacles()]
        what = f"keeps gtid_mode = {source.variables['gtid_mode']}:" if source.lacks_gtids else "has GTIDs, but"
        source.todo += [Message(what, " ", obstacle) for obstacle in found]
        return not found

    def _find_obstacles(self) -> Iterator[str]:
        """Yield why the applications, the replicas or the DBA's privileges keep GTIDs from being turned on."""
        source = self._source
        cluster = self._cluster
        if source.lacks_gtids:
            yield from application_obstacles(source)
        uuid = None if cluster is None else cluster.state.metadata.cluster_uuid
        yield from replication_obstacles(source, self._others, uuid)
        if self._needs_transaction and not source.session.grants.has("RELOAD"):
            yield f"your account lacks RELOAD, with which it writes the first GTID by {_FIRST_TRANSACTION}. Grant that"

    @property
    def _needs_transaction(self) -> bool:
        """Whether to write a first transaction with a GTID, whose arrival shows that the readers have caught up."""
        cluster = self._cluster
        # `gtids_after_anonymous` is '' while no GTID has followed the cluster's last transaction without one.
        if cluster is not None and (self._source.lacks_gtids or cluster.state.metadata.gtids_after_anonymous == ""):
            return True
        return bool(self._followers)

    def run(self) -> list[str]:
        """Take the servers to gtid_mode = ON from the step at which each is. Return the work that is left."""
        source = self._source
        cluster = self._cluster
        if self._lacking:
            names = sorted((server.address for server in self._lacking), key=lambda name: name != source.address)
            self._observer.step(f"Turn GTIDs on at {', '.join(map(str, names))}")
        if source.lacks_gtids:
            self._observer.note(_FOR_APPLICATIONS.format(source.address))
            # A replica gets this only at the end: it may have yet to apply a statement that this refuses.
            _set(source, enforce_gtid_consistency="ON")
        self._raise_to_permissive()
        self._drain()
        permissive = [server for server in self._lacking if self._stays_permissive(server)]
        for server in self._lacking:
            if server not in permissive:
                _set(server, **_SETTINGS)
        # `by_position` means that the cluster still reports no GTIDs, as it also can after an interrupted run.
        if cluster is not None and (cluster.by_position or source.lacks_gtids):
            self._await_cluster("report gtid_mode = ON", lambda view: not view.by_position)
        return self._work_left(permissive)

    def _raise_to_permissive(self) -> None:
        """Take all servers to OFF_PERMISSIVE, and then to ON_PERMISSIVE. One that is further on keeps its mode."""
        for mode in GTID_MODES[1:-1]:
            for server in self._lacking:
                if GTID_MODES.index(server.variables["gtid_mode"]) < GTID_MODES.index(mode):
                    _set(server, gtid_mode=mode)

    def _work_left(self, permissive: Sequence[ServerPlan]) -> list[str]:
        """Tell the user how to finish the `permissive` servers. Return the lines that servers need in my.cnf."""
        for server in permissive:
            self._observer.note(
                f"{server.address} is delayed, so it keeps gtid_mode = {_PERMISSIVE}, which takes both kinds of "
                f"transaction. After its delay, run this again with --gtids --replica {shell_words(server.address)}."
            )
        left = []
        for server in self._lacking:
            if not server.can_persist:
                consistency, mode = ("OFF", _PERMISSIVE) if server in permissive else ("ON", GTIDS_ON)
                left.append(
                    f"Add enforce_gtid_consistency = {consistency} and gtid_mode = {mode} to my.cnf on "
                    f"{server.address}, which cannot persist them."
                )
        return left

    def _stays_permissive(self, server: ServerPlan) -> bool:
        """Return whether a server is a delayed replica that may have yet to apply transactions without a GTID."""
        if not server.is_delayed:
            return False
        # The source has only just stopped writing such transactions, or no cluster can tell whether they are applied.
        if self._source.lacks_gtids or self._cluster is None:
            return True
        return self._cluster.state.metadata.may_lack_anonymous(read_position(server.session))

    def _drain(self) -> None:
        """Wait until the transactions without a GTID have ended, and have reached the cluster and the replicas. A
        transaction that follows them all shows that, whatever a replica's files are called.
        """
        source = self._source
        session = self._source.session
        if source.lacks_gtids:
            self._await_idle(source)
        if self._needs_transaction:
            self._observer.step("Write a transaction with a GTID, and wait until it has arrived everywhere")
            # A follower may read from the nodes, which must report the new mode before it can take the next step.
            if self._cluster is not None and self._followers:
                modes = (_PERMISSIVE, GTIDS_ON)
                self._await_cluster("notice the new gtid_mode", lambda view: view.state.metadata.gtid_mode in modes)
            before = read_position(session)
            if session.job.changes_server:  # such a session stays out of the binlog
                session.run(LOGGED, _FIRST_TRANSACTION, UNLOGGED)
            else:
                session.run(_FIRST_TRANSACTION)
            session.after_changes(lambda: self._await_arrival(read_position(session).beyond(before)))
        for server in self._lacking:
            if server is not source and not self._stays_permissive(server):
                self._await_idle(server)

    def _await_arrival(self, gtids: ExecutedSet) -> None:
        """Wait until the cluster and the replicas have the `gtids` of the first transaction."""
        source = self._source
        if not gtids:
            raise OperationError(
                f"{source.address} did not log {_FIRST_TRANSACTION}",
                Reason.SETTINGS,
                advice="Remove its binlog filters, and run this again",
            )
        if self._cluster is not None:
            self._await_cluster("receive the first GTID", lambda view: has_reached(view.executed, gtids))
        for server in self._followers:
            with naming(server.address):
                self._await_replica(server, gtids)

    def _await_replica(self, server: ServerPlan, gtids: ExecutedSet) -> None:
        """Wait until a replica has applied the `gtids`, for as long as it makes progress within each timeout."""
        session = server.session
        seen = None
        while not self._wait(lambda: has_reached(read_position(session), gtids)):
            before = seen
            seen = [channel.applied for channel in read_channels(session) if channel.applying]
            # No applier is running, or none has advanced during the last timeout.
            if not seen or seen == before:
                raise self._stalled(server.address, "catch up with the source", "Check its replication")
            self._observer.note(f"{server.address} is still catching up.")

    def _await_idle(self, server: ServerPlan) -> None:
        """Wait until a server has no open transaction without a GTID."""
        with naming(server.address):
            if not self._wait(lambda: read_status(server.session, [_ANONYMOUS])[_ANONYMOUS] == "0"):
                raise self._stalled(server.address, "end its transactions without a GTID", "Commit or end them")

    def _await_cluster(self, what: str, condition: Callable[[ClusterView], bool]) -> None:
        """Wait until the cluster meets a condition. `what` follows "the cluster did not" in the error."""

        def holds() -> bool:
            assert self._cluster is not None
            self._cluster.refresh()
            return condition(self._cluster)

        if not self._wait(holds):
            raise self._stalled("the cluster", what, Message("See ", suggest("status")))

    def _wait(self, condition: Callable[[], bool]) -> bool:
        """Wait for a condition, keeping the other sessions alive. Return False after the timeout. A dry run does not
        wait.
        """

        def holds() -> bool:
            for server in self._others:
                server.session.keep_alive()
            return condition()

        return self._source.session.wait_for_changes(holds, _TIMEOUT)

    @staticmethod
    def _stalled(who: object, what: str, remedy: Text) -> OperationError:
        return OperationError(
            f"{who} did not {what} within {_TIMEOUT:g} s. Until GTIDs are on, every server takes both kinds of "
            "transaction",
            Reason.BUSY,
            advice=Message(remedy, ", and run the same command again"),
        )


def _set(server: ServerPlan, **settings: str) -> None:
    scope = "PERSIST" if server.can_persist else "GLOBAL"
    with naming(server.address):
        server.session.run(*(f"SET {scope} {name} = {value}" for name, value in settings.items()))
