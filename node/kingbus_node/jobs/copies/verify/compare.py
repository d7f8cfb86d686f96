"""Runs the comparison of two servers."""

from collections.abc import Callable, Collection, Sequence
from contextlib import ExitStack
from typing import Final

from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.facts.table_lists import read_unopened_memory_tables
from kingbus_node.dbserver.fingerprints.model import (
    Comparison,
    Difference,
    DifferenceKind,
    Kind,
    ObjectName,
    Part,
    describe_not_compared,
)
from kingbus_node.dbserver.fingerprints.tables import user_databases
from kingbus_node.jobs.copies.logins import Endpoint
from kingbus_node.jobs.copies.verify.accounts import SeparateAccounts
from kingbus_node.jobs.copies.verify.counters import compare_sequences, find_low_counters
from kingbus_node.jobs.copies.verify.definitions import settle_definitions
from kingbus_node.jobs.copies.verify.rows import RowCheck
from kingbus_node.jobs.copies.verify.scope import Scope
from kingbus_node.jobs.copies.verify.servers import Server, Servers
from kingbus_node.jobs.copies.verify.survey import Survey, SuspectRows, list_tables
from kingbus_node.jobs.copies.verify.time_zones import compare_time_zones
from kingbus_node.jobs.copies.verify.verdict import Finding, Uncompared, Verdict
from kingbus_node.store.state import LogState
from kingbus_node.util.listing import list_some
from kingbus_node.util.problems import Message

DEFAULT_TIMEOUT: Final = 60.0
_EVERYTHING: Final = Scope()


def compare_servers(
    replica: Endpoint,
    source: Endpoint,
    observer: Observer,
    *,
    against: Endpoint | None = None,
    scope: Scope = _EVERYTHING,
    log: LogState | None = None,
    timeout: float = DEFAULT_TIMEOUT,
    on_wait: Callable[[], None] = lambda: None,
) -> Verdict:
    """Compare a replica with its source, or `against` another server that follows that source.

    `log`: the state of the cluster in between, which is needed if the source has no GTIDs. `timeout`: the seconds to
    wait for a server to catch up, and for a table to be settled. `on_wait` is called often. Raises ServerError and
    OperationError.
    """
    job = Job.VERIFY | Job.VERIFY_DEFINITIONS if scope.is_everything else Job.VERIFY
    with ExitStack() as cleanup:
        actual = Server(replica, job, cleanup)
        expected = Server(against or source, job, cleanup)
        writer = expected if against is None else Server(source, Job.VERIFY, cleanup)
        _check_comparable(actual, expected, writer)
        servers = Servers(cleanup, writer, (expected, actual), observer, log=log, timeout=timeout, on_wait=on_wait)
        try:
            return _Comparison(servers, scope).run()
        finally:
            servers.check_guards()  # its error explains a lost connection, and voids any verdict


def _check_comparable(actual: Server, expected: Server, source: Server) -> None:
    if actual.identity.key == expected.identity.key:
        raise OperationError(
            f"{actual.address} and {expected.address} are one server, or have the same server_uuid (server_id on "
            "MariaDB)",
            Reason.IN_USE,
            advice="Name a replica",
        )
    for server in (actual, expected):
        own = server.session.dialect
        others = source.session.dialect
        if own.flavor is not others.flavor:
            raise OperationError(
                f"{server.address} runs {own.product}, but {source.address} {others.product}", Reason.SETTINGS
            )


