"""Real replicas with random filters follow a seeded workload, while their connections are cut at random events."""

from random import Random

import pytest
from support.filters.markers import occurring
from support.filters.model import random_filter
from support.filters.recording import ZLIB_EVENTS, event_type
from support.filters.testbed import parallel_options, semi_sync_options
from support.filters.workload import MarkedWorkload

from kingbus_node.binlog.constants import MAX_PACKET, EventType, Flavor
from kingbus_node.demo.servers.replication import FilePosition, wait_caught_up

CUT_RATE = 0.02
IN_CI = [("mariadb-10.11", 2)]
LONG = [
    *(("mysql-8.4", 1), ("mariadb-10.11", 3), ("mysql-8.4", 4), ("mariadb-10.11", 5), ("mysql-8.4", 6)),
    *(("mysql-5.7", 7), ("mysql-8.0", 8), ("mysql-9.7", 9), ("mariadb-11.8", 10)),
]


@pytest.mark.parametrize(("release", "seed"), [*IN_CI, *(pytest.param(*one, marks=pytest.mark.long) for one in LONG)])
def test_replicas_get_exactly_the_allowed_tables_and_all_gtids(start, release, seed):
    """Every third seed has no checksums. With an even seed, the semi-sync replica connects by position."""
    random = Random(seed)
    filters = {user: random_filter(random) for user in ("by_gtid", "by_position", "semi_sync")}
    users = {user: {"tables": {**one.setting(), "trust_statements": True}} for user, one in filters.items()}
    users["semi_sync"]["tables"]["views_and_triggers"] = False
    users["by_gtid"]["uncompress_events"] = True
    print(users)
    testbed = start(release, users, {"binlog-checksum": "CRC32" if seed % 3 else "NONE"})
    source = testbed.source
    workload = MarkedWorkload(source, list(filters.values()), seed).create()
    replicas = {
        user: testbed.replica((semi_sync_options if user == "semi_sync" else parallel_options)(source), seed + number)
        for number, user in enumerate(filters)
    }
    by_position = ["by_position"] if seed % 2 else ["by_position", "semi_sync"]

    def catch_up():
        for replica in replicas.values():
            wait_caught_up(source, replica.server)

    def sometimes_idle():
        """A replica checks a heartbeat's position against the bytes that it has counted."""
        if random.random() < 0.3:
            catch_up()
            for replica in replicas.values():
                replica.wait_heartbeat()

    # The replicas catch up on a history, and then follow live.
    workload.write_round(filters["by_position"])
    for user, replica in replicas.items():
        replica.proxy.cut_rate = CUT_RATE
        replica.follow(user, FilePosition() if user in by_position else None)
    catch_up()
    workload.write_round(filters["semi_sync"], sometimes_idle)
    workload.big_events(filters["by_position"])

    for focus in filters.values():
        with workload.prepared_xa(focus):
            source.sql("FLUSH BINARY LOGS")
        with workload.prepared_xa(focus):
            catch_up()
            for replica in replicas.values():
                replica.proxy.cut_when_idle()
    catch_up()

    # The same with compression. A MySQL replica can follow that only by GTID.
    if source.flavor is Flavor.MYSQL:
        for user in by_position:
            testbed.assert_has_only(replicas[user], filters[user].allows)
            replicas[user].follow(user)
    workload.compress()
    workload.write_round(filters["by_gtid"], sometimes_idle)
    workload.big_events(filters["by_gtid"])
    workload.transactions(filters["by_gtid"])

    for user, replica in replicas.items():
        testbed.assert_has_only(replica, filters[user].allows)
        testbed.assert_received_only(replica.proxy.received(), filters[user].allows, workload.secrets)
        assert replica.proxy.errors == []
        assert replica.proxy.cuts >= 10
        assert not replica.proxy.event_types() & {EventType.ROWS_QUERY, EventType.ANNOTATE_ROWS}
    for user, replica in replicas.items():
        definitions = occurring([b"SQL SECURITY DEFINER VIEW", b"FOR EACH ROW"], replica.proxy.received())
        assert bool(definitions) == (user != "semi_sync")
    assert max(map(len, replicas["by_gtid"].proxy.events)) > MAX_PACKET
    compressed = {EventType.TRANSACTION_PAYLOAD, *ZLIB_EVENTS}
    assert not replicas["by_gtid"].proxy.event_types() & compressed
    assert set(map(event_type, testbed.source_events())) & compressed or source.binaries.release.is_mysql_5
    assert [value for _, value in replicas["semi_sync"].server.sql("SHOW STATUS LIKE 'Rpl_semi_sync_%_status'")][
        -1
    ] == "ON"
