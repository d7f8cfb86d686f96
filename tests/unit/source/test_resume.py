"""After a disconnect anywhere in a dump, the log stays a byte-exact copy of the binlogs or the source is refused."""

from collections.abc import Callable
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st
from unit.source.harness import FLAVORS, SEMI_SYNC, Harness, assert_holds
from unit.source.source_model import OTHER_UUID, SourceModel, chunks_of, small_source

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbGtid, MariadbState
from kingbus_node.dbserver.comparison.compare import compare
from kingbus_node.dbserver.errors import Cause, Disconnected, Refused, StreamError
from kingbus_node.dbserver.facts.group import GaleraSettings, Group, GroupKind
from kingbus_node.dbserver.facts.gtids import ServerGtids
from kingbus_node.source import batch, resume
from kingbus_node.source.errors import Diverged
from kingbus_node.source.gtid_gaps import deleted_domains
from kingbus_node.source.gtid_reuse import find_reuse_risk
from kingbus_node.source.names import next_file_names
from kingbus_node.source.settings import Switch
from kingbus_node.store.entry import Entry, Flag, Kind, Meta
from kingbus_node.store.metadata import StoredSettings
from kingbus_node.util.addresses import Address
from kingbus_node.wire.commands import parse_binlog_dump_gtid

KINDS = pytest.mark.parametrize(
    ("flavor", "legacy_positions"),
    [(Flavor.MYSQL, True), (Flavor.MARIADB, True), (Flavor.MARIADB, False)],
    ids=["mysql", "mariadb-10.11", "mariadb-11.8"],
)


@FLAVORS
@pytest.mark.parametrize("checksum", [True, False], ids=["CRC32", "NONE"])
def test_full_dump_matches_source_binlogs(flavor: Flavor, checksum: bool) -> None:
    origin, harness = small_source(flavor, checksum=checksum), Harness()
    assert isinstance(harness.session(origin), Disconnected)
    assert_holds(harness, origin)


@FLAVORS
@SEMI_SYNC
@pytest.mark.long(but="plain-mariadb")
def test_dump_resumes_exactly_after_disconnect_at_any_byte(flavor: Flavor, semi_sync: bool) -> None:
    origin = small_source(flavor)
    for cut in range(0, Harness().length(origin) + 1, 3 if semi_sync else 1):
        harness = Harness(entry_bytes=300)
        harness.session(origin, cut=cut, semi_sync=semi_sync)
        harness.session(origin, semi_sync=semi_sync)
        assert_holds(harness, origin)


def test_resume_is_exact_for_events_with_zero_log_pos() -> None:
    origin = small_source(Flavor.MARIADB, legacy_positions=False)
    for cut in range(0, Harness().length(origin) + 1, 3):
        harness = Harness(entry_bytes=300)
        harness.session(origin, cut=cut)
        harness.session(origin)
        assert_holds(harness, origin)


@pytest.fixture
def small_positions(monkeypatch: pytest.MonkeyPatch) -> int:
    """Use 11-bit instead of 32-bit positions, so that small files wrap around."""
    wrap = 1 << 11
    monkeypatch.setattr(batch, "_WRAP", wrap)
    monkeypatch.setattr(resume, "_MAX_FILE_POSITION", wrap - 1)
    return wrap


@KINDS
def test_resume_is_exact_after_log_pos_wraps_around(
    small_positions: int, flavor: Flavor, legacy_positions: bool
) -> None:
    origin = SourceModel(flavor, wrap=small_positions, legacy_positions=legacy_positions)
    for size in (300, 700, 1, 900, 10, 400, 800, 2, 3):
        origin.write(bytes(size), b"row")
        if flavor is Flavor.MARIADB and size == 10:
            origin.checkpoint()
    if flavor is Flavor.MYSQL:  # MariaDB, asked by GTID, would leave out a ROTATE with nothing new before it
        origin.rotate()
        origin.write(b"in the next file")
    assert origin.files[0].end > 2 * small_positions
    for cut in range(0, Harness().length(origin) + 1, 43):
        harness = Harness(entry_bytes=300)
        harness.session(origin, cut=cut)
        for _ in range(2):
            assert isinstance(harness.session(origin), Disconnected)
        assert_holds(harness, origin)


