"""The job of ``kingbus replicas verify``: finds the source, the filters and the marks, and runs the comparison."""

import time
from collections.abc import Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass
from http import HTTPStatus
from pathlib import Path

from kingbus_node.api.connection import AdminError, NoResponseError, RefusedError
from kingbus_node.binlog.filtering.tables import AllowedTables, TableFilter
from kingbus_node.binlog.table_names import TableName, TablePattern
from kingbus_node.cluster.filtered_replicas import Doubt, find_doubt
from kingbus_node.dbserver.dba.channel import channel_users
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession, first_login
from kingbus_node.dbserver.facts.channels import TABLE_FILTERS, read_channels
from kingbus_node.dbserver.facts.identity import read_identity
from kingbus_node.dbserver.facts.variables import read_variable
from kingbus_node.dbserver.fingerprints.model import ObjectName
from kingbus_node.dbserver.markers import Mark, read_marks
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.copies.clauses import as_clause
from kingbus_node.jobs.copies.cluster import ClusterView, read_cluster
from kingbus_node.jobs.copies.dump_source import read_data_position
from kingbus_node.jobs.copies.fill_options import FillOptions
from kingbus_node.jobs.copies.journal import unfinished_command, unfinished_error
from kingbus_node.jobs.copies.logins import Endpoint, ServerLogins, external_source, refuse_external_source
from kingbus_node.jobs.copies.marking import describe_mark, marked_tables, remove_marks
from kingbus_node.jobs.copies.verify.compare import compare_servers
from kingbus_node.jobs.copies.verify.scope import Scope, replicated_by
from kingbus_node.jobs.copies.verify.verdict import Outcome, Verdict
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import suggest


@dataclass(frozen=True, slots=True)
class VerifyReplicaRequest:
    """The replica to compare, and the options of ``replicas verify``."""

    server: Address
    against: Address | None  # None for the source
    patterns: Sequence[str]  # valid for `TablePattern`; none for every object
    timeout: float  # seconds to wait for a server to catch up, and for a busy table
    clears_mark: bool  # if the replica is equal, remove the marks that keep it from being promoted or copied
    source_defaults_file: Path | None = None


@dataclass(frozen=True, slots=True)
class VerifyReplicaResult:
    against: Address
    verdict: Verdict


def verify_replica(context: JobContext, request: VerifyReplicaRequest) -> VerifyReplicaResult:
    """Compare a running replica with the source, or with another server."""
    return _ReplicaCheck(context, request).run()


