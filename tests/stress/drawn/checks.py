"""One round, and the checks that hold whatever was drawn. They read the data from the servers, not through Kingbus."""

from contextlib import ExitStack, closing, suppress
from random import Random
from typing import NamedTuple

import pymysql
from pymysql.constants import ER
from support.failover.administrator import Administrator, Verdict
from support.failover.testbed import FailoverEnv

from kingbus_node.demo.servers.instance import REPLICATION_USER, Server
from kingbus_node.demo.servers.managed import ADMIN_USER, APPLICATION
from kingbus_node.demo.servers.replication import caught_up, executed_gtids, wait_caught_up
from kingbus_node.demo.waiting import Timeout, wait_until
from kingbus_node.demo.workload.ledger import TABLE, Ledger
from stress.drawn.draw import Draw
from stress.drawn.faults import FAULTS, Source
from stress.drawn.risks import RISKS
from stress.drawn.work import NOTICE, SCHEMA, WORK, Scene
from stress.restore_history import State, differences, read_state

_PROMISED = 90.0
"""Seconds to wait for a failover or for writes that status has promised."""
_UNPROMISED = 8.0
"""Seconds to wait for them after a warning. A failover that happens all the same must lose nothing either."""


class _Commits(NamedTuple):
    """The commits that clients had seen at one moment: the work's receipts, and the ledger's last entries."""

    receipts: list[str]
    entries: dict[int, int]

    def missing_on(self, server: Server) -> list[str]:
        with closing(server.connect()) as session:
            missing = [f"no row for {receipt}" for receipt in self.receipts if not _finds_row(session, receipt)]
        lists = server.sql(f"SELECT list, MAX(entry), COUNT(*) FROM {TABLE} GROUP BY list")
        return missing + Ledger.compare(self.entries, lists)


class CheckedRounds:
    """Rounds on one test bed. They must run inside the context of `ledger`."""

    def __init__(self, testbed: FailoverEnv, pause: float) -> None:
        self._testbed, self._receipts = testbed, []
        self.dba = Administrator(testbed)
        Ledger.create(source := testbed.wait_source())
        source.sql(*SCHEMA)
        self.ledger = Ledger(testbed.app_proxy.port, APPLICATION, clients=2, pause=pause)

    def run(self, drawn: Draw) -> str:
        """Run a round, and describe its outcome. Raises AssertionError or Timeout if a check fails."""
        testbed, dba, fault = self._testbed, self.dba, FAULTS[drawn.fault]
        dba.diary.clear()
        followed, old = dba.follow_advice(), testbed.wait_source()

        def scene(name: str) -> Scene:
            return Scene(testbed, dba, old, self._receipts, Random(f"{name} {drawn.seed}"))

        with ExitStack() as working:
            for name, variant in drawn.risks.items():
                working.enter_context(RISKS[name].take(scene(name), variant))
            self._check_candidates("before the fault")
            for name in drawn.work:
                working.enter_context(WORK[name](scene(name)))
            before = dba.status()
            said = f"status said {'protected' if before.is_protected else 'not protected'}"
            dba.note(f"the fault begins; the source is {testbed.name(old)}, and {said}")
            with fault.inject(scene(drawn.fault)):
                if (fault.source is not Source.LOST or self._fails_over(old, before)) and self._writes_return(before):
                    self._check_data(f"after the fault ({said})")
            dba.note("the fault has ended")
            if not self._writes_return(before):
                followed += dba.follow_advice()
        self._check_data(f"after the work ({said})")
        self._check_candidates("after the work")
        followed += dba.follow_advice()
        dba.finish_commands()
        self._wait_for_writes(_PROMISED)
        self._check_data("after the advice was followed")
        source = testbed.wait_source()
        assert source is old or fault.source is not Source.HEALTHY, "a healthy source was replaced"
        self._compare(source)
        testbed.cluster.check()
        return "; ".join([said, "same source" if source is old else "new source", *followed])

    def _fails_over(self, old: Server, before: Verdict) -> bool:
        """Return whether a lost source is replaced, which a protected one must be. Manual mode takes one command."""
        testbed = self._testbed

        def is_replaced() -> bool:
            self.dba.status()
            if testbed.settings["failover"]["mode"] == "manual":
                self.dba.run("source promote")
            return testbed.source() not in (None, old)

        with suppress(*() if before.is_protected else (Timeout,)):
            timeout = _PROMISED if before.is_protected else _UNPROMISED
            wait_until(is_replaced, timeout, "the failover of a protected source", interval=1, found=self.dba.status)
            testbed.app_proxy.cut()  # as HAProxy does
            return True
        return False

    def _writes_return(self, before: Verdict) -> bool:
        """Return whether writes return without a person, which they must unless status has named a problem."""
        try:
            self._wait_for_writes(_PROMISED if before.is_healthy else _PROMISED / 3)
        except Timeout:
            if before.is_healthy:
                raise
            return False
        return True

    def _wait_for_writes(self, timeout: float) -> None:
        wanted = self.ledger.progress + 2  # the first may have been committed already
        wait_until(lambda: self.ledger.progress >= wanted, timeout, "writes to return", found=self.dba.status)

    def _check_data(self, when: str) -> None:
        commits = self._commits()
        lost = commits.missing_on(self._testbed.wait_source())
        assert not lost, f"the source lacks data {when}: {'; '.join(lost[:5])}"

    def _commits(self) -> _Commits:
        return _Commits(list(self._receipts), self.ledger.confirmed)

    def _check_candidates(self, when: str) -> None:
        source = self._testbed.wait_source()
        for server in self._testbed.servers:
            if server is not source:
                self._check_candidate(server, source, when)

    def _check_candidate(self, server: Server, source: Server, when: str) -> None:
        """Check that a server has every commit once it has the GTIDs, if it is promotable or takes reads."""
        commits = self._commits()
        gtids = executed_gtids(source)
        name = self._testbed.name(server)
        wait_until(
            lambda: not self.dba.is_trusted(server) or caught_up(server, gtids), _PROMISED, f"{name} to catch up"
        )
        wait_until(
            lambda: not self.dba.is_trusted(server) or not commits.missing_on(server),
            NOTICE,
            f"{name}, which lacks data {when}, to be neither promotable nor readable",
            interval=1,
            found=lambda: commits.missing_on(server)[:5],
        )

    def _compare(self, source: Server) -> None:
        """Hold back all commits, and compare all databases of each server with the source's."""
        with closing(source.connect()) as lock:
            lock.query("SET wait_timeout = 600, lock_wait_timeout = 60")
            lock.query("FLUSH TABLES WITH READ LOCK")
            expected = _contents(source)
            for server in self._testbed.servers:
                if server is not source:
                    wait_caught_up(source, server, _PROMISED)
                    found = differences(expected, _contents(server))
                    assert not found, f"status is healthy, but {self._testbed.name(server)} differs: {found}"


def _finds_row(session: pymysql.Connection, query: str) -> bool:
    try:
        return session.query(query) > 0
    except pymysql.MySQLError as error:
        if error.args[0] not in (ER.BAD_DB_ERROR, ER.NO_SUCH_TABLE):
            raise
        return False


def _contents(server: Server) -> State:
    """Leave out the hashes of the cluster's own passwords, which each server salts by itself."""
    state = read_state(server)
    return {**state, "passwords": [row for row in state["passwords"] if row[0] not in (ADMIN_USER, REPLICATION_USER)]}