@FLAVORS
def test_start_far_into_file_gets_correct_position(small_positions: int, flavor: Flavor) -> None:
    """The gap exceeds half the position range. Only MySQL can report a gap beyond the whole range."""
    origin = SourceModel(flavor, wrap=small_positions)
    for size in (500, 600) if flavor is Flavor.MARIADB else (500, 600, 700, 800):
        origin.write(bytes(size))
    start, position = str(origin.executed), origin.files[0].end
    origin.write(b"wanted")
    harness = Harness(start=start)
    harness.session(origin)
    entries = [entry for entry in harness.log.live() if not entry.flags & Flag.FILE_START]
    assert [(entry.start_pos, entry.end_pos) for entry in entries] == [(position, origin.files[0].end)]
    origin.write(b"more")
    harness.session(origin)
    assert harness.log.state.end_pos == origin.files[0].end
    assert str(harness.log.state.executed) == str(origin.executed)


@FLAVORS
def test_interrupted_transaction_is_cancelled_and_fetched_again(flavor: Flavor) -> None:
    origin = SourceModel(flavor)
    origin.write(b"before")
    origin.write(*[bytes(100) for _ in range(20)])
    harness = Harness(entry_bytes=500)
    harness.session(origin, cut=harness.length(origin) - 700, chunks=chunks_of(97))
    assert harness.log.state.open_index is not None
    harness.session(origin, chunks=chunks_of(97))
    assert_holds(harness, origin)
    assert [entry.kind for entry in harness.log.entries].count(Kind.CANCEL) == 1
    fragments = [
        entry for entry in harness.log.live() if entry.flags & (Flag.FIRST | Flag.LAST) != Flag.FIRST | Flag.LAST
    ]
    assert len(fragments) > 2
    assert sum(entry.transaction_count for entry in fragments) == 1
    assert [bool(entry.meta.gtids) for entry in fragments] == [False] * (len(fragments) - 1) + [True]


@FLAVORS
def test_fragment_size_is_bounded_for_large_reads(flavor: Flavor) -> None:
    origin, harness = SourceModel(flavor), Harness(entry_bytes=500)
    origin.write(*[bytes(100) for _ in range(300)])
    harness.session(origin, chunks=chunks_of(25_000))
    assert_holds(harness, origin)
    sizes = [len(entry.payload) for entry in harness.log.live()]
    assert sum(sizes[:-1]) > 20_000
    assert max(sizes[:-1]) < 2_300


@FLAVORS
def test_resume_in_next_file_after_source_restart(flavor: Flavor) -> None:
    origin, harness = small_source(flavor), Harness()
    harness.session(origin)
    origin.restart()
    origin.write(b"five")
    harness.session(origin)
    assert_holds(harness, origin)


@FLAVORS
def test_resume_after_source_crash_without_rotate_event(flavor: Flavor) -> None:
    origin, harness = small_source(flavor), Harness()
    harness.session(origin)
    origin.new_file()
    origin.new_file()
    origin.write(b"five")
    harness.session(origin)
    assert_holds(harness, origin)


@FLAVORS
def test_files_without_transactions_are_not_lost(flavor: Flavor) -> None:
    origin, harness = SourceModel(flavor), Harness()
    origin.rotate()
    harness.session(origin)
    origin.rotate()
    origin.rotate()
    harness.session(origin)
    assert_holds(harness, origin)


@FLAVORS
def test_resume_in_next_file_when_log_ends_with_rotate(flavor: Flavor) -> None:
    origin, harness = small_source(flavor), Harness()
    rotated = harness.length(origin)
    origin.rotate()
    harness.session(origin, cut=rotated + 50)
    file = harness.log.state.file
    assert file is not None
    assert file.closed
    origin.write(b"five")
    harness.session(origin)
    assert_holds(harness, origin)


@FLAVORS
def test_resume_fetches_only_the_log_tail_again(flavor: Flavor) -> None:
    origin, harness = SourceModel(flavor), Harness(entry_bytes=300)
    for _ in range(50):
        origin.write(b"row")
    whole = harness.length(origin)
    harness.session(origin)
    assert harness.length(origin) < whole / 5
    origin.write(b"more")
    harness.session(origin)
    assert_holds(harness, origin)


def test_resume_is_exact_beyond_4_gib() -> None:
    origin, harness = SourceModel(Flavor.MYSQL), Harness()
    harness.session(origin)
    origin.write(b"row")
    harness.session(origin)
    # Move the transaction 4 GiB further into its file, in the log and on the source. Its events stay the same.
    far = 1 << 32
    entry, file = harness.log.entries[-1], harness.log.folded.file
    assert file is not None
    harness.log.entries[-1] = replace(entry, start_pos=entry.start_pos + far, end_pos=entry.end_pos + far)
    harness.log.folded.file = file._replace(end_pos=file.end_pos + far)
    events = origin.files[-1].events
    origin.files[-1].events = [replace(e, start=e.start + far * (e.group is not None)) for e in events]
    gtid = origin.write(b"next")
    assert isinstance(harness.session(origin), Disconnected)
    assert parse_binlog_dump_gtid(harness.commands[-1][1:]).position > far
    assert harness.log.state.end_pos == origin.files[-1].end > far
    assert str(harness.log.state.executed) == str(origin.executed) == gtid.replace(":", ":1-")


