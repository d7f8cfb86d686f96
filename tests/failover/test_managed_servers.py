"""What is said to one server, without a cluster, where that is not as most are."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pymysql
import pytest
from servers.chain import SOURCE
from servers.fixtures import Pool

from kingbus_node.config import Address, SourceSettings
from kingbus_node.demo.instance import Server, connect
from kingbus_node.demo.managed import ADMINISTRATOR, ADMINISTRATORS_PASSWORD, APPLICATION, accounts
from kingbus_node.demo.servers import Flavor
from kingbus_node.source.managed import Door, ManagedServer


def managed(server: Server, folder: Path) -> ManagedServer:
    """As the cluster's administrator."""
    password, endpoint = folder / "password", Address("127.0.0.1", server.port)
    password.write_text(ADMINISTRATORS_PASSWORD)
    settings = SourceSettings(
        endpoints=(endpoint,), user=ADMINISTRATOR, password_file=password, public_key_file=server.public_key
    )
    return ManagedServer.connect(endpoint, settings, "")


@pytest.mark.parametrize(
    ("flavor", "default"), [(Flavor.MYSQL, "autocommit = 0"), (Flavor.MARIADB, "sql_mode = 'ORACLE'")]
)
def test_a_server_is_closed_and_opened_whatever_its_sessions_begin_with(
    pool: Pool, tmp_path: Path, flavor: Flavor, default: str
) -> None:
    server = pool.server(SOURCE[flavor])
    server.sql(*accounts(server.binaries), f"SET GLOBAL {default}")
    with closing(connect(server.port, user=APPLICATION, password="")) as client, managed(server, tmp_path) as ours:
        assert ours.look().door is Door.OPEN
        ours.refuse_writes()
        ours.shut()
        with pytest.raises(pymysql.err.OperationalError):
            client.cursor().execute("SELECT 1")
        ours.open()
        assert ours.look().door is Door.OPEN


def test_a_mariadb_whose_table_of_events_is_damaged_is_closed_and_opened(pool: Pool, tmp_path: Path) -> None:
    """Its scheduler is off, and can't be set to anything."""
    server = pool.server(SOURCE[Flavor.MARIADB])
    server.sql(*accounts(server.binaries), "ALTER TABLE mysql.event DROP COLUMN body_utf8")
    server.stop()
    server.start()
    with managed(server, tmp_path) as ours:
        ours.refuse_writes()
        assert ours.look().door is Door.READABLE
        ours.open(events=True)
        assert ours.look().door is Door.OPEN
