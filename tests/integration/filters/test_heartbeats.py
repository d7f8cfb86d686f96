"""A replica accepts the heartbeat that follows events which are longer than the stored ones."""

from support.filters.model import Table

from kingbus_node.demo.servers.replication import wait_caught_up


def test_mariadb_replica_accepts_heartbeat_after_a_gap_and_an_uncompressed_event(start):
    """The transaction shrinks as a whole. But the replica's count skips the gap, and then passes the end."""
    users = {"orders": {"tables": {"include": ["shop.orders"]}, "uncompress_events": True}}
    testbed = start("mariadb-10.11", users, {"log-bin-compress": "ON"})
    source, replica = testbed.source, testbed.replica()
    source.sql("CREATE DATABASE shop", *(f"CREATE TABLE shop.{one} (id SERIAL, v BLOB)" for one in ("orders", "cards")))
    hidden = "INSERT INTO shop.cards (v) VALUES (CONCAT(RANDOM_BYTES(1000), RANDOM_BYTES(1000)))"
    transaction = ("BEGIN", hidden, "INSERT INTO shop.orders (v) VALUES (REPEAT('x', 1000))", "COMMIT")
    source.sql(*transaction)
    testbed.wait_node()
    replica.follow("orders")
    for _ in range(3):  # while it catches up, and then live
        wait_caught_up(source, replica.server)
        replica.wait_heartbeat()
        source.sql(*transaction)
    testbed.assert_has_only(replica, Table("shop", "orders").__eq__)