# Starting


@FLAVORS
def test_start_earliest_adopts_source_gtid_purged(flavor: Flavor) -> None:
    origin, harness = small_source(flavor), Harness()
    origin.purge(1)
    harness.session(origin)
    assert_holds(harness, origin)
    assert str(harness.log.state.purged) == str(origin.purged) != ""


@KINDS
def test_start_current_skips_existing_transactions(flavor: Flavor, legacy_positions: bool) -> None:
    origin, harness = small_source(flavor, legacy_positions=legacy_positions), Harness(start="current")
    harness.session(origin)
    state = harness.log.state
    assert str(state.executed) == str(state.purged) == str(origin.executed)
    first = origin.files[-1].events[0].data
    assert harness.log.files()["binlog.000002"].startswith(first[:17])
    origin.write(b"new")
    harness.session(origin)
    origin.write(b"newer")
    harness.session(origin)
    assert str(harness.log.state.executed) == str(origin.executed)
    new = b"".join(event.data for event in origin.files[-1].events if event.group is not None and event.group > 3)
    assert harness.log.files()["binlog.000002"].endswith(new)


@FLAVORS
def test_start_gtid_set_skips_its_transactions(flavor: Flavor) -> None:
    origin = SourceModel(flavor)
    gtids = [origin.write(b"row") for _ in range(5)]
    start = gtids[2] if flavor is Flavor.MARIADB else f"{origin.server_uuid}:1-3"
    harness = Harness(start=start)
    harness.session(origin)
    origin.write(b"row")
    harness.session(origin)
    assert str(harness.log.state.executed) == str(origin.executed)
    assert sum(entry.transaction_count for entry in harness.log.live()) == 3
    assert str(harness.log.state.purged) == start


def test_start_gtid_set_with_gaps_fetches_missing_transactions() -> None:
    origin = SourceModel(Flavor.MYSQL)
    for _ in range(9):
        origin.write(b"row")
    harness = Harness(start=f"{origin.server_uuid}:1-2:5-6:9")
    harness.session(origin, cut=900)
    harness.session(origin)
    assert str(harness.log.state.executed) == str(origin.executed)
    assert sum(entry.transaction_count for entry in harness.log.live()) == 4


def test_a_start_of_the_wrong_flavor_is_refused() -> None:
    origin, harness = small_source(Flavor.MYSQL), Harness(start="0-1-5")
    assert isinstance(harness.session(origin), Refused)


@FLAVORS
def test_purged_start_position_is_refused_with_missing_gtids(flavor: Flavor) -> None:
    origin = small_source(flavor)
    start = "0-1-1" if flavor is Flavor.MARIADB else f"{origin.server_uuid}:1"
    origin.purge(1)
    error = Harness(start=start).session(origin)
    assert isinstance(error, Refused)
    assert not isinstance(error, Diverged)
    if flavor is Flavor.MYSQL:
        assert error.missing == f"{origin.server_uuid}:2"


# The source has changed


@KINDS
def test_resume_in_next_file_when_source_purged_current_file(flavor: Flavor, legacy_positions: bool) -> None:
    origin, harness = small_source(flavor, legacy_positions=legacy_positions), Harness()
    harness.session(origin)
    held = harness.log.files()
    origin.rotate()
    origin.rotate()
    origin.write(b"five")
    origin.purge(3)
    assert isinstance(harness.session(origin), Disconnected)
    assert harness.log.files() == held | {file.name: file.bytes for file in origin.files}
    assert str(harness.log.state.executed) == str(origin.executed)


def corrupt_packet(number: int) -> Callable[[bytes], bytes]:
    """Change a byte in packet `number` of a dump."""

    def corrupt(data: bytes) -> bytes:
        at = 0
        for _ in range(number):
            at += 4 + int.from_bytes(data[at : at + 3], "little")
        changed = bytearray(data)
        changed[at + 30] ^= 1
        return bytes(changed)

    return corrupt


@SEMI_SYNC
def test_bad_event_at_resume_position_is_divergence(semi_sync: bool) -> None:
    """A reset source may have any bytes at that position, so the event that MySQL sends has a wrong checksum."""
    origin, harness = small_source(Flavor.MYSQL), Harness(entry_bytes=300)
    for number in range(10):
        origin.write(b"%d" % number)
    harness.session(origin)
    before = harness.log.files()
    origin.write(b"five")
    error = harness.session(
        origin, semi_sync=semi_sync, corrupt=corrupt_packet(2)
    )  # after ROTATE and FORMAT_DESCRIPTION
    position = parse_binlog_dump_gtid(harness.commands[-1][1:]).position
    assert isinstance(error, Diverged)
    assert f"event at position {position} of binlog.000002, but the source does not" in str(error)
    assert "Was the source reset" in str(error)
    assert harness.log.files() == before


