"""A replay whose backup is many binlog files from both ends of the archive."""

import pytest
from support.jobs.restoring_into import ArchivedSource, user_tables
from support.testbeds.chain import NO_GTIDS

from kingbus_node.archive.ranges import end_state
from kingbus_node.archive.select_archive import open_archive
from kingbus_node.config.loader import load_archive_config
from kingbus_node.demo.waiting import wait_until


@pytest.mark.parametrize(
    ("release", "options"),
    [("mariadb-10.11", None), ("mysql-8.4", NO_GTIDS), pytest.param("mysql-8.4", None, marks=pytest.mark.long)],
    ids=["mariadb", "by position", "mysql"],
)
@pytest.mark.long(but="mariadb")
def test_restore_needs_no_binlog_from_before_its_backup(pool, release, options):
    def has_last_file() -> bool:
        file = end_state(open_archive(load_archive_config(site.config).archive)).file
        return file is not None and file.name == site.source.binary_logs()[-1]

    def write_files() -> None:
        for _ in range(12):
            site.source.sql("INSERT INTO shop.visits VALUES (1)", "FLUSH BINARY LOGS")
            wait_until(has_last_file, 60, "the upload")

    site, server = ArchivedSource(pool, release, options), pool.server(release, options)
    site.source.sql("CREATE DATABASE shop", "CREATE TABLE shop.visits (n INT)")
    write_files()
    old = sorted(site.directory.glob("bucket/*/" + "[0-9]" * 20))
    site.back_up()
    write_files()
    site.node.kill()
    old[len(old) // 2].unlink()
    site.restore(server)
    assert user_tables(server) == user_tables(site.source)
