"""The state that results from applying entries."""

import json
from dataclasses import replace

import pytest
from unit.store.samples import CANCEL, NOOP, UUID, Source, executed

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.store.entry import WHOLE, Entry, Flag, Json, Kind, Meta, encode
from kingbus_node.store.errors import InvalidEntryError
from kingbus_node.store.state import LogState


class StateChecker:
    """A log state that round-trips through a snapshot after each entry, and checks that this changes nothing."""

    def __init__(self) -> None:
        self.state = LogState()

    def add(self, *entries: Entry, term: int = 1) -> LogState:
        for entry in entries:
            header, _ = encode(entry, self.state.index + 1, term, 0)
            self.state.apply(header, Meta.decode(entry.meta.encode()))
            again = LogState.from_json(json.loads(json.dumps(self.state.to_json())))
            assert again == self.state
            self.state = again
        return self.state

    def assert_rejected(self, entry: Entry, match: str, term: int = 1) -> None:
        before = self.state.copy()
        with pytest.raises(InvalidEntryError, match=match):
            self.add(entry, term=term)
        assert self.state == before


def started_state() -> tuple[StateChecker, Source]:
    checker, source = StateChecker(), Source()
    checker.add(source.flavor(), source.file())
    return checker, source


def test_transaction_is_executed_only_after_last_fragment() -> None:
    checker, source = started_state()
    state = checker.add(source.transaction(), source.transaction())
    assert str(state.executed) == executed(2)
    assert state.visible_index == state.index == 4
    state = checker.add(source.fragment(first=True), source.fragment())
    assert str(state.executed) == executed(2)
    assert (state.visible_index, state.open_index) == (4, 5)
    state = checker.add(NOOP)
    assert state.visible_index == 4
    state = checker.add(source.fragment(last=True))
    assert str(state.executed) == executed(3)
    assert state.visible_index == state.index == 8
    assert state.end_pos == source.position


def test_cancelled_transaction_leaves_no_trace_in_state() -> None:
    checker, source = started_state()
    before = checker.add(source.transaction()).copy()
    state = checker.add(source.fragment(first=True), source.fragment(), NOOP, CANCEL)
    assert state.visible_index == state.index == 7
    assert (state.executed, state.file, state.timestamp) == (before.executed, before.file, before.timestamp)
    source.position, source.number = before.end_pos, 1
    state = checker.add(source.transaction())
    assert str(state.executed) == executed(2)


def test_cancel_without_open_transaction_is_noop() -> None:
    checker, source = started_state()
    before = checker.add(source.transaction()).copy()
    after = checker.add(CANCEL)
    assert after == replace(before, index=before.index + 1)


def test_new_file_follows_closed_file() -> None:
    checker, source = started_state()
    state = checker.add(source.transaction(), source.end_of_file())
    assert state.file is not None
    assert state.file.closed
    state = checker.add(source.file("other.000009"))
    assert state.file is not None
    assert (state.file.id, state.file.name, state.file.start_index, state.file.closed) == (2, "other.000009", 5, False)


def test_invalid_entry_is_rejected_without_changing_state() -> None:
    checker, source = StateChecker(), Source()
    checker.assert_rejected(source.file(), "flavor")
    source = Source()
    checker.add(source.flavor())
    checker.assert_rejected(replace(source.file(), file_id=2), "file 2")
    source = Source()
    checker.assert_rejected(replace(source.file(), meta=Meta()), "and its name")
    source = Source()
    checker.assert_rejected(source.transaction(), "no file")
    checker.add(source.file())
    first = source.transaction()
    checker.add(first)
    checker.assert_rejected(first, "the log is in file 1 at")
    checker.assert_rejected(replace(source.transaction(), file_id=2), "of file 2")
    source.position = first.end_pos
    checker.assert_rejected(source.fragment(), "none is open")
    source.position = first.end_pos
    checker.add(source.fragment(first=True))
    checker.assert_rejected(source.transaction(), "still open")
    checker.assert_rejected(replace(source.fragment(last=True), flags=0), "has GTIDs but does not end a transaction")
    checker.add(CANCEL)
    source.position = first.end_pos
    checker.assert_rejected(replace(source.transaction(), flags=WHOLE | Flag.CANCELLED), "unknown flags")
    checker.assert_rejected(
        replace(source.fragment(first=True), flags=Flag.FIRST | Flag.FILE_END), "cannot be a fragment"
    )
    checker.assert_rejected(replace(source.transaction(), end_pos=3), "before its start")
    source.position = first.end_pos
    checker.add(source.end_of_file())
    checker.assert_rejected(source.transaction(), "closed")
    checker.add(NOOP, term=5)
    checker.assert_rejected(NOOP, "term 4", term=4)


def test_wrong_index_or_unknown_kind_is_rejected() -> None:
    state = LogState()
    header, _ = encode(NOOP, 2, 1, 0)
    with pytest.raises(InvalidEntryError, match="expected entry 1, found entry 2"):
        state.apply(header, Meta())
    with pytest.raises(InvalidEntryError, match="unknown kind 77"):
        state.apply(header._replace(index=1, kind=77), Meta())


def test_metadata_is_merged_and_null_deletes_key() -> None:
    checker, source = started_state()
    state = checker.add(Entry(Kind.STATE, meta=Meta(json={"a": [1, {"b": None}], "source_version": None})))
    assert state.metadata == {"flavor": "mysql", "a": [1, {"b": None}]}
    checker.assert_rejected(Entry(Kind.STATE, meta=Meta(json={"flavor": "mariadb"})), "cannot become mariadb")
    checker.assert_rejected(Entry(Kind.STATE, meta=Meta(json={"flavor": "oracle"})), "neither mysql nor mariadb")
    checker.assert_rejected(Entry(Kind.STATE), "no JSON")
    checker.add(source.transaction())