@SEMI_SYNC
def test_checksum_error_reports_binlog_position(semi_sync: bool) -> None:
    origin, harness = small_source(Flavor.MYSQL), Harness()
    harness.session(origin)
    end = origin.files[-1].end
    origin.write(b"five")
    ends = [event.end for event in origin.files[-1].events if event.end >= end]
    error = harness.session(origin, semi_sync=semi_sync, corrupt=lambda data: data[:-1] + bytes([data[-1] ^ 1]))
    assert isinstance(error, StreamError)
    assert f"an event after binlog.000002 {ends[-2]} does not match its checksum" in str(error)
    assert isinstance(harness.session(origin), Disconnected)
    assert_holds(harness, origin)


@FLAVORS
def test_transactions_purged_at_the_source_are_named_in_the_refusal(flavor: Flavor) -> None:
    origin, harness = small_source(flavor), Harness()
    harness.session(origin)
    origin.write(b"lost to us")
    origin.rotate()
    origin.write(b"later")
    origin.purge(2)
    before = harness.log.files()
    error = harness.session(origin)
    assert isinstance(error, Refused)
    mysql = flavor is Flavor.MYSQL
    assert error.missing == (f"{origin.server_uuid}:4" if mysql else "domain 0: after 0-1-3, up to 0-1-4")
    assert f"(missing: {error.missing})" in str(error)
    assert harness.log.files() == before


@pytest.mark.parametrize(
    ("ours", "purged", "missing"),
    [
        ("", "", ""),
        ("0-1-10", "", ""),
        ("0-1-10", "0-1-10", ""),
        ("0-1-10", "0-1-9", ""),
        ("0-1-10", "0-1-11", "domain 0: after 0-1-10, up to 0-1-11"),
        ("", "0-1-11", "domain 0: up to 0-1-11"),
        ("0-2-12,0-1-13", "0-2-11", ""),
        ("0-1-12", "0-2-11", ""),  # another server's, but before ours in the domain
        ("0-1-10,3-1-4", "0-2-14,3-1-4,7-2-9", "domain 0: after 0-1-10, up to 0-2-14; domain 7: up to 7-2-9"),
    ],
)
def test_purged_mariadb_gtids_are_described_per_domain(ours: str, purged: str, missing: str) -> None:
    gtids = ServerGtids(MariadbState.parse(purged), purged=MariadbState.parse(purged))
    assert compare(gtids, MariadbState.parse(ours)).describe_purged() == missing


@pytest.mark.parametrize(
    ("state", "applied", "missing"),
    [
        ("0-1-10,7-2-4", "", ""),
        ("0-1-9,7-2-4", "", "0-1-10"),
        ("0-2-10,7-2-4", "", "0-1-10"),
        ("0-1-12", "7-2-4", ""),  # from a backup: domain 7 is in its data, and its binlogs begin later
        ("", "0-1-10,7-2-4", ""),  # exactly at the log's position, with no writes since
        ("", "0-1-11,7-2-4", ""),  # with writes since, which are in none of its binlogs: see `purged_position`
        ("0-1-12", "", "7-2-4"),  # it does not know domain 7, like a replica that stopped before that domain began
        ("0-1-12", "7-2-3", "7-2-4"),
        ("", "", "0-1-10,7-2-4"),  # an empty server has no domains
        ("3-9-1", "", "0-1-10,7-2-4"),
    ],
)
def test_mariadb_missing_gtids_consider_binlog_state_and_slave_pos(state: str, applied: str, missing: str) -> None:
    gtids = ServerGtids(MariadbState.parse(state), applied=MariadbState.parse(applied))
    assert str(compare(gtids, MariadbState.parse("0-1-10,7-2-4")).missing()) == missing


@pytest.mark.parametrize(
    ("state", "applied", "missing"),
    [("0-1-12", "", ""), ("0-1-12", "7-2-3", "7-2-4"), ("", "", "0-1-10,7-2-4")],
)
def test_deleted_domain_is_not_reported_missing(state: str, applied: str, missing: str) -> None:
    gtids = ServerGtids(MariadbState.parse(state), applied=MariadbState.parse(applied))
    assert str(compare(gtids, MariadbState.parse("0-1-10,7-2-4")).missing(deleted_domains={7})) == missing


