"""When a member of a real group may continue the log, and when it must not."""

from contextlib import closing
from types import SimpleNamespace

import pytest
from compatibility.versions import BEFORE_UNDO, Version, VersionedNode, cluster_of
from support.servers.groups import GALERA_DOMAIN, GaleraCluster, ReplicationGroup
from support.testbeds.followed_group import FollowedGroup

from kingbus_node.demo.servers.replication import executed_gtids
from kingbus_node.demo.waiting import wait_until


def follow(pool, **options) -> FollowedGroup:
    followed = FollowedGroup(pool, GaleraCluster(pool, size=2, shared_server_id=True, **options))
    followed.wait_until_read(followed.member)
    return followed


def wait_applied(member, orders: int) -> None:
    wait_until(lambda: member.value("SELECT COUNT(*) FROM shop.orders") == orders, 60, f"{member!r} to apply")


def test_member_that_is_behind_or_wrote_a_slow_transaction_has_not_diverged(pool):
    followed = follow(pool)
    first, second = followed.group.members
    # The writer stamps the GTID event with the time of the commit, and the others with that of the last statement.
    second.sql(
        "SET timestamp = 1700000000", "BEGIN", "INSERT INTO shop.orders () VALUES ()", "SET timestamp = 0", "COMMIT"
    )
    wait_applied(first, 1)
    followed.wait_until_read(first)
    followed.move_to(second)
    followed.wait_until_read(second)

    with closing(first.connect()) as lock:
        lock.query("FLUSH TABLES WITH READ LOCK")
        followed.sell(second)
        followed.wait_until_read(second)
        followed.move_to(first)
        followed.wait_for("connecting", "to catch up")
    wait_applied(first, 2)
    followed.sell(first)
    followed.wait_until_read(first)

    assert followed.served_gtids() == [f"{GALERA_DOMAIN}-1-{number}" for number in range(1, 8)]
    assert followed.source()["status"]["warnings"] == []


@pytest.mark.long
def test_local_write_of_another_member_is_explained_and_can_be_abandoned(pool):
    followed = follow(pool)
    first, second = followed.group.members
    first.sql("CREATE TABLE shop.notes (id INT) ENGINE = MyISAM", "INSERT INTO shop.notes VALUES (1)")
    followed.wait_until_read(first)
    followed.move_to(second)

    status = followed.wait_for("refused", f"gtid_domain_id {first.value('SELECT @@gtid_domain_id')} has logged one")
    (way,) = status["missing_transactions"]["ways"]
    assert way["command"].endswith("--force")
    assert "gtid_slave_pos" not in way["text"], "the shared server_id is no risk in another member's domain"
    followed.node.command("POST", "/v1/source/switch", {"endpoints": [f"127.0.0.1:{second.port}"], "force": True})
    followed.sell(second)
    followed.wait_until_read(second)


def write_locally(member) -> None:
    """Log a transaction on one member, under the GTID that the cluster's next one will get too."""
    member.sql(f"SET gtid_domain_id = {GALERA_DOMAIN}", "SET wsrep_on = OFF", "CREATE DATABASE only_here")


def lose_a_sale(followed: FollowedGroup) -> None:
    first, _ = followed.group.members
    write_locally(first)
    followed.wait_until_read(first)


def repeat_a_sale(followed: FollowedGroup) -> None:
    first, second = followed.group.members
    write_locally(second)
    followed.sell(first)
    followed.wait_until_read(first)


def repeat_a_sale_in_another_domain(followed: FollowedGroup) -> None:
    first, second = followed.group.members
    second.sql("SET GLOBAL wsrep_gtid_mode = OFF")
    followed.sell(second)
    second.sql("SET GLOBAL wsrep_gtid_mode = ON")
    for _ in range(3):
        followed.sell(first)
    followed.wait_until_read(first)


