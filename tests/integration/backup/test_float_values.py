"""A dump has the exact values of FLOAT columns, although the dump tools round them to six digits."""

from __future__ import annotations

import os
import subprocess

import pytest
from support.servers.chain import SOURCE

from kingbus_node.dbserver.dba.login import Login
from kingbus_node.demo.servers.releases import RELEASES
from kingbus_node.provision.dump import Dump
from kingbus_node.provision.dump_file import DumpFile
from kingbus_node.util.addresses import Address

KEYS = {
    "BIGINT UNSIGNED": "18446744073709551615 - i",
    "VARCHAR(20) CHARACTER SET latin1": "CONCAT('é''\\\\', i)",
    "VARCHAR(20) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin": "CONCAT('😀;;', i)",
    "BINARY(5)": "CONCAT(X'00ff', i)",
    "DECIMAL(40, 30)": "1 + i * 0.000000000000000000000000000001",
    "DOUBLE": "1 + i * 1e-15",
    "TIMESTAMP(6)": "'2024-10-27 00:30:00' + INTERVAL i MICROSECOND",
    "BIT(64)": "18446744073709551615 - i",
}
TABLES = [f"shop.`{{{number}}} ``é`" for number in range(len(KEYS))]


@pytest.mark.parametrize(
    "release", [name if name in SOURCE.values() else pytest.param(name, marks=pytest.mark.long) for name in RELEASES]
)
def test_dump_restores_floats_exactly_without_firing_triggers(pool, monkeypatch, release):
    source, copy = pool.server(release, {"default-time-zone": "+05:30"}), pool.server(release)
    monkeypatch.setenv("PATH", str(source.binaries.dump.parent), prepend=os.pathsep)
    source.sql(
        "CREATE DATABASE shop",
        "CREATE TABLE shop.numbers (i INT)",
        f"INSERT INTO shop.numbers VALUES {', '.join(f'({i})' for i in range(300))}",
    )
    for table, (kind, key) in zip(TABLES, KEYS.items(), strict=True):
        source.sql(
            "SET NAMES utf8mb4",
            f"CREATE TABLE {table} (id {kind} NOT NULL DEFAULT 0, part ENUM('2', '1') NOT NULL, a FLOAT, b FLOAT, "
            "twice DOUBLE AS (a * 2) STORED, changed TIMESTAMP NULL ON UPDATE CURRENT_TIMESTAMP, "
            "PRIMARY KEY (id, part))".replace(" DEFAULT 0", " DEFAULT NOW(6)" if "TIME" in kind else ""),
            f"INSERT INTO {table} (id, part, a, b) SELECT {key}, '1', (RAND(i) - 0.5) * POW(10, i % 80 - 42), "
            "ELT(i % 5, 0.1, 16777215, 3.402823466e38, 1.4e-45) FROM shop.numbers",
        )
    source.sql(
        "SET NAMES utf8mb4",
        f"CREATE TRIGGER shop.halve BEFORE UPDATE ON {TABLES[0]} FOR EACH ROW SET NEW.b = 0.5",
        f"CREATE VIEW shop.seen AS SELECT id, a FROM {TABLES[0]}",
    )

    def contents(server):
        rows = "SELECT HEX(CONCAT(id)), a + 0e0, b + 0e0, twice, changed FROM {} ORDER BY id"
        return [server.sql("SET NAMES utf8mb4, time_zone = '+00:00'", rows.format(table)) for table in TABLES]

    expected, file = contents(source), pool.directory / f"{release}.sql"
    with Dump(Login("root"), Address("127.0.0.1", source.port)) as dump:
        source.sql("SET NAMES utf8mb4", f"UPDATE {TABLES[1]} SET a = 1.2345678")  # after the snapshot
        file.write_bytes(b"".join(dump.chunks(10_000)))
    assert DumpFile.inspect(file, source.flavor, lambda: None).gtids == dump.gtids

    program = "mariadb" if "mariadb" in release else "mysql"
    client = [source.binaries.dump.with_name(program), "--no-defaults", "--binary-mode", "-h127.0.0.1", "-uroot"]
    subprocess.run([*client, f"-P{copy.port}"], input=file.read_bytes(), check=True)
    assert contents(copy) == expected
    assert copy.sql("SELECT TRIGGER_NAME FROM information_schema.TRIGGERS WHERE TRIGGER_SCHEMA = 'shop'") == [
        ("halve",)
    ]

    with Dump(Login("root"), Address("127.0.0.1", source.port)) as dump:  # a reader may stop inside a table
        assert any(b"COMMIT;;" in chunk for chunk in dump.chunks(1000))