def test_deleted_domains_are_detected_from_gtid_list_event() -> None:
    origin, harness = SourceModel(Flavor.MARIADB), Harness(entry_bytes=200)
    for domain in (0, 7):
        origin.write(b"row", domain=domain)
    harness.session(origin)
    assert deleted_domains(harness.log) == frozenset()
    assert isinstance(origin.executed, MariadbState)
    origin.executed = MariadbState(gtid for gtid in origin.executed if gtid.domain == 0)
    origin.rotate()
    origin.write(b"in a new one", domain=8)
    harness.session(origin)
    assert deleted_domains(harness.log) == {7}
    second = SourceModel(Flavor.MARIADB, server_id=2, base="second", executed=MariadbState.parse("0-1-1,8-1-1"))
    harness.session(second)
    assert harness.log.state.file is not None
    assert harness.log.state.file.source_name == "second.000001"
    assert deleted_domains(harness.log) == frozenset(), "that one never knew domain 7"


@pytest.mark.parametrize(
    ("ours", "state", "applied", "gtids", "position"),
    [
        ("0-1-100", "0-1-50", "", "0-1-51 to 0-1-100", "0-1-100"),
        ("0-1-100", "0-1-50", "0-1-100", "", ""),  # gtid_slave_pos has been set
        ("0-1-100", "0-1-50,0-2-100", "", "", ""),  # sequence numbers increase within a domain, across servers
        ("0-2-100", "0-2-50", "", "", ""),  # it would use 0-1-51, which is new, although lower than another server's
        ("0-1-80,0-2-100", "0-2-50", "", "0-1-51 to 0-1-80", "0-2-100"),
        ("0-1-100,7-1-4", "0-1-50,7-1-9,8-2-3", "7-2-1", "0-1-51 to 0-1-100", "0-1-100,7-1-9,8-2-3"),
        ("0-1-9,7-1-4", "0-1-9", "", "7-1-1 to 7-1-4", "0-1-9,7-1-4"),  # from before the domain began
    ],
)
def test_mariadb_gtid_reuse_risk_suggests_gtid_slave_pos(
    ours: str, state: str, applied: str, gtids: str, position: str
) -> None:
    origin = SourceModel(Flavor.MARIADB, server_id=1, executed=MariadbState.parse(state))
    info = replace(origin.info(), gtids=ServerGtids(origin.executed, applied=MariadbState.parse(applied)))
    risk = find_reuse_risk(MariadbState.parse(ours), info)
    found = None if risk is None else (risk.gtids, risk.remedy)
    assert found == ((gtids, f"SET GLOBAL gtid_slave_pos = '{position}'") if gtids else None)


@pytest.mark.parametrize(("own_domain", "is_at_risk"), [(101, False), (102, True)])
def test_galera_member_with_a_shared_server_id_reuses_only_gtids_of_its_domains(
    own_domain: int, is_at_risk: bool
) -> None:
    galera = GaleraSettings(gtid_mode=True, cluster_domain=7, own_domain=own_domain, logs_others=True)
    origin = SourceModel(Flavor.MARIADB, server_id=1, executed=MariadbState.parse("7-1-9"))
    info = replace(origin.info(), group=Group(GroupKind.GALERA, "cluster", is_online=True, galera=galera))
    assert (find_reuse_risk(MariadbState.parse("7-1-9,102-1-1"), info) is not None) == is_at_risk


@FLAVORS
def test_source_that_has_lost_transactions_is_refused_with_a_cause(flavor: Flavor) -> None:
    origin, harness = small_source(flavor), Harness()
    origin.write(b"lost in a crash")
    harness.session(origin)
    error = harness.session(small_source(flavor))
    assert isinstance(error, Diverged)
    assert error.known_cause is Cause.TRANSACTIONS_MISSING


def test_reused_mariadb_gtids_are_refused_through_replica() -> None:
    origin, harness = small_source(Flavor.MARIADB), Harness()  # 0-1-1 to 0-1-3
    harness.session(origin)
    harness.log.propose([Entry(Kind.STATE, meta=Meta(json={"source_settings": {"accept_missing": "0-1-3"}}))])
    relay = SourceModel(Flavor.MARIADB, server_id=2, base="second")
    relay.write(b"one", server_id=1)
    relay.write(b"its own")
    assert isinstance(harness.session(relay), Disconnected)
    before = harness.log.files()
    for row in (b"another three", b"four"):
        relay.write(row, server_id=1)
        error = harness.session(relay)
        assert isinstance(error, Diverged)
        assert (error.missing, error.known_cause) == ("0-1-3", None)  # the message has its own remedy
        assert harness.log.files() == before