def test_source_gtid_purged_counts_as_executed_and_purged() -> None:
    checker, source = StateChecker(), Source()
    checker.assert_rejected(Entry(Kind.STATE, meta=Meta(json={"purged": f"{UUID}:1-9"})), "before the flavor")
    base = Entry(Kind.STATE, meta=Meta(json={"flavor": "mysql", "purged": f"{UUID}:1-9"}))
    state = checker.add(base)
    assert str(state.executed) == str(state.purged) == f"{UUID}:1-9"
    source.number = 9
    state = checker.add(source.file(), source.transaction())
    assert (str(state.executed), str(state.purged)) == (f"{UUID}:1-10", f"{UUID}:1-9")
    checker.assert_rejected(Entry(Kind.STATE, meta=Meta(json={"purged": "nonsense"})), "invalid mysql GTID set")


def test_a_mariadb_log_keeps_the_whole_binlog_state() -> None:
    checker, source = StateChecker(), Source()
    base = MariadbState.parse("0-11-7,1-2-3")
    checker.add(Entry(Kind.STATE, meta=Meta(json={"flavor": "mariadb", "purged": base.to_json()})))
    entry = source.file()
    checker.add(entry)
    delta = MariadbState.parse("0-12-9").encode()
    entry = replace(source.transaction(), meta=Meta(gtids=delta))
    state = checker.add(entry)
    assert state.flavor is Flavor.MARIADB
    assert str(state.executed) == "0-12-9,1-2-3"
    assert str(state.purged) == "0-11-7,1-2-3"
    assert isinstance(state.executed, MariadbState)
    assert state.executed.last_sequence(0, 11) == 7
    older = MariadbState.parse("0-11-5,2-1-1")
    state = checker.add(Entry(Kind.STATE, meta=Meta(json={"purged": older.to_json()})))
    assert str(state.executed) == "0-12-9,1-2-3,2-1-1"
    assert isinstance(state.executed, MariadbState)
    assert state.executed.last_sequence(0, 11) == 7


def test_purge_only_advances_oldest_file() -> None:
    checker, source = started_state()
    checker.add(source.transaction(), source.end_of_file(), source.file(), source.transaction())

    def purge(first: int, file_id: int, gtids: str) -> Entry:
        return Entry(Kind.PURGE, meta=Meta(json={"first_index": first, "file_id": file_id, "purged": gtids}))

    checker.assert_rejected(purge(50, 2, ""), "past the end of the log")
    checker.assert_rejected(purge(2, 3, ""), "past the end of the log")
    checker.assert_rejected(Entry(Kind.PURGE, meta=Meta(json={})), "needs the numbers")
    state = checker.add(purge(5, 2, executed(1)))
    assert (state.oldest_file, state.first_index, str(state.purged)) == (2, 5, executed(1))
    state = checker.add(purge(2, 1, ""))
    assert (state.oldest_file, state.first_index, str(state.purged)) == (2, 5, executed(1))


def test_accepted_purged_gtids_survive_later_purge() -> None:
    checker, source = started_state()
    accepted = f"{UUID}:70-80"
    checker.add(source.transaction(), source.end_of_file(), source.file(), source.transaction())
    checker.add(Entry(Kind.STATE, meta=Meta(json={"purged": accepted, "accepted_purged": {"3": accepted}})))
    purge = Meta(json={"first_index": 5, "file_id": 2, "purged": executed(1)})
    state = checker.add(Entry(Kind.PURGE, meta=purge))
    assert str(state.purged) == f"{executed(1)}:70-80"


def test_purged_mariadb_gtid_advances_domain_only_if_newer() -> None:
    checker = StateChecker()
    checker.add(Entry(Kind.STATE, meta=Meta(json={"flavor": "mariadb", "purged": "0-2-8,0-1-10,1-1-5"})))
    state = checker.add(Entry(Kind.STATE, meta=Meta(json={"purged": "0-3-25,1-2-4"})))
    assert str(state.executed) == "0-3-25,1-1-5"


def test_log_reset_discards_earlier_gtids_and_files() -> None:
    checker, source = started_state()
    checker.add(source.transaction(), source.transaction())
    reset: dict[str, Json] = {"anew": 2, "purged": f"{UUID}:70-80"}
    checker.assert_rejected(Entry(Kind.STATE, meta=Meta(json=reset | {"anew": 3})), "cannot be reset there")
    state = checker.add(Entry(Kind.STATE, meta=Meta(json=reset)))
    assert str(state.executed) == str(state.purged) == f"{UUID}:70-80"
    assert (state.oldest_file, state.first_index) == (2, state.index)
    assert checker.add(source.file()).file_id == 2


def test_state_copy_is_independent() -> None:
    checker, source = started_state()
    copy = checker.add(source.transaction()).copy()
    checker.add(source.transaction(), Entry(Kind.STATE, meta=Meta(json={"x": 1})))
    assert str(copy.executed) == executed(1)
    assert "x" not in copy.metadata


def test_the_last_configuration_is_kept() -> None:
    checker, source = started_state()
    checker.add(Entry(Kind.CONFIGURATION, meta=Meta(members=b"\x01members")))
    checker.assert_rejected(Entry(Kind.CONFIGURATION), "without naming the members")
    state = checker.add(source.transaction(), Entry(Kind.CONFIGURATION, meta=Meta(members=b"\x01others")), NOOP)
    assert (state.members, state.members_index) == (b"\x01others", 5)
    assert state.visible_index == state.index == 6
