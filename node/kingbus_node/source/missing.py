"""Describes the log's transactions that a refused source lacks, and the ways to continue.

Another system's failover can promote a replica that had received less than Kingbus. Only an administrator can decide
whether the new primary gets those transactions, or goes without them.
"""

import logging
import zlib
from dataclasses import dataclass

from kingbus_node.api.source import MissingTransactions, WayToContinue
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.executed import executed_from_json
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbRange, MariadbState
from kingbus_node.dbserver.comparison.compare import compare
from kingbus_node.dbserver.errors import Cause, Refused, ServerError
from kingbus_node.source.checks import SourceInfo
from kingbus_node.source.errors import Diverged
from kingbus_node.source.extra_dump import ExtraDumps
from kingbus_node.source.gtid_gaps import deleted_domains
from kingbus_node.source.gtid_reuse import find_reuse_risk, find_reused_gtid, other_members_domains
from kingbus_node.source.metadata import source_identity
from kingbus_node.store.errors import StoreError
from kingbus_node.store.log import Log
from kingbus_node.store.state import LogState
from kingbus_node.util.suggestions import Spelling, Suggestion, shell_words, suggest

logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class _Gap:
    gtids: str
    count: int
    reused: str | None  # None if that could not be checked

    @property
    def file(self) -> str:
        """A name of its own, so that a pasted command neither overwrites nor applies the file of an earlier gap."""
        return f"missing-{zlib.crc32(self.gtids.encode()):08x}.binlog"


class MissingFinder:
    """Examines the refusals of one reader, in its thread."""

    def __init__(self, log: Log) -> None:
        self._log = log
        self._reuse: tuple[tuple[str, str], str] | None = None  # the last check's server and gap, and its result

    def find(self, error: Refused, info: SourceInfo | None, dumps: ExtraDumps) -> MissingTransactions | None:
        """Return None if `error` has another cause, or the server is no successor: it is unrelated, or a replica that
        may still catch up. `info` and `dumps` are of the server that was refused.
        """
        if not (
            isinstance(error, Diverged) and error.known_cause is Cause.TRANSACTIONS_MISSING and error.missing and info
        ):
            return None
        if dumps.settings.failover.mode != "off":
            return None  # the way to continue is then a promotion, which loses nothing
        state = self._log.state
        is_successor = compare(info.gtids, state).shares_history() or _numbered_from(state, info)
        if info.replicates or info.clusters or not is_successor:
            return None
        try:
            if isinstance(state.executed, GtidSet):
                reused = self._find_reused(error.missing, info, dumps)
                gap = _Gap(error.missing, GtidSet.parse(error.missing).count, reused)
            else:
                gap = _mariadb_gap(state, MariadbState.parse(error.missing), info)
            ways = [self._abandon(gap, info)]
        except StoreError as failure:
            logger.info("cannot list the transactions that %s lacks: %s", dumps.endpoint, failure)
            return None
        # Applied to one member of a Galera cluster, another's local write would stop the next change of member too.
        if gap.reused == "" and not other_members_domains(executed_from_json(info.flavor, error.missing), info):
            ways.insert(0, _apply(gap.file, state, info, dumps))
        save = suggest("binlogs export --missing --to", gap.file)
        return MissingTransactions(
            endpoint=str(dumps.endpoint),
            gtids=gap.gtids,
            count=gap.count,
            reused=gap.reused or "",
            save=Spelling().command(save),
            save_words=save.words,
            ways=tuple(ways),
        )

    def _find_reused(self, missing: str, info: SourceInfo, dumps: ExtraDumps) -> str | None:
        """Ask a MySQL server once for each gap: a further reuse would make the gap smaller."""
        key = info.identity, missing
        if self._reuse is None or self._reuse[0] != key:
            try:
                self._reuse = key, find_reused_gtid(self._log, info, dumps)
            except (ServerError, BinlogError) as error:
                logger.debug("cannot check whether %s has reused GTIDs: %s", dumps.endpoint, error)
                return None
        return self._reuse[1]

    def _abandon(self, gap: _Gap, info: SourceInfo) -> WayToContinue:
        state = self._log.state
        text = "Continue without them."
        if state.executed and (risk := find_reuse_risk(state.executed, info, deleted_domains(self._log))):
            text += f" First keep its clients out and run {risk.remedy} on it, so that it does not reuse their GTIDs."
        text += (
            " Replicas, CDC tools and the archive keep them, and so differ from the source: rebuild the replicas, "
            "correct what the CDC tools have delivered, and take a new backup."
        )
        if gap.reused and isinstance(state.executed, GtidSet):
            text += " They never get the source's transactions that have reused GTIDs."
        elif gap.reused:
            text += " A replica with gtid_strict_mode stops at the first reused number."
        switch = _switch(info, "--force")
        return WayToContinue(text, Spelling().command(switch), switch.words)