@pytest.mark.parametrize("connected", [False, True])
def test_reused_mysql_gtids_are_refused_through_replica(connected: bool) -> None:
    origin, harness = small_source(Flavor.MYSQL), Harness()
    harness.session(origin)
    lost = f"{origin.server_uuid}:2-3"
    harness.log.propose([Entry(Kind.STATE, meta=Meta(json={"source_settings": {"accept_missing": lost}}))])
    relay = SourceModel(Flavor.MYSQL, server_uuid=OTHER_UUID, server_id=2, base="second")

    def write(row: bytes, server: SourceModel) -> None:
        relay.server_uuid = server.server_uuid
        relay.write(row)
        relay.server_uuid = OTHER_UUID

    write(b"one", origin)
    write(b"its own", relay)
    for _ in range(2):  # by GTID, and by position
        assert isinstance(harness.session(relay), Disconnected)
    before, info = harness.log.files(), relay.info()
    write(b"another two", origin)
    if connected:  # it did not have that GTID yet when it was checked
        relay.info = lambda **_: info  # type: ignore[method-assign]
    error = harness.session(relay)
    assert isinstance(error, Diverged)
    assert error.missing == f"{origin.server_uuid}:2"
    assert harness.log.files() == before
    harness.log.propose([Entry(Kind.STATE, meta=Meta(json={"source_settings": {"accept_missing": ""}}))])
    vars(relay).pop("info", None)
    write(b"another three", origin)
    write(b"new", relay)
    assert isinstance(harness.session(relay), Disconnected), "somebody has said that they are the same"
    assert harness.log.files() != before


def test_forced_switch_does_not_duplicate_shared_mariadb_gtids() -> None:
    first, second, harness = (
        SourceModel(Flavor.MARIADB),
        SourceModel(Flavor.MARIADB, server_id=2, base="second"),
        Harness(),
    )
    for origin in (first, second):
        origin.write(b"shared", server_id=1)
    harness.session(first)
    first.write(b"lost", server_id=3)
    harness.session(first)
    harness.log.propose([Entry(Kind.STATE, meta=Meta(json={"source_settings": {"accept_missing": "0-3-2"}}))])
    second.write(b"new")
    assert isinstance(harness.session(second), Disconnected)
    assert sum(entry.transaction_count for entry in harness.log.live()) == 3


@pytest.mark.parametrize(
    ("purged", "first", "missing"),
    [
        ("", "0-1-21", "domain 0: after 0-1-17, up to 0-1-20"),  # RESET MASTER on a replica that was ahead of us
        ("", "0-1-18", ""),
        ("", "0-1-1", ""),
        ("0-1-17", "0-1-21", ""),  # sequence numbers may have gaps
        ("", "7-1-21", ""),  # and domains may begin anywhere
        ("", None, ""),
    ],
)
def test_mariadb_purged_gtids_are_inferred_from_first_gtid(purged: str, first: str | None, missing: str) -> None:
    ours, origin = MariadbState.parse("0-1-17"), SourceModel(Flavor.MARIADB, executed=MariadbState.parse(purged))
    gtids = replace(origin.info().gtids, first=None if first is None else MariadbGtid.parse(first))
    assert compare(gtids, ours).describe_purged() == missing


@pytest.mark.parametrize("state", ["", "0-2-22"])
def test_mariadb_applied_but_unlogged_gtids_count_as_purged(state: str) -> None:
    ours, origin = MariadbState.parse("0-1-17"), SourceModel(Flavor.MARIADB, executed=MariadbState.parse(state))
    for applied, missing in (("0-1-21", "domain 0: after 0-1-17, up to 0-1-21"), ("0-1-17", ""), ("9-1-4", "")):
        gtids = replace(origin.info().gtids, applied=MariadbState.parse(applied), purged=MariadbState())
        assert compare(gtids, ours).describe_purged() == missing


def test_forced_mariadb_switch_resumes_from_last_shared_gtid() -> None:
    origin, harness = small_source(Flavor.MARIADB), Harness()
    harness.session(origin)
    second = SourceModel(Flavor.MARIADB, server_id=2, base="second")
    second.write(b"one", server_id=1)
    second.write(b"two", b"three", server_id=1)
    second.write(b"instead of four")
    assert isinstance(harness.session(second), Diverged)
    harness.log.propose([Entry(Kind.STATE, meta=Meta(json={"source_settings": {"accept_missing": "0-1-3"}}))])
    for newest in ("0-2-3", "0-2-4"):
        assert isinstance(harness.session(second), Disconnected)
        assert str(harness.log.state.executed) == newest
        taken = [event.data for event in second.files[-1].events if event.gtid in ("0-2-3", newest)]
        assert all(event in harness.log.files()["binlog.100001"] for event in taken)
        second.write(b"five")