class _ReplicaCheck:
    """One run of ``replicas verify``."""

    def __init__(self, context: JobContext, request: VerifyReplicaRequest) -> None:
        self._client = context.client
        self._request = request
        self._observer = context.observer
        self._replica = Endpoint(context.login, request.server)
        self._context = context
        other_file = request.source_defaults_file
        self._login = context.login if other_file is None else Login.read(other_file)  # for the other servers
        self._standby = read_cluster(context.client) if external_source(context.client) else None
        self._sessions: list[DbaSession] = []  # on the replica, and on the server that it is compared against
        self._notes: list[Text] = []
        self._unmatched = set(request.patterns)  # the patterns that no table has matched so far

    def run(self) -> VerifyReplicaResult:
        request = self._request
        if self._standby is not None:
            refuse_external_source(self._context, request.server)
        against = None if request.against is None else self._endpoint(request.against)
        with ExitStack() as cleanup:
            with first_login():
                for endpoint in filter(None, (self._replica, against)):
                    session = endpoint.log_in(Job.VERIFY, self._observer)
                    self._sessions.append(cleanup.enter_context(closing(session)))
            cluster, source = self._find_source()
            started = time.monotonic()
            scope = self._choose_scope(cluster)
            self._prepare_marks(cluster)
            verdict = compare_servers(
                self._replica,
                self._endpoint(source),
                self._observer,
                # If --against names the server on which writes are held up, there is no third server.
                against=None if source == request.against else against,
                scope=scope,
                log=None if cluster is None else cluster.state,
                timeout=request.timeout,
                on_wait=self._sessions[0].keep_alive,
            )
            if cluster is not None:
                verdict = verdict.without(cluster.accepted_differences)
            if self._unmatched and not verdict.differences:
                raise OperationError(
                    f"--table {min(self._unmatched)} matches no table that is replicated",
                    Reason.REQUEST,
                    advice="Check the pattern, which has the form DATABASE.TABLE",
                )
            if verdict.outcome is Outcome.EQUAL:
                self._finish_marks(scope)
            if cluster is not None and self._speaks_for_source(cluster, verdict.outcome):
                self._tell_cluster(cluster, verdict.outcome, scope, started)
            verdict.notes[:0] = self._notes
            return VerifyReplicaResult(request.against or source, verdict)

    def _endpoint(self, server: Address) -> Endpoint:
        """Return the source, or the server that --against names, with its login."""
        if self._standby is None:
            return Endpoint(self._login, server)
        options = FillOptions(source_defaults_file=self._request.source_defaults_file)
        return ServerLogins(self._context, self._standby, self._replica.login, options).endpoint(server)

    def _speaks_for_source(self, cluster: ClusterView, outcome: Outcome) -> bool:
        """Return whether the result is that of a comparison with the cluster's source."""
        against = self._request.against
        if against is None or against == cluster.source:
            return True
        # A server of the other cluster stands in for its nodes. If that is a replica, a difference may be its own.
        return cluster.follows_cluster and cluster.is_external(against) and outcome is Outcome.EQUAL

    def _find_source(self) -> tuple[ClusterView | None, Address]:
        """Return the cluster, which --against may do without, and the server on which writes can be held up."""
        if self._request.against is None:
            cluster = read_cluster(self._client)
            return cluster, cluster.source
        replica, other = self._sessions
        identity = read_identity(other)
        if any(channel.source.name == identity.name for channel in read_channels(replica)):
            return None, other.address  # the replica reads from it directly
        stand_still = _stand_still_together(replica, other)
        try:
            cluster = read_cluster(self._client)
        except OperationError, NoResponseError:
            # No node answers, or the cluster has no binlogs yet. Two servers that stand still can do without it.
            if stand_still:
                return None, other.address
            raise
        # The other server takes the source's part if it is the source, or if the two stand still. Otherwise both are
        # running replicas, whose writes can be held up only on the cluster's source.
        if stand_still or identity.name == cluster.source_identity.name or cluster.follows_cluster:
            return cluster, other.address
        return cluster, cluster.source

    def _choose_scope(self, cluster: ClusterView | None) -> Scope:
        """Return the objects to compare: those that both servers replicate, and that the user's patterns match."""
        ignore_case = read_variable(self._sessions[0], "lower_case_table_names") != "0"
        scope = Scope()
        for session in self._sessions:
            if cluster is not None and (table_filter := self._find_filter(session, cluster)):
                self._notes.append(f"{session.address} is a filtered replica. Compared only the tables {table_filter}.")
                scope = scope.narrowed(AllowedTables(table_filter, ignore_case=ignore_case).allows)
            for channel in read_channels(session):
                # The server has filters of its own, such as replicate-do-db.
                if not channel.filters.keys().isdisjoint(TABLE_FILTERS):
                    options = ", ".join(channel.filter_options)
                    self._notes.append(f"{session.address} has {options}. Compared only the tables that it replicates.")
                    scope = scope.narrowed(replicated_by(channel.filters, ignore_case=ignore_case))
        patterns = {text: TablePattern.parse(text, ignore_case=ignore_case) for text in self._request.patterns}

        def matches(name: TableName) -> bool:
            matched = {text for text, pattern in patterns.items() if pattern.may_match(name)}
            self._unmatched -= matched
            return bool(matched)

        return scope.narrowed(matches) if patterns else scope

    def _find_filter(self, session: DbaSession, cluster: ClusterView) -> TableFilter | None:
        """Return the filter of the user as which a server replicates from the cluster."""
        filters = {one.user: one for one in self._client.serving().filters}
        for user in channel_users(session, cluster.name_for(session.dialect)):
            if user in filters:
                return TableFilter(tuple(filters[user].include), tuple(filters[user].exclude))
            if user in cluster.filtered_users and not self._request.patterns:
                raise OperationError(
                    f"{session.address} is a filtered replica, and this node's release does not report the filter of "
                    f"{user}",
                    Reason.FILTERED,
                    advice="Name its tables with --table",
                )
        return None

    def _prepare_marks(self, cluster: ClusterView | None) -> None:
        """Note a mark on the other server. If the replica's marks may be removed, lock the replica for that."""
        replica, *others = self._sessions
        for other in others:
            self._notes += [f"{other.address} {describe_mark(other, mark)}." for mark in read_marks(other)[:1]]
        if self._request.clears_mark and not (cluster and self._speaks_for_source(cluster, Outcome.EQUAL)):
            raise OperationError(
                "--clear-mark needs a comparison with the source", Reason.REQUEST, advice="Leave out --against"
            )
        if self._request.clears_mark and read_marks(replica):
            replica.take_on(Job.FILL)
            replica.lock()  # so that no other command changes the data between the comparison and the mark's removal
            if command := unfinished_command(replica):
                raise unfinished_error(command, replica.address, advice="Run it again")

    def _finish_marks(self, scope: Scope) -> None:
        """Remove the marks of an equal replica, if that was asked for and the comparison has covered them."""
        replica = self._sessions[0]
        for mark in read_marks(replica):
            # Comparing only some tables can remove only a mark that says that those very tables were not compared.
            tables = marked_tables(replica, mark) if mark is Mark.NOT_COMPARED else []
            covers_tables = bool(tables) and all(ObjectName.of_table(*table) in scope for table in tables)
            # The session has that job only if `_prepare_marks` has locked the replica to remove its marks.
            if Job.FILL in replica.job and (scope.is_everything or covers_tables):
                remove_marks(replica, mark)
                self._notes.append(f"Removed the mark that {replica.address} {mark.reason}.")
            else:
                kept = f"{replica.address} still has the mark that it {mark.reason}, so it is no candidate and no donor"
                command = suggest("replicas verify", replica.address, "--clear-mark")
                self._notes.append(Message(kept, ". To remove that, run ", command, "."))

    def _tell_cluster(self, cluster: ClusterView, outcome: Outcome, scope: Scope, started: float) -> None:
        """Record a candidate's result in the cluster, and note whether the cluster still doubts the server's data.

        A doubt is the cluster's record that a server may lack rows, as after a crash, and prevents its promotion.
        `started` is the `time.monotonic` at which the comparison began.
        """
        identity = read_identity(self._sessions[0]).key
        doubt = find_doubt(cluster.state.metadata, identity)
        is_equal = outcome is Outcome.EQUAL and scope.is_everything
        is_conclusive = is_equal or outcome is Outcome.DIFFERENT
        clears = is_equal and self._request.clears_mark
        # Without failover, and without a doubt to settle, the cluster has no use for the result.
        if is_conclusive and (doubt or cluster.has_failover):
            accounts = cluster.source_kind.uncopied_accounts(self._sessions[0]) if is_equal else None
            try:
                self._client.record_comparison(
                    identity, time.monotonic() - started, equal=is_equal, clear_mark=clears, uncopied_accounts=accounts
                )
            except AdminError as error:
                # Removing the cluster's doubt was the point of --clear-mark, so this failure is the command's.
                if clears and doubt:
                    raise OperationError(
                        f"{self._request.server} equals the source, but keeps its mark, and so still cannot be "
                        "promoted",
                        Reason.CLUSTER,
                        cause=error,
                    ) from error
                if not _is_no_candidate(error):
                    self._notes.append(Message("The cluster has not recorded this result: ", as_clause(error), "."))
                    return  # the source may lack rows itself, and then no remedy for the doubt works
            else:
                if not is_equal:  # the cluster has just recorded the difference
                    doubt = Doubt.DIFFERS
        if doubt:
            self._notes.append(self._describe_doubt(doubt, cluster.source, outcome, is_equal=is_equal))

    def _describe_doubt(self, doubt: Doubt, source: Address, outcome: Outcome, *, is_equal: bool) -> Text:
        """Say what has become of the cluster's doubt. `is_equal`: all objects were compared, and are equal."""
        server = self._request.server
        if is_equal and self._request.clears_mark:
            return f"Removed the mark that {server} may lack rows."
        if is_equal:
            command = suggest("replicas verify", server, "--clear-mark")
            return Message(f"{server} still has the mark that it may lack rows. To remove that, run ", command, ".")
        if outcome is Outcome.INCOMPLETE:
            return Message(
                f"{server} cannot be promoted: it may lack rows, and only a complete comparison removes that mark. If "
                "you cannot remove the cause, rebuild it with ",
                suggest("source rejoin", server, "--rebuild", "--from", source),
                ".",
            )
        return Message(f"{server} cannot be promoted: it ", doubt.describe(server, source), ".")


def _is_no_candidate(error: AdminError) -> bool:
    """Return whether the cluster has refused a result only because it does not manage that server."""
    return isinstance(error, RefusedError) and error.status == HTTPStatus.NOT_FOUND


def _stand_still_together(first: DbaSession, second: DbaSession) -> bool:
    """Return whether two servers apply nothing, and have the same GTIDs. Then they need no source."""
    if any(channel.applying for session in (first, second) for channel in read_channels(session)):
        return False
    return read_data_position(first) == read_data_position(second)
