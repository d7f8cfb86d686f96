"""A restored server answers as the source did, or the restore is refused before it loads anything."""

import pytest
from support.errors import refused
from support.jobs.restoring_into import ArchivedSource

from kingbus_node.archive.backups import BackupStore
from kingbus_node.dbserver.dba.errors import Reason
from kingbus_node.dbserver.dialect import quote
from kingbus_node.demo.servers.replication import executed_gtids

ANSWERS = (
    "SELECT AES_DECRYPT(number, 'key'), ST_Distance(place, place), HOUR(FROM_UNIXTIME(0)), @@max_allowed_packet, "
    "service_release_locks('shop') FROM shop.cards"
)


def test_restore_brings_settings_and_objects_and_names_what_needs_a_restart(pool):
    options = {"default-time-zone": "+02:00", "max-allowed-packet": "32M", "innodb-ft-min-token-size": 2}
    history = ArchivedSource(pool, "mysql-8.4", options | {"partial-revokes": "ON", "ft-min-word-len": 2})
    source = history.source
    plane = source.value("SELECT DEFINITION FROM information_schema.ST_SPATIAL_REFERENCE_SYSTEMS WHERE SRS_ID = 3857")
    source.sql("SET GLOBAL block_encryption_mode = 'aes-256-ecb'")  # the log learns of it only later
    source.sql(
        f"CREATE SPATIAL REFERENCE SYSTEM 123456 NAME 'yard' DEFINITION {quote(plane)}",
        "CREATE FUNCTION service_release_locks RETURNS INT SONAME 'locking_service.so'",
        "CREATE DATABASE shop",
        "CREATE TABLE shop.cards (number VARBINARY(64) PRIMARY KEY, place POINT SRID 123456)",
        "INSERT INTO shop.cards VALUES (AES_ENCRYPT('4711', 'key'), ST_GeomFromText('POINT(3 4)', 123456))",
    )
    history.archive()
    history.back_up()
    source.sql("CREATE FUNCTION service_get_read_locks RETURNS INT SONAME 'locking_service.so'")  # the replay has it
    history.archive()
    server = pool.server("mysql-8.4")

    refusal = history.cli(server, check=False)
    assert refusal.returncode == 1
    assert "my.cnf: ft_min_word_len = 2" in refusal.stderr
    assert "--accept-difference ft_min_word_len --accept-difference innodb_ft_min_token_size" in refusal.stderr
    assert (server.sql("SHOW DATABASES LIKE 'shop'"), server.value("SELECT @@time_zone")) == ([], "SYSTEM")

    history.cli(server, "--accept-difference=ft_min_word_len", "--accept-difference=innodb_ft_min_token_size")
    assert server.sql(ANSWERS) == source.sql(ANSWERS) == [(b"4711", 0.0, 2, 32 << 20, 1)]
    assert executed_gtids(server) == executed_gtids(source)
    persisted = {name for name, _ in server.sql("SELECT * FROM performance_schema.persisted_variables")}
    assert persisted == {"block_encryption_mode", "max_allowed_packet", "partial_revokes", "time_zone"}


@pytest.mark.long
def test_backup_without_a_record_gets_the_settings_of_the_log(pool, monkeypatch):
    history = ArchivedSource(pool, "mariadb-10.11", {"default-time-zone": "+02:00", "sql-mode": "ANSI_QUOTES"})
    history.source.sql("CREATE DATABASE shop")
    history.archive()
    history.back_up()
    monkeypatch.setattr(BackupStore, "read_setup", lambda *_: None)  # as for a manifest without a body
    server = pool.server("mariadb-10.11", {"ft-min-word-len": 2})
    with refused(Reason.SETTINGS, naming="ft_min_word_len = 4"):
        history.restore(server)
    history.restore(server, accepted_differences=["ft_min_word_len", "sql_mode"])
    zone, mode = server.sql("SELECT @@time_zone, @@sql_mode")[0]
    assert (zone, "ANSI_QUOTES" in mode) == ("+02:00", False)