@FLAVORS
def test_a_reset_source_is_refused(flavor: Flavor) -> None:
    origin, harness = small_source(flavor), Harness()
    harness.session(origin)
    before = list(harness.log.entries)
    origin.reset()
    assert isinstance(harness.session(origin), Diverged)
    origin.write(b"another history")
    assert isinstance(harness.session(origin), Diverged)
    assert harness.log.entries == before


@FLAVORS
def test_reset_source_is_refused_even_after_gtids_catch_up(flavor: Flavor) -> None:
    origin, harness = small_source(flavor), Harness()
    harness.session(origin)
    before = list(harness.log.entries)
    origin.reset()
    for size in range(1, 6):
        origin.write(bytes(size))
        origin.rotate()
    assert isinstance(harness.session(origin), Diverged)
    assert harness.log.entries == before


@FLAVORS
def test_same_file_name_and_timestamp_with_other_bytes_is_refused(flavor: Flavor) -> None:
    origin, other = SourceModel(flavor), SourceModel(flavor)
    origin.write(b"one")
    other.write(b"two")
    harness = Harness()
    harness.session(origin)
    before = list(harness.log.entries)
    error = harness.session(other)
    assert isinstance(error, Diverged)
    assert "differ" in str(error)
    assert harness.log.entries == before


def test_source_that_lost_newest_transactions_is_refused() -> None:
    origin, harness = small_source(Flavor.MYSQL), Harness()
    origin.write(b"lost")
    harness.session(origin)
    origin.lose(5)
    origin.write(b"instead", b"of", b"it")
    before = list(harness.log.entries)
    error = harness.session(origin)
    assert isinstance(error, Diverged)
    assert harness.log.entries == before


def test_transaction_awaiting_semi_sync_ack_is_not_divergence() -> None:
    # With semi-sync AFTER_SYNC the source has sent a transaction that it has not executed yet.
    origin, harness = small_source(Flavor.MYSQL), Harness()
    harness.session(origin)
    assert isinstance(origin.executed, GtidSet)
    origin.committing = GtidSet.parse(f"{origin.server_uuid}:3")
    origin.executed -= origin.committing
    assert isinstance(harness.session(origin), Disconnected)


def test_new_mysql_source_with_all_gtids_is_accepted() -> None:
    origin, harness = small_source(Flavor.MYSQL), Harness()
    origin.write(b"shared")
    harness.session(origin)
    held = harness.log.files()
    promoted = SourceModel(
        Flavor.MYSQL, server_uuid=OTHER_UUID, server_id=2, base="mysql-bin", executed=origin.executed.copy()
    )
    promoted.write(b"from the new one")
    promoted.rotate()
    promoted.write(b"again")
    assert isinstance(harness.session(promoted), Disconnected)
    names = {file.name: file.bytes for file in promoted.files}
    assert list(harness.log.files()) == [*held, "binlog.100001", "binlog.100002"]
    assert list(harness.log.files().values())[2:] == list(names.values())
    assert str(harness.log.state.executed) == str(promoted.executed)
    promoted.write(b"more")
    harness.session(promoted)
    assert harness.log.files()["binlog.100002"] == promoted.files[-1].bytes


@FLAVORS
def test_crash_after_recording_new_source_keeps_binlogs_apart(flavor: Flavor) -> None:
    origin, harness = small_source(flavor), Harness()
    harness.session(origin)
    if flavor is Flavor.MYSQL:
        promoted = SourceModel(flavor, server_uuid=OTHER_UUID, server_id=2, executed=origin.executed.copy())
    else:
        promoted = SourceModel(flavor, server_id=2)
        for _ in range(3):
            promoted.write(b"", server_id=1)
    promoted.rotate()
    promoted.write(b"from the new one")
    assert {file.name for file in promoted.files} >= {origin.files[-1].name}
    harness.session(promoted)
    entries = harness.log.entries
    state_index = max(i for i, entry in enumerate(entries) if entry.kind == Kind.STATE)
    assert any(entry.kind == Kind.DATA for entry in entries[state_index:])
    after = Harness()
    after.log.propose(entries[: state_index + 1])
    assert isinstance(after.session(promoted), Disconnected)
    assert after.log.files() == harness.log.files()
    assert str(after.log.state.executed) == str(harness.log.state.executed)
    promoted.write(b"more")
    assert isinstance(after.session(promoted), Disconnected)
    assert list(after.log.files().values())[-1] == promoted.files[-1].bytes


