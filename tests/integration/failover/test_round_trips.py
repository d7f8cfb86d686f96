"""The round trips of a login, a poll and the check of a new source. Between sites, they decide a failover's duration.

The simulator counts how often a promotion does each: see ``tests/simulation/failover/test_round_trips.py``.
"""

from collections.abc import Callable
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from unittest import mock

import pytest
from pymysql.connections import Connection
from support.failover.testbed import MARIADB, MYSQL
from support.testbeds.fixtures import Pool

from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.managed.connect import connect_admin
from kingbus_node.demo.servers.managed import ADMIN_PASSWORD, ADMIN_USER, accounts
from kingbus_node.source.checks import ReplicaIdentity, SourceInfo, check_and_register
from kingbus_node.util.addresses import Address
from kingbus_node.util.wakeup import Wakeup

CLUSTER = ReplicaIdentity(100, "77777777-e697-11f1-8268-02fc00000001")


def count_commands[T](action: Callable[[], T]) -> tuple[T, int]:
    """Return the action's result, and how many commands it has sent. Each waits for its answer."""
    send = Connection._execute_command  # type: ignore[attr-defined]
    with mock.patch.object(Connection, "_execute_command", autospec=True, side_effect=send) as sent:
        return action(), sent.call_count


@pytest.mark.parametrize("release", [MYSQL, MARIADB])
@pytest.mark.long(but="mariadb*")
def test_batches_save_round_trips_and_change_no_result(pool: Pool, tmp_path: Path, release: str) -> None:
    server = pool.server(release)
    server.sql(*accounts(server.binaries))
    endpoint = Address("127.0.0.1", server.port)
    password = tmp_path / "password"
    password.write_text(ADMIN_PASSWORD)
    settings = SourceSettings(
        endpoints=(endpoint,), user=ADMIN_USER, password_file=password, public_key_file=server.public_key
    )

    def check_source(*, takes_batches: bool) -> tuple[SourceInfo, int]:
        with closing(ServerConnection.open(endpoint, settings, Wakeup(), takes_batches=takes_batches)) as connection:
            info, trips = count_commands(lambda: check_and_register(connection, settings, CLUSTER, 1.0, None))
        return replace(info, clock_offset=0.0), trips

    one_by_one, _ = check_source(takes_batches=False)
    batched, trips = check_source(takes_batches=True)
    assert batched == one_by_one
    assert trips <= 6

    admin, trips = count_commands(lambda: connect_admin(endpoint, settings, CLUSTER.uuid))
    with admin:
        assert trips <= 3
        admin.execute(None, admin.dialect.change_source({"HOST": "127.0.0.1", "PORT": server.port, "USER": "nobody"}))
        admin.poll()  # a connection's first poll reads more
        batched_poll, trips = count_commands(admin.poll)
        assert trips <= 3
        admin.queries.takes_batches = False
        single_poll = admin.poll()
    assert batched_poll.upstream is not None
    assert replace(batched_poll, uptime=0, connections=0) == replace(single_poll, uptime=0, connections=0)
