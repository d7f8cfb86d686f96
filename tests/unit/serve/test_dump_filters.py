"""GTID filtering: a dump skips the replica's transactions as a real source does, for any entry and block size."""

import struct
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.binlogs.make import GTID_FLAGS_STANDALONE, Maker
from unit.serve.dumps import CAPABLE, CRC32, ServedLog, by_gtid, file_names, with_positions
from unit.serve.dumps import by_position as from_file
from unit.serve.reference import File, MariadbDump, mysql_stream

from kingbus_node.binlog.build import make_event
from kingbus_node.binlog.constants import EventType, Flavor
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbGtid, MariadbState
from kingbus_node.serve.dump.refusals import (
    diverged_error,
    not_in_binlog,
    sequence_gap,
    state_not_found,
)
from kingbus_node.store.shared_runs import SharedRuns
from kingbus_node.wire.commands import DumpFlag
from kingbus_node.wire.errors import ErrorCode, MySQLError

_T = EventType
UUIDS = (bytes(range(16)), b"\xee" * 16)
MAKER = Maker()
NUMBERS = 12
DOMAINS, SERVERS, SEQUENCES = 3, 2, 9

cuts = st.tuples(st.sampled_from([1, 150, 400, 1 << 20]), st.sampled_from([65536, 1 << 20]), st.booleans())


@contextmanager
def served(flavor: Flavor, files: list[File], target: int, block: int, shared: bool = False) -> Iterator[ServedLog]:
    """Yield a served log that contains `files`. `shared`: dumps get the blocks that another dump has just read."""
    with tempfile.TemporaryDirectory() as directory, ServedLog(Path(directory), flavor, target=target) as log:
        for file in files:
            log.importer.events(file.name, file.events)
        if shared:
            log.registry.shared_runs = SharedRuns(lambda: True, min_run_bytes=0)
            log.run(from_file(), CRC32)  # on MariaDB an old replica, whose events are rewritten in place
            assert log.registry.shared_runs.size or target == 1 << 20  # large entries are not shared
        yield log.with_block(block)


def description(version: str, created: int) -> bytes:
    body = struct.pack("<H50sIB", 4, version.encode(), created, 19) + bytes(42) + b"\1"
    return make_event(_T.FORMAT_DESCRIPTION, body, server_id=1, checksum=True)


# -- MySQL


def mysql_group(uuid: bytes, number: int, tag: str, kind: int) -> list[bytes]:
    """Return the events of a transaction; `kind` selects its form."""
    gtid = MAKER.tagged_gtid(number, tag, uuid) if tag else MAKER.gtid(number, uuid)
    if kind == 0:
        return [gtid, MAKER.query(b"DROP TABLE t")]
    rows = [MAKER.event(_T.TABLE_MAP, b"t"), MAKER.event(_T.WRITE_ROWS, b"r" * 60)]
    return [gtid, MAKER.query(b"BEGIN"), *rows * (kind - 1), MAKER.xid()]


@st.composite
def mysql_files(draw: st.DrawFn) -> list[File]:
    """Generate binlog files with transactions from several sources, in any order and with unique GTIDs."""
    gtids = [(uuid, number, tag) for uuid in UUIDS for number in range(1, NUMBERS + 1) for tag in ("", "t")]
    chosen = draw(st.permutations(gtids))[: draw(st.integers(0, 20))]
    files = []
    last = draw(st.integers(1, 4))
    for number, name in enumerate(file_names(last), 1):
        events = [
            description("9.7.4", draw(st.sampled_from([0, 1_700_000_000]))),
            MAKER.event(_T.PREVIOUS_GTIDS, bytes(8)),
        ]
        share = len(chosen) if number == last else draw(st.integers(0, len(chosen)))
        for gtid in chosen[:share]:
            events += mysql_group(*gtid, draw(st.integers(0, 3)))
        chosen = chosen[share:]
        if number < last:
            events += draw(st.sampled_from([[], [MAKER.event(_T.STOP)], [MAKER.event(_T.ROTATE, bytes(8) + b"next")]]))
        files.append(File(name, with_positions(events)))
    return files


@st.composite
def gtid_sets(draw: st.DrawFn) -> GtidSet:
    out = GtidSet()
    for uuid in (*UUIDS, b"\x77" * 16):
        for tag in ("", "t"):
            for number in draw(st.sets(st.integers(1, NUMBERS + 2))):
                out.add(uuid, number, tag)
    return out