def test_crash_after_recording_gap_still_skips_next_file_name() -> None:
    """A replica that uses file positions already has the next file's name, and would silently continue there."""
    origin, harness = small_source(Flavor.MYSQL), Harness()
    harness.session(origin)
    (announced,) = next_file_names(origin.files[-1].name, 1)
    second = SourceModel(Flavor.MYSQL, server_uuid=OTHER_UUID, server_id=2, executed=origin.executed.copy())
    second.write(b"purged")
    while second.files[-1].name < announced:
        second.rotate()
    second.purge(len(second.files) - 1)
    endpoint = Address("db2", 3306)
    harness.switch = Switch(StoredSettings({"endpoints": [str(endpoint)]}), endpoint, accept_purged=True)
    assert isinstance(harness.session(second), Disconnected)
    assert announced not in harness.log.files()
    entries = harness.log.entries
    state_index = max(i for i, entry in enumerate(entries) if entry.kind == Kind.STATE)
    after = Harness()
    after.log.propose(entries[: state_index + 1])
    assert isinstance(after.session(second), Disconnected)
    assert after.log.files() == harness.log.files()


def test_new_mysql_source_with_missing_gtids_is_refused() -> None:
    origin, harness = small_source(Flavor.MYSQL), Harness()
    executed = origin.executed.copy()
    origin.write(b"only there")
    harness.session(origin)
    before = list(harness.log.entries)
    stale = SourceModel(Flavor.MYSQL, server_uuid=OTHER_UUID, server_id=2, executed=executed)
    error = harness.session(stale)
    assert isinstance(error, Diverged)
    assert error.missing == f"{origin.server_uuid}:4"
    assert harness.log.entries == before


def test_new_mariadb_source_with_all_gtids_is_accepted() -> None:
    origin, harness = small_source(Flavor.MARIADB), Harness()
    harness.session(origin)
    held = harness.log.files()
    promoted = SourceModel(Flavor.MARIADB, server_id=2)
    for event_size in range(3):
        promoted.write(bytes(event_size), server_id=1)
    promoted.write(b"from the new one")
    assert isinstance(harness.session(promoted), Disconnected)
    assert list(harness.log.files()) == [*held, "binlog.100001"]
    assert str(harness.log.state.executed) == "0-2-4"


def test_multi_domain_mariadb_resume_is_exact() -> None:
    origin, harness = SourceModel(Flavor.MARIADB), Harness(entry_bytes=200)
    for i in range(12):
        origin.write(b"row %d" % i, domain=i % 3, server_id=1 + i % 2)
        if i == 6:
            origin.rotate()
    harness.session(origin, cut=harness.length(origin) * 2 // 3)
    origin.checkpoint()
    harness.session(origin)
    assert_holds(harness, origin)


def test_multi_domain_mariadb_resumes_by_gtid_after_purge() -> None:
    origin, harness = SourceModel(Flavor.MARIADB), Harness()
    for i in range(6):
        origin.write(b"row %d" % i, domain=i % 3)
    harness.session(origin)
    held = harness.log.files()
    origin.rotate()
    origin.purge(1)
    for i in range(6):
        origin.write(b"more %d" % i, domain=i % 3)
    assert isinstance(harness.session(origin), Disconnected)
    assert harness.log.files() == held | {file.name: file.bytes for file in origin.files}
    executed = harness.log.state.executed
    assert isinstance(executed, MariadbState)
    assert str(executed) == str(origin.executed)


# Random histories

STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("write"), st.lists(st.integers(0, 400), min_size=0, max_size=6)),
        st.tuples(st.sampled_from(["rotate", "restart", "crash"]), st.none()),
        st.tuples(st.just("session"), st.tuples(st.integers(0, 4000), st.integers(1, 2000), st.booleans())),
    ),
    max_size=25,
)


@FLAVORS
@given(steps=STEPS, entry_bytes=st.integers(50, 3000))
def test_log_matches_source_after_any_random_history(
    flavor: Flavor, steps: list[tuple[str, object]], entry_bytes: int
) -> None:
    origin, harness = SourceModel(flavor), Harness(entry_bytes=entry_bytes)
    for step, value in steps:
        if step == "write":
            assert isinstance(value, list)
            origin.write(*[bytes(size) for size in value])
        elif step == "session":
            assert isinstance(value, tuple)
            cut, portion, semi_sync = value
            assert isinstance(
                harness.session(origin, cut=cut, chunks=chunks_of(portion), semi_sync=semi_sync), Disconnected
            )
        else:
            {"rotate": origin.rotate, "restart": origin.restart, "crash": origin.new_file}[step]()
    assert isinstance(harness.session(origin), Disconnected)
    assert_holds(harness, origin)