@pytest.mark.long(but="lose_a_sale")
@pytest.mark.parametrize("drift", [lose_a_sale, repeat_a_sale, repeat_a_sale_in_another_domain])
def test_member_is_refused_if_drifted_gtids_would(pool, drift):
    followed = follow(pool)
    first, second = followed.group.members
    wait_until(lambda: executed_gtids(second) == executed_gtids(first), 60, "the tables to arrive")
    drift(followed)
    before = followed.node.executed_gtids()

    followed.move_to(second)
    for _ in range(3):
        followed.sell(second)

    followed.wait_for("refused", "GTIDs of this Galera member differ")
    assert followed.node.executed_gtids() == before


def test_cluster_without_equal_gtids_is_refused_unless_it_is_followed_already(pool):
    group = GaleraCluster(pool, size=2, options={"wsrep-gtid-mode": "OFF", "gtid-domain-id": 0})
    first, second = group.members
    address = pool.proxy(first.port)
    first.sql("CREATE DATABASE one")

    new = pool.node(first, ready=False)
    wait_until(lambda: "it lacks wsrep_gtid_mode = ON" in str(source_of(new)["error"]), 60, "a refusal")
    assert (source_of(new)["state"], new.executed_gtids()) == ("refused", "")

    node = upgraded_node(pool, address, first)
    first.sql("CREATE DATABASE two")
    wait_until(lambda: node.executed_gtids() == executed_gtids(first), 60, "the node to go on", found=node.log_tail)
    assert "it lacks wsrep_gtid_mode = ON" in "".join(source_of(node)["warnings"])
    address.target_port = second.port
    address.cut_now()
    wait_until(lambda: "it lacks wsrep_gtid_mode = ON" in str(source_of(node)["error"]), 60, "a refusal")


def test_log_of_earlier_release_continues_on_another_member_with_the_same_server_id(pool):
    first, second = GaleraCluster(pool, size=2, shared_server_id=True).members
    address = pool.proxy(first.port)
    first.sql("CREATE DATABASE one")
    node = upgraded_node(pool, address, first, then=second)
    second.sql("CREATE DATABASE two")
    goal = f"{GALERA_DOMAIN}-1-2"
    wait_until(lambda: node.executed_gtids() == goal, 60, "the node to go on", found=node.log_tail)


@pytest.mark.long
def test_address_that_moves_without_ending_the_dump_is_followed_despite_the_same_server_id(pool):
    followed = follow(pool)
    second = followed.group.members[1]
    followed.move_to(second, cut=False)
    followed.wait_until_read(second)


@pytest.mark.long(but="galera")
@pytest.mark.parametrize("kind", ["galera", "group-replication"])
def test_member_that_has_left_is_replaced_by_another_endpoint_or_doubted(pool, kind):
    if kind == "galera":
        group, leave = (
            GaleraCluster(pool, shared_server_id=True),
            "SET GLOBAL wsrep_provider_options = 'gmcast.isolate=1'",
        )
    else:
        group, leave = ReplicationGroup.start(pool, multi_primary=True), "STOP GROUP_REPLICATION"
    first, second, _ = group.members
    followed = FollowedGroup(pool, group, {"endpoints": [f"127.0.0.1:{member.port}" for member in group.members]})
    bound = pool.node(first)
    followed.wait_until_read(first)
    wait_until(lambda: source_of(bound)["state"] == "connected", 60, "the node to connect")

    first.sql(leave)
    wait_until(lambda: group.size(second) == 2, 60, "the others to go on")
    followed.sell(second)

    followed.wait_until_read(second)
    wait_until(lambda: "not online in its group" in str(source_of(bound)["doubt"]), 60, "a doubt", found=bound.log_tail)


def source_of(node) -> dict:
    return node.status(local=True)["source"]


def upgraded_node(pool, address, member, then=None) -> VersionedNode:
    """Let a release without groups read all of `member`, and upgrade it. `then`: where the address leads next."""
    source = SimpleNamespace(port=address.port, public_key=None)
    node = VersionedNode(source, pool.directory / "upgraded", Version.OLD, {}, BEFORE_UNDO[-1])
    cluster_of(pool, source, [node]).start()
    wait_until(lambda: node.executed_gtids() == executed_gtids(member), 60, "the release to read", found=node.log_tail)
    node.stop()
    node.version, address.target_port = Version.NEW, (then or member).port
    return node.start()