@given(files=mysql_files(), held=gtid_sets(), cut=cuts, flags=st.sampled_from([1, 3]), data=st.data())
@pytest.mark.fuzz
def test_mysql_dump_skips_transactions_the_replica_has(
    files: list[File], held: GtidSet, cut: tuple[int, int, bool], flags: int, data: st.DataObject
) -> None:
    name = data.draw(st.sampled_from(["", *(file.name for file in files)]))
    with served(Flavor.MYSQL, files, *cut) as log:
        answer = log.run(by_gtid(held, flags=flags, file=name))
    assert answer.error is None
    version = 2 if flags & DumpFlag.MYSQL_HEARTBEAT_V2 else 1
    assert answer.events == mysql_stream(files, held, name=name, heartbeat_version=version)
    assert answer.sequences == [number % 256 for number in range(1, len(answer.sequences) + 1)]


def test_an_anonymous_transaction_ends_a_gtid_dump(tmp_path: Path) -> None:
    group = [MAKER.query(b"BEGIN"), MAKER.xid()]
    head = [description("9.7.4", 0), MAKER.gtid(1), *group]
    file = with_positions([*head, MAKER.anonymous_gtid(), *group])
    with ServedLog(tmp_path, Flavor.MYSQL) as log:
        log.importer.events("binlog.000001", file)
        answer = log.run(by_gtid(""))
        assert answer.events[1:] == file[:4]
        position = 4 + sum(map(len, head))
        assert answer.message == (
            "Cannot replicate anonymous transaction when AUTO_POSITION = 1, at file binlog.000001, position "
            f"{position}."
        )
        assert log.run(from_file()).events[1:] == file


# -- MariaDB


def mariadb_group(gtid: MariadbGtid, kind: int) -> list[bytes]:
    """Return the events of a transaction; `kind` selects its form."""
    head = MAKER.mariadb_gtid(gtid.domain, gtid.server, gtid.sequence, GTID_FLAGS_STANDALONE if kind == 0 else 0)
    if kind == 0:
        return [head, MAKER.event(_T.INTVAR, bytes(9)), MAKER.query(b"DROP TABLE t")]
    rows = [MAKER.event(_T.ANNOTATE_ROWS, b"INSERT"), MAKER.event(_T.TABLE_MAP, b"t"), MAKER.event(_T.WRITE_ROWS, b"r")]
    return [head, *rows * (kind - 1), MAKER.query(b"COMMIT") if kind == 2 else MAKER.xid()]


@st.composite
def mariadb_gtids(draw: st.DrawFn) -> list[MariadbGtid]:
    """Generate GTIDs in log order: sequence numbers increase within each domain, with gaps."""
    out = []
    numbers = dict.fromkeys(range(DOMAINS), 0)
    for _ in range(draw(st.integers(0, 16))):
        domain, server = draw(st.integers(0, DOMAINS - 1)), draw(st.integers(1, SERVERS))
        numbers[domain] += draw(st.integers(1, 2))
        out.append(MariadbGtid(domain, server, numbers[domain]))
    return out


@st.composite
def mariadb_files(draw: st.DrawFn) -> list[File]:
    gtids = draw(mariadb_gtids())
    files = []
    last = draw(st.integers(1, 4))
    state = MariadbState()
    for number, name in enumerate(file_names(last), 1):
        listed = state.encode() if state else state.encode() + bytes(2)
        created = draw(st.sampled_from([0, 1_700_000_000]))
        events = [description("10.11.19-MariaDB", created), MAKER.event(_T.GTID_LIST, listed)]
        events.append(MAKER.event(_T.BINLOG_CHECKPOINT, struct.pack("<I", 1) + b"b"))
        share = len(gtids) if number == last else draw(st.integers(0, len(gtids)))
        for gtid in gtids[:share]:
            events += mariadb_group(gtid, draw(st.integers(0, 3)))
            events += draw(st.sampled_from([[], [], [MAKER.event(_T.BINLOG_CHECKPOINT, struct.pack("<I", 1) + b"b")]]))
            state.update(*gtid)
        gtids = gtids[share:]
        if number < last:
            events += draw(st.sampled_from([[], [MAKER.event(_T.STOP)], [MAKER.event(_T.ROTATE, bytes(8) + b"next")]]))
        files.append(File(name, with_positions(events)))
    return files


positions = st.dictionaries(
    st.integers(0, DOMAINS), st.tuples(st.integers(1, SERVERS + 1), st.integers(1, SEQUENCES)), max_size=DOMAINS + 1
).map(lambda chosen: {domain: MariadbGtid(domain, *rest) for domain, rest in chosen.items()})