def _numbered_from(state: LogState, info: SourceInfo) -> MariadbState:
    """Return the position after which a MariaDB server's binlogs begin, if it has purged none, and that is in the log.
    Nothing else shows what a replica had applied once mariadb-operator has cleared its gtid_slave_pos.
    """
    first = info.gtids.first
    if first is None or first.sequence == 1 or info.gtids.purged:
        return MariadbState()
    log = MariadbState.expect(state.executed)
    before = first._replace(sequence=first.sequence - 1)
    return MariadbState([before] if log.reaches(first) and not log.has(first) else [])


def _mariadb_gap(state: LogState, missing: MariadbState, info: SourceInfo) -> _Gap:
    """Return the transactions after the server's last one in the log, in each domain of `missing`."""
    log = MariadbState.expect(state.executed)
    comparison = compare(info.gtids, state)
    common = comparison.without_errant().highest().union(_numbered_from(state, info))
    abandoned = MariadbState.parse(state.metadata.settings.accept_missing)
    lacked: list[MariadbRange] = []
    reused: list[MariadbRange] = []
    count = 0
    for domain, server, last in missing:
        after = 0 if (shared := common.newest(domain)) is None else shared.sequence
        if after >= last:  # after a forced switch, the log's numbers can go back
            after = MariadbState.expect(info.gtids.executed).last_sequence(domain, server) or 0
        count += last - after
        lacked += [
            MariadbRange(domain, gtid.server, after + 1, gtid.sequence)
            for gtid in log.beyond(abandoned)
            if gtid.domain == domain and gtid.sequence > after
        ]
        reused += [
            MariadbRange(domain, gtid.server, after + 1, min(gtid.sequence, last))
            for gtid in MariadbState.expect(comparison.errant())
            if gtid.domain == domain and gtid.sequence > after
        ]
    return _Gap(",".join(map(str, lacked)), count, ",".join(map(str, reused)))


def _apply(file: str, state: LogState, info: SourceInfo, dumps: ExtraDumps) -> WayToContinue:
    dialect = info.dialect
    comparison = compare(info.gtids, state)
    privileges = " and ".join(dialect.replay_session_privileges)
    text = f"Keep them: apply the file to the source as an administrator (it needs {privileges})."
    if comparison.lost_own_writes(info.server):
        text += " Do so only if nothing has been written to it since it lost them: it reuses their GTIDs."
    elif isinstance(state.executed, MariadbState) and not info.strict:
        # A dump starts after the log's last GTID, so it would skip a write that precedes the replayed transactions.
        text += " Run SET GLOBAL gtid_strict_mode = ON there first, so that it refuses them once a client has written."
    elif isinstance(state.executed, GtidSet) and comparison.errant():
        text += (
            f" It has newer writes, which they may collide with or overwrite: read {dialect.binlog_program} -v "
            f"{shell_words(file)} first."
        )
    if source_identity(state) == info.identity:  # its files now differ from the log's
        text += f" Then run {Spelling().command(_switch(info))}."
    else:
        text += " The cluster then continues by itself."
    server = shell_words(f"--host={dumps.endpoint.host}", f"--port={dumps.endpoint.port}")
    # With comments, the client of MySQL 8.4 stops at CREATE TABLE … AS SELECT.
    client = f"{dialect.client_programs[0]} --binary-mode --skip-comments"
    return WayToContinue(text, f"{dialect.binlog_program} {shell_words(file)} | {client} {server}", command_words=())


def _switch(info: SourceInfo, *options: str) -> Suggestion:
    """Return the command that switches to the refused server, and keeps the other endpoints."""
    return suggest("source switch", *info.endpoints, *options)
