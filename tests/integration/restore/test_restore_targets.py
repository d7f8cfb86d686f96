"""Restore targets on real servers, where the source is a lagging replica, imports a dump or has a wrong clock."""

import json
import time
from contextlib import closing

import pytest
from support.commands import kingbus, run
from support.jobs.archives import last_gtid, restoring, verify_archive, wait_archived, wait_gtids_archived
from support.servers.slow_clock import set_clock_back, with_settable_clock
from support.testbeds.chain import SOURCE

from kingbus_node.archive.select_archive import open_archive
from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.config.schema import ArchiveSettings
from kingbus_node.demo.servers.replication import Upstream, executed_gtids, replicate, status, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.jobs.recovery.restore.served_log import Restore
from kingbus_node.jobs.recovery.restore.target import RestoreTarget
from kingbus_node.jobs.recovery.restore.writers import reserved_server_ids
from kingbus_node.store.errors import RestoreError

IMPORTED = "3e11fa47-71ca-11e1-9e33-c80aa9429562:1-5"


def archiving(pool, source):
    (pool.directory / "bucket").mkdir()
    node = pool.node(source, {"archive": {"url": f"file://{pool.directory}/bucket", "interval": "100ms"}})
    wait_archived(node)
    return node


def restore_to(pool, **target):
    catalog = open_archive(ArchiveSettings(url=f"file://{pool.directory}/bucket"))
    return closing(Restore(catalog, pool.directory / "restore", 1 << 30, RestoreTarget(**target)))


@pytest.mark.parametrize("release", ["mysql-8.4", "mariadb-10.11", "mysql-5.7"])
@pytest.mark.long(but="mysql-8.4")
def test_time_behind_a_lagging_replica_is_right_or_refused(pool, release):
    primary, middle = pool.server(release), pool.server(release)
    node, word = archiving(pool, middle), "SLAVE" if release == "mysql-5.7" else "REPLICA"
    replicate(middle, Upstream(primary.port))
    primary.sql("CREATE DATABASE shop", "CREATE TABLE shop.orders (id SERIAL)")
    wait_caught_up(primary, middle)
    wait_gtids_archived(middle, node)
    middle.sql(f"STOP {word} SQL_THREAD")
    primary.sql("INSERT INTO shop.orders VALUES ()")
    moment, wanted = time.time_ns() // 1000, executed_gtids(primary)
    primary.sql(
        "SET TIMESTAMP = UNIX_TIMESTAMP() - 3600" if release == "mysql-8.4" else "DO 0", "DROP TABLE shop.orders"
    )
    wait_until(lambda: time.time() > moment / 1e6 + 1, 10, "the replica to lag")
    middle.sql(f"START {word} SQL_THREAD")
    wait_caught_up(primary, middle)
    wait_gtids_archived(middle, node)
    if release != "mysql-8.4":
        with pytest.raises(RestoreError, match="through a replica"), restore_to(pool, timestamp=moment):
            pass
        return
    with restore_to(pool, timestamp=moment) as restore:
        assert str(restore.state.executed) == wanted
        assert reserved_server_ids(restore.catalog, restore.state, 101) == {primary.server_id, middle.server_id, 101}
    found = json.loads(kingbus(node, "binlogs", "find", "--time", f"@{moment / 1e6:.6f}", "-o", "json").stdout)
    assert found["gtid"] == last_gtid(primary)
    with restore_to(pool, timestamp=found["time"] * 10**6 + found["microseconds"] - 1) as restore:
        assert str(restore.state.executed) == wanted


@pytest.mark.parametrize("release", ["mysql-8.4", "mariadb-10.11"])
@pytest.mark.long(but="mysql-8.4")
def test_time_before_the_clock_was_set_back_never_includes_later_commits(pool, release):
    source = with_settable_clock(pool.new_server(release))
    node = archiving(pool, source)

    def commit(*statements):
        source.sql(*statements)
        wait_gtids_archived(source, node)
        return time.time_ns() // 1000, executed_gtids(source)

    def restored(moment):
        try:
            with restore_to(pool, timestamp=moment) as restore:
                return str(restore.state.executed)
        except RestoreError as error:
            return "ambiguous" if "clock was set back" in str(error) else str(error)

    insert = "INSERT INTO shop.orders VALUES ()"
    earlier, first = commit("CREATE DATABASE shop", "CREATE TABLE shop.orders (id SERIAL)")
    just_before, second = commit(insert)
    set_clock_back(source, 3600)
    assert source.value("SELECT UNIX_TIMESTAMP()") < time.time() - 3000
    commit(insert, insert)
    set_clock_back(source, 0)
    corrected, third = commit(insert)
    commit(insert)
    assert restored(earlier) in (first, "ambiguous")
    assert restored(just_before) == ("ambiguous" if source.flavor is Flavor.MYSQL else second)
    assert restored(corrected) == third


def test_import_is_noticed_by_the_poll_and_ends_the_restorable_range(pool):
    source, server = (pool.server(SOURCE[Flavor.MYSQL]) for _ in range(2))
    source.sql("CREATE DATABASE shop", "CREATE TABLE shop.orders (id SERIAL)")
    node, before = archiving(pool, source), last_gtid(source)
    wait_gtids_archived(source, node)
    node.stop()
    node.start()  # without waiting for a poll, it now knows that the import came after these transactions
    wait_archived(node)
    source.sql(f"SET GLOBAL gtid_purged = '+{IMPORTED}'", "INSERT INTO shop.orders VALUES ()")
    wait_until(lambda: IMPORTED in node.log_tail(), 60, "the poll to notice the import")
    wait_archived(node)
    check = verify_archive(node)
    assert (check.returncode, check.stdout.count("Can be restored"), check.stdout.count("Break")) == (0, 2, 1), check
    unnoticed = before[:-1] + "3"
    for gtid, demanded in ((before, ""), (unnoticed, IMPORTED)):
        with restore_to(pool, gtid=gtid) as restore:
            assert restore.state.unlogged == GtidSet.parse(demanded)
    script = pool.directory / "restore.sql"
    with restoring(node, pool.directory / "restore.log", "--until-gtid", unnoticed, f"--sql={script}"):
        login = ["--no-defaults", "-h127.0.0.1", f"-P{server.port}", "-uroot"]
        assert (
            IMPORTED
            in run(
                server.binaries.binlog.with_name(server.flavor.value), *login, stdin=script.read_text(), check=False
            ).stderr
        )
    replicate(server, Upstream(node.port))
    wait_until(lambda: "1236" in str(status(server)), 60, "the refusal", found=lambda: str(status(server)))