@given(
    files=mariadb_files(),
    start=positions,
    until=st.one_of(st.none(), st.none(), positions),
    stop_before=st.booleans(),
    strict=st.booleans(),
    ignore=st.booleans(),
    annotate=st.booleans(),
    cut=cuts,
)
@pytest.mark.fuzz
def test_mariadb_dump_skips_transactions_the_replica_has(
    files: list[File],
    start: dict[int, MariadbGtid],
    until: dict[int, MariadbGtid] | None,
    stop_before: bool,
    strict: bool,
    ignore: bool,
    annotate: bool,
    cut: tuple[int, int, bool],
) -> None:
    flags = DumpFlag.NON_BLOCK | (DumpFlag.MARIADB_ANNOTATE_ROWS if annotate else 0)
    variables = {
        **CAPABLE,
        "slave_connect_state": ",".join(map(str, start.values())).encode(),
        "slave_gtid_strict_mode": int(strict),
        "slave_gtid_ignore_duplicates": int(ignore),
        "slave_gtid_until_before_gtids": int(stop_before),
    }
    if until is not None:
        variables["slave_until_gtid"] = ",".join(map(str, until.values())).encode()
    with served(Flavor.MARIADB, files, *cut) as log:
        # File and position are ignored when there is a GTID position.
        answer = log.run(from_file(99, "no such file", flags), variables)
    expected, refused = MariadbDump(
        files, dict(start), None if until is None else dict(until), strict, ignore, annotate, stop_before
    ).outcome()
    assert answer.events == expected
    if refused is None:
        assert answer.error is None
    else:
        texts = {"hole": sequence_gap, "ahead": not_in_binlog, "diverged": diverged_error}
        error = state_not_found() if refused.gtid is None else texts[refused.reason](refused.gtid)
        assert answer.message == error.message
    assert answer.sequences == [number % 256 for number in range(1, len(answer.sequences) + 1)]


@pytest.mark.parametrize(("stop_before", "sent"), [(0, 2), (1, 1)])
def test_until_sql_before_gtids_withholds_the_named_transaction(stop_before: int, sent: int, tmp_path: Path) -> None:
    head = [description("10.11.19-MariaDB", 0), MAKER.event(_T.GTID_LIST, MariadbState().encode() + bytes(2))]
    groups = [event for sequence in (1, 2, 3) for event in mariadb_group(MariadbGtid(0, 1, sequence), 0)]
    until = {"slave_connect_state": b"", "slave_until_gtid": b"0-1-2", "slave_gtid_until_before_gtids": stop_before}
    with ServedLog(tmp_path, Flavor.MARIADB) as log:
        log.importer.events("binlog.000001", with_positions([*head, *groups]))
        answer = log.run(from_file(flags=0), {**CAPABLE, **until})
    assert answer.error is None
    assert [event[4] for event in answer.events].count(_T.MARIADB_GTID) == sent


def test_strict_mode_ignores_gap_after_until_gtid(tmp_path: Path) -> None:
    head = [description("10.11.19-MariaDB", 0), MAKER.event(_T.GTID_LIST, MariadbState().encode() + bytes(2))]
    wanted, unwanted = mariadb_group(MariadbGtid(1, 1, 1), 0), mariadb_group(MariadbGtid(2, 1, 5), 0)
    with ServedLog(tmp_path, Flavor.MARIADB) as log:
        log.importer.events("binlog.000001", with_positions([*head, *wanted, *unwanted]))
        gap = {**CAPABLE, "slave_connect_state": b"2-1-4", "slave_gtid_strict_mode": 1}
        assert "GTID strict mode" in log.run(from_file(), gap).message
        assert log.run(from_file(), {**gap, "slave_until_gtid": b"1-1-1"}).error is None


def test_replica_ahead_in_a_new_domain_gets_retryable_error(tmp_path: Path) -> None:
    """The replica comes from the source with GTIDs of a new domain that this node has not received yet."""
    head = [description("10.11.19-MariaDB", 0), MAKER.event(_T.GTID_LIST, MariadbState().encode() + bytes(2))]
    first = with_positions([*head, *mariadb_group(MariadbGtid(0, 1, 1), 0)])
    with ServedLog(tmp_path, Flavor.MARIADB) as log:
        log.importer.events("binlog.000001", first)
        client = log.start(from_file(flags=0), {**CAPABLE, "slave_connect_state": b"0-1-1,9-1-3"})
        client.events(2)
        log.importer.append_events(with_positions(mariadb_group(MariadbGtid(9, 1, 1), 0), 4 + sum(map(len, first))))
        log.registry.wake_all()
        error = client.wait_end()
        client.disconnect()
    assert isinstance(error, MySQLError)
    assert (error.code, "9-1-3" in error.message) == (ErrorCode.SERVER_SHUTDOWN, True)
