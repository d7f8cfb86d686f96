"""The view of the log that SQL statements use, tested on binlogs captured from real servers."""

import itertools
import time
from collections.abc import Iterator
from itertools import islice
from pathlib import Path

import pytest
from support.binlogs.captured import events
from unit.serve.binlogs import Importer

from kingbus_node.binlog.constants import EventType, Flavor
from kingbus_node.serve.settings import ServeOptions
from kingbus_node.serve.sql.logview import LogView
from kingbus_node.store.entry import Json
from kingbus_node.store.log import Log
from kingbus_node.store.reader import LogReader
from kingbus_node.wire.errors import MySQLError

SOURCE: dict[str, Json] = {"version": "9.7.4-2", "server_id": 1}
UUID = "11111111-2222-3333-4444-555555555555"


class Logs:
    """A factory of `LogView`s over logs built from captured files."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._logs: list[Log] = []
        self._readers: list[LogReader] = []

    def view(
        self, flavor: Flavor, *files: str | list[bytes], metadata: dict[str, Json] | None = None, started: float = 0.0
    ) -> LogView:
        log = Log.open(self._directory / f"log-{len(self._logs)}", segment_bytes=1 << 20)
        self._logs.append(log)
        importer = Importer(
            log, flavor, metadata={"source": SOURCE, "cluster_uuid": UUID} if metadata is None else metadata
        )
        log.commit(log.last_index)
        for number, file in enumerate(files, 1):
            importer.events(f"binlog.{number:06}", events(file) if isinstance(file, str) else file)
        reader = LogReader(log.directory)
        self._readers.append(reader)
        options = ServeOptions(log.directory, Path(), Path(), "", port=0, workers=1, server_id=101)
        return LogView(reader, options, port=3306, started=started)

    def close(self) -> None:
        for reader in self._readers:
            reader.close()
        for log in self._logs:
            log.close()


@pytest.fixture
def logs(tmp_path: Path) -> Iterator[Logs]:
    created = Logs(tmp_path)
    yield created
    created.close()


def test_view_of_an_empty_log(logs: Logs) -> None:
    view = logs.view(Flavor.MYSQL)
    assert (view.mariadb, view.version, view.server_uuid, view.server_id) == (False, "9.7.4-2", UUID, 101)
    assert (view.checksum, view.executed(), view.purged()) == ("CRC32", "", "")
    assert view.current_file() is None
    assert list(view.log_files()) == []
    assert list(view.events(None, 4)) == []


def test_unready_reason_names_what_is_missing(logs: Logs) -> None:
    assert logs.view(Flavor.MYSQL).unready_reason() is None
    assert logs.view(Flavor.MYSQL, metadata={}).unready_reason() == "no source has been reached yet"
    assert logs.view(Flavor.MYSQL, metadata={"source": SOURCE}).unready_reason() == "the cluster has no server_uuid yet"
    assert logs.view(Flavor.MARIADB, metadata={"source": SOURCE}).unready_reason() is None
    assert logs.view(Flavor.MARIADB, metadata={}).version.startswith("10.")


def test_checksum_and_row_metadata_come_from_the_source(logs: Logs) -> None:
    view = logs.view(Flavor.MYSQL, metadata={"source": SOURCE | {"checksum": "NONE", "row_metadata": "FULL"}})
    assert (view.checksum, view.row_metadata) == ("NONE", "FULL")
    assert (logs.view(Flavor.MYSQL).row_metadata, logs.view(Flavor.MARIADB).row_metadata) == ("MINIMAL", "NO_LOG")


def test_advertised_version_overrides_the_source_version(logs: Logs) -> None:
    view = logs.view(Flavor.MYSQL)
    view._version = "8.4.0"
    assert view.version == "8.4.0"


@pytest.mark.parametrize(
    ("flavor", "file"), [(Flavor.MYSQL, "mysql-9.7.4-000001"), (Flavor.MARIADB, "mariadb-10.11.19-000001")]
)
def test_the_events_of_a_file_are_listed_without_a_gap(logs: Logs, flavor: Flavor, file: str) -> None:
    view = logs.view(flavor, file)
    current = view.current_file()
    assert current is not None
    listed = list(view.events(None, 4))
    assert [listed[0].type_name, listed[0].position, listed[-1].end_position] == ["Format_desc", 4, current.size]
    assert all(one.end_position == other.position for one, other in itertools.pairwise(listed))
    assert len(listed) == len(events(file))
    assert list(view.events("binlog.000001", listed[3].position)) == listed[3:]


def test_events_with_zero_log_pos_are_listed_with_positions(logs: Logs) -> None:
    """MariaDB since 11.8 leaves log_pos at 0 within transactions."""
    original = events("mariadb-10.11.19-000001")
    edges = {
        EventType.FORMAT_DESCRIPTION, EventType.GTID_LIST, EventType.BINLOG_CHECKPOINT, EventType.MARIADB_GTID,
        EventType.XID, EventType.ROTATE, EventType.STOP,
    }  # fmt: skip
    zeroed = [event if event[4] in edges else event[:13] + bytes(4) + event[17:] for event in original]
    assert sum(one != other for one, other in zip(original, zeroed, strict=True)) > 10
    expected, view = logs.view(Flavor.MARIADB, original), logs.view(Flavor.MARIADB, zeroed)
    listed = list(expected.events(None, 4))
    assert list(view.events(None, 4)) == listed
    for at, event in enumerate(listed):
        assert list(islice(view.events(None, event.position), 3)) == listed[at : at + 3]
        place = "binlog.000001", event.end_position
        assert view.gtid_position_at(*place) == expected.gtid_position_at(*place)


def test_events_are_described_as_mysql_does(logs: Logs) -> None:
    listed = list(logs.view(Flavor.MYSQL, "mysql-9.7.4-000001").events(None, 4))
    described = {event.type_name: event.info for event in reversed(listed)}
    assert described["Format_desc"] == "Server ver: 9.7.4-2, Binlog ver: 4"
    assert described["Gtid"].startswith("SET @@SESSION.GTID_NEXT= '")
    assert described["Table_map"].startswith("table_id: ")
    assert described["Write_rows"].startswith("table_id: ")
    assert described["Xid"].startswith("COMMIT /* xid=")
    assert any(event.info == "BEGIN" for event in listed)


def test_events_are_described_as_mariadb_does(logs: Logs) -> None:
    listed = list(logs.view(Flavor.MARIADB, "mariadb-10.11.19-000001").events(None, 4))
    described = {event.type_name: event.info for event in listed}
    assert described["Gtid_list"].startswith("[")
    assert "GTID " in described["Gtid"]
    assert described["Binlog_checkpoint"].startswith("binlog.")


def test_unknown_file_and_bad_position_are_handled_like_mysql(logs: Logs) -> None:
    view = logs.view(Flavor.MYSQL, "mysql-9.7.4-000001")
    with pytest.raises(MySQLError, match="SHOW BINLOG EVENTS: Could not find target log"):
        list(view.events("nowhere", 4))
    whole = list(view.events(None, 4))
    assert list(view.events(None, 0)) == whole
    assert list(view.events(None, 5)) == list(view.events(None, whole[1].position)) == whole[1:]
    assert list(view.events(None, whole[7].position + 1)) == whole[8:]
    assert list(view.events(None, 1 << 40)) == []


def test_bad_position_is_refused_like_mariadb(logs: Logs) -> None:
    view = logs.view(Flavor.MARIADB, "mariadb-10.11.19-000001")
    assert list(view.events(None, 0)) == list(view.events(None, 4))
    with pytest.raises(MySQLError, match="SHOW BINLOG EVENTS: Wrong offset or I/O error"):
        list(view.events(None, 5))
    with pytest.raises(MySQLError, match="Requested from pos:99999999 is greater than actual file size:"):
        list(view.events(None, 99999999))


def test_gtid_position_at_returns_the_preceding_gtids(logs: Logs) -> None:
    view = logs.view(Flavor.MARIADB, "mariadb-10.11.19-000001", "mariadb-10.11.19-000005")
    listed = list(view.events("binlog.000001", 4))
    assert view.gtid_position_at("binlog.000001", 4) == ""
    seen: dict[str, str] = {}
    for event in listed:
        if event.type_name == "Gtid":
            gtid = event.info.removeprefix("BEGIN ").removeprefix("GTID ")
            seen[gtid.split("-")[0]] = gtid
        expected = ",".join(seen[domain] for domain in sorted(seen, key=int))
        assert view.gtid_position_at("binlog.000001", event.end_position) == expected
    end = listed[-1].end_position
    assert view.gtid_position_at("binlog.000002", 4) == view.gtid_position_at("binlog.000001", end)
    last = list(view.log_files())[-1]
    assert view.gtid_position_at(last.name, last.size) == view.executed()
    assert view.binlog_state()


def test_gtid_position_at_invalid_position_is_none(logs: Logs) -> None:
    view = logs.view(Flavor.MARIADB, "mariadb-10.11.19-000001")
    assert view.gtid_position_at("nowhere", 4) is None
    assert view.gtid_position_at("binlog.000001", 1 << 40) is None
    assert view.gtid_position_at("binlog.000001", 5) is None


def test_uptime_counts_from_when_the_node_began_to_serve(logs: Logs) -> None:
    """It does not count from the start of the connection or from a restart of the serve process."""
    assert 3600 <= logs.view(Flavor.MYSQL, started=time.monotonic() - 3600.5).uptime() < 3660
