"""The steps of a round: random work, a comparison, a fault under load, status's advice, and another comparison."""

from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from random import Random
from subprocess import CompletedProcess

from support.failover.administrator import Administrator
from support.failover.faults import FAULTS
from support.failover.testbed import FailoverEnv
from support.failover.workload import Workload
from support.random_data.oracle import Contents

from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.managed import APPLICATION
from kingbus_node.demo.servers.replication import ReplicationBroken
from kingbus_node.demo.waiting import Timeout, wait_until
from kingbus_node.demo.workload.ledger import TABLE, Ledger
from stress.rows.comparison import RowsDiffer, check_appliers, compare_servers, count_rows, require_unchanged
from stress.rows.draw import FORMAT_CHANGE, Draw
from stress.rows.formats import FORMATS, change_format, read_format
from stress.rows.work import DATABASES, Work

_TIMEOUT = 180.0
_NOTICE = 60.0
"""The seconds in which status must report a candidate that a change of format has damaged."""


class _StrictAdministrator(Administrator):
    """Runs no command while an applier is stopped, because a rebuild would hide that failure."""

    expects_damage = False

    def run(self, command: str) -> CompletedProcess:
        if not self.expects_damage:
            check_appliers({self._testbed.name(server): server for server in self._testbed.servers})
        return super().run(command)


class ComparedRounds:
    """Rounds on a test bed from `start_prepared`. `seen` counts the kinds of work and the formats that have passed."""

    def __init__(self, testbed: FailoverEnv, pause: float, seen: Counter[str]) -> None:
        self._testbed, self._pause, self._seen = testbed, pause, seen
        self.dba = _StrictAdministrator(testbed)
        source = testbed.wait_source(timeout=_TIMEOUT)
        for name in self._candidates(source):
            done = self.dba.run(f"replicas add {name} --from {testbed.name(source)} --method dump")
            assert done.returncode == 0, f"{name} could not be filled: {done.stderr}"
        grant = f"GRANT SELECT, INSERT, UPDATE, DELETE ON *.* TO {APPLICATION}@'%'"
        source.sql(f"CREATE USER {APPLICATION}@'%'", grant)
        Ledger.create(source)
        self._workload = Workload(source, testbed.app_proxy.port, 0)
        self._workload.change(pause, "")

    def run(self, drawn: Draw) -> str:
        """Run a round, and describe its outcome. Raises AssertionError, ReplicationBroken or Timeout."""
        testbed, rng = self._testbed, Random(f"fault {drawn.seed}")
        self.dba.diary.clear()
        followed, source = self.dba.follow_advice(), testbed.wait_source()
        formats = [read_format(server) for server in (source, *self._candidates(source).values())]
        new = rng.choice([one for one in FORMATS if one != formats[0]]) if drawn.fault == FORMAT_CHANGE else ""
        logs_statements = "STATEMENT" in (*formats, new)
        self.dba.note(logging := f"{formats[0]} to {'/'.join(sorted(set(formats[1:])))}" + f", then {new}" * bool(new))

        work = Work(source, drawn, logs_statements=logs_statements)
        work.create()
        if new:
            change_format(source, list(self._candidates(source).values()), new)
        with self._paused_appliers(source) if drawn.has_backlog else ExitStack():
            statements = work.write()
        if new:
            followed += self._repair_after_format_change(may_be_damaged=formats[0] == "ROW")
            after = self._compare("after the advice was followed")
        else:
            before = self._compare("before the fault")
            self._fail(drawn, rng, logs_statements=logs_statements)
            followed += self.dba.follow_advice()
            require_unchanged(before, after := self._compare("after the fault"), DATABASES)
        testbed.cluster.check()

        self._seen.update([*work.kinds, f"logging {logging}"])
        outcome = [logging, f"{statements} statements, {count_rows(after)} equal rows"]
        return "; ".join([*outcome, "same source" if testbed.wait_source() is source else "new source", *followed])

    def _candidates(self, source: Server) -> dict[str, Server]:
        return {self._testbed.name(server): server for server in self._testbed.servers if server is not source}

    def _compare(self, when: str) -> Contents:
        source = self._testbed.wait_source()
        try:
            return compare_servers(source, self._candidates(source), when)
        finally:
            self.dba.status()  # for the diary

    @contextmanager
    def _paused_appliers(self, source: Server) -> Iterator[None]:
        candidates = self._candidates(source).values()
        for candidate in candidates:
            candidate.sql("STOP REPLICA SQL_THREAD")
        yield
        for candidate in candidates:
            candidate.sql("START REPLICA SQL_THREAD")

    def _repair_after_format_change(self, *, may_be_damaged: bool) -> list[str]:
        """Follow status's advice. The clients did not wait for the leader to notice the change, so the workers that
        were safe with ROW may have damaged a candidate. Status must then say so.
        """
        try:
            self._compare("after the change of format")
        except (RowsDiffer, ReplicationBroken) as damage:
            if not may_be_damaged:
                raise
            self.dba.note(str(damage))
            try:
                wait_until(lambda: not self.dba.status().is_healthy, _NOTICE, "status to notice", interval=0.5)
            except Timeout:
                raise damage from None
            self._seen["damage by a change of format, which status reported"] += 1
        self.dba.expects_damage = may_be_damaged
        followed = self.dba.follow_advice()
        self.dba.expects_damage = False
        return followed

    def _fail(self, drawn: Draw, rng: Random, *, logs_statements: bool) -> None:
        """Inject the fault while clients write to InnoDB tables, look for lost commits, and start all servers."""
        testbed = self._testbed
        for server in testbed.servers:  # other engines do not survive a kill while their tables are open
            server.sql("FLUSH LOCAL TABLES")
        testbed.wait_protected(_TIMEOUT)
        (source := testbed.wait_source()).sql(f"DELETE FROM {TABLE}")
        ledger = Ledger(testbed.app_proxy.port, APPLICATION, clients=2, pause=self._pause)

        def wait_writing() -> None:
            wanted = ledger.progress + 2  # the first may have been committed already
            wait_until(lambda: ledger.progress >= wanted, _TIMEOUT, "clients to write", found=self.dba.status)

        # Some of the random transactions depend on the order in which a server reads rows.
        with ledger, ExitStack() if logs_statements else self._workload.writing(), ExitStack() as cleanup:
            cleanup.callback(testbed.app_proxy.cut)  # frees clients that wait on a server
            wait_writing()
            self.dba.note(f"the fault begins; the source is {testbed.name(source)}")
            FAULTS[drawn.fault](testbed, source, rng)
            testbed.wait_no_promotion(_TIMEOUT)
            testbed.app_proxy.cut()  # as HAProxy does
            wait_writing()
        lost = ledger.lost_commits(testbed.wait_source())
        assert not lost, f"the source lacks commits: {'; '.join(lost)}"
        for server in testbed.servers:
            server.start(_TIMEOUT)