class _Comparison:
    """One comparison. A survey reads everything once, and whatever it finds unequal is read again until settled."""

    def __init__(self, servers: Servers, scope: Scope) -> None:
        self._servers = servers
        self._scope = scope
        self._verdict = Verdict()
        self._unsettled: dict[ObjectName, SuspectRows] = {}

    def run(self) -> Verdict:
        verdict = self._verdict
        scope = self._scope
        skipped = self._unopened_memory_tables()
        survey = Survey(self._servers, lambda name: name in scope and name not in skipped)
        definitions = survey.run(with_other_objects=scope.is_everything)
        if scope.is_everything and (expected := self._servers.expected.server).hides_accounts:
            verdict.notes.append(f"The accounts were not compared, because {expected.address} hides them.")
        verdict.tables = definitions.tables
        verdict.rows = survey.equal_rows
        verdict.objects = definitions.objects
        self._unsettled = survey.suspect_rows
        suspects = self._suspect_definitions(definitions)
        if skipped:
            originals, copies = list_tables(self._servers, skipped.__contains__)
            suspects += originals.types.keys() ^ copies.types.keys()
        try:
            for finding in settle_definitions(self._servers, [*suspects, *survey.unreadable]):
                self._add(finding)
                if not _has_comparable_rows(finding):
                    self._unsettled.pop(finding.name, None)
            self._settle_rows()
            self._compare_counters(survey)
            # A provider that hides the accounts hides the whole database mysql.
            if scope.is_everything and not self._servers.expected.server.hides_accounts:
                for finding in compare_time_zones(self._servers):
                    self._add(finding)
        except OperationError as error:
            # REPLICATION means that a server has stopped following the source, or has fallen behind.
            if error.reason is not Reason.REPLICATION or not verdict.differences:
                raise
            # A difference often stops replication, and it is still worth reporting.
            verdict.notes.append(Message("The comparison ended early: ", error, "."))
            verdict.uncompared += [Uncompared(name, "the comparison ended early") for name in sorted(self._unsettled)]
        verdict.differences.sort(key=lambda difference: (difference.name.kind is not Kind.TABLE, difference.name))
        return verdict

    def _suspect_definitions(self, definitions: Comparison) -> list[ObjectName]:
        """Return the objects whose definitions the survey has found unequal. Record those that it could not compare."""
        separate = self._separate_accounts([*definitions.differences, *definitions.not_compared])
        # `not_compared` are unequal in parts that two server versions may spell differently. A changed view or GRANT
        # would look the same, so a comparison of everything must not pass them as equal. One of tables only notes them.
        if self._scope.is_everything:
            self._verdict.uncompared += [
                Uncompared(one.name, f"the two versions may spell it differently ({', '.join(one.parts)})")
                for one in definitions.not_compared
                if one not in separate
            ]
        elif note := describe_not_compared(definitions):
            self._verdict.notes.append(note)
        return [difference.name for difference in definitions.differences if difference not in separate]

    def _settle_rows(self) -> None:
        """Read again the rows of each table that the survey has not found equal."""
        if not self._unsettled:
            return
        self._servers.begin()
        originals, copies = list_tables(self._servers, self._unsettled.__contains__)
        names = sorted(originals.types.keys() & copies.types.keys())  # the others have been dropped since
        for done, name in enumerate(names):
            self._servers.observer.progress("Checking again", done, len(names), "tables")
            check = RowCheck(self._servers, (originals, copies), name, self._unsettled[name])
            for finding in check.run():
                self._add(finding)
            self._verdict.rows += check.rows
            del self._unsettled[name]

    def _compare_counters(self, survey: Survey) -> None:
        """Compare the sequences and the AUTO_INCREMENT counters of the tables that are equal so far."""
        verdict = self._verdict
        named = {one.name for one in verdict.differences} | {one.name for one in verdict.uncompared}
        for finding in compare_sequences(self._servers, survey.sequences - named):
            self._add(finding)
        counters = find_low_counters(self._servers, survey.low_counters - named)
        verdict.differences += filter(None, (counter.difference for counter in counters))
        if lower := [str(counter) for counter in counters if counter.difference is None]:
            verdict.notes.append(
                "These AUTO_INCREMENT counters are lower, as they are after inserts that were rolled back or ignored. "
                f"No row has the ids in between: {list_some(lower)}."
            )

    def _add(self, finding: Finding) -> None:
        if isinstance(finding, Difference):
            self._verdict.differences.append(finding)
        else:
            self._verdict.uncompared.append(finding)

    def _unopened_memory_tables(self) -> set[ObjectName]:
        """Return the MEMORY tables that a server has not opened since its start, and note that they are left out."""
        names = {
            name
            for side in self._servers.sides
            for database in user_databases(side.snapshot)
            for table in read_unopened_memory_tables(side.snapshot, database)
            if (name := ObjectName.of_table(database, table)) in self._scope
        }
        self._note("Not compared, because opening an unused MEMORY table can write to the binlog", names)
        return names

    def _separate_accounts(self, differences: Sequence[Difference]) -> set[Difference]:
        """Return the differences that are expected, because each server gets such accounts separately."""
        if not any(difference.name.kind is Kind.ACCOUNT for difference in differences):
            return set()
        separate = SeparateAccounts(side.server.session for side in self._servers.sides)
        explained = {difference for difference in differences if separate.explains(difference)}
        names = {difference.name for difference in explained}
        self._note("These accounts differ, but are of the kind that each server gets separately", names)
        return explained

    def _note(self, text: str, names: Collection[ObjectName]) -> None:
        if names:
            self._verdict.notes.append(f"{text}: {list_some([str(name) for name in sorted(names)])}.")


def _has_comparable_rows(finding: Finding) -> bool:
    """Return whether a table with this finding about its definition still has the same columns on both servers."""
    if isinstance(finding, Uncompared):
        return False
    return finding.kind is DifferenceKind.DEFINITION and Part.COLUMNS not in finding.parts
