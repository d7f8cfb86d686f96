"""A server is promoted only on proof that it has the source's rows and settings."""

from kingbus_node.cluster.filtered_replicas import Doubt, find_doubt
from kingbus_node.cluster.proofs import is_proved
from kingbus_node.dbserver.errors import Refused
from kingbus_node.failover.polling.behaviour_watch import READ_INTERVAL
from kingbus_node.healing.comparer import DOUBT_DELAY
from kingbus_node.store.metadata import AlteredTable, AlteredTables, Basis, Metadata

from .scripting import BOTH, fail_statements, simulated


def has_proof(world, server):
    return is_proved(world.metadata, server.address, server.identity.key)


def lose_a_row_unseen(world, server):
    world.commit()
    world.sleep()
    server.skipped.append(server.committed[-1])


def alter_table(world):
    world.record(Metadata.altered_tables.to(AlteredTables(1, [AlteredTable(1, "shop", "orders")])))


@simulated(BOTH)
def test_scheduled_comparison_finds_a_row_that_was_lost_without_a_sign(world):
    lose_a_row_unseen(world, world.db2)
    world.configure(compare_every=5)
    world.wait(lambda: find_doubt(world.metadata, world.db2.identity.key) is Doubt.DIFFERS)
    assert "differs from the source in shop.orders" in world.refusal("source promote")
    world.configure(accept_differences=("shop.orders",), compare_every=3600)
    world.wait(lambda: has_proof(world, world.db2))


@simulated(BOTH)
def test_altered_table_is_compared_before_a_switchover(world):
    lose_a_row_unseen(world, world.db2)
    alter_table(world)
    assert "differs from the source" in world.refusal("source promote")


@simulated()
def test_switchover_waits_for_the_comparison_of_an_equal_table(world):
    alter_table(world)
    world.run("source promote")


@simulated(mode="automatic")
def test_no_failover_follows_an_altered_table_that_was_not_compared(world):
    world.wait(lambda: not world.db1.waiting)
    world.crash(world.db1)
    alter_table(world)
    world.sleep(8)
    assert world.source is world.db1
    assert "shop.orders" in world.refusal("source promote")
    world.run("source promote --accept-loss")


@simulated()
def test_doubt_about_an_equal_server_ends_by_itself(world):
    world.db2.polled["ignores_errors"] = True
    world.sleep()
    world.db2.polled.clear()
    world.sleep()
    assert not has_proof(world, world.db2)
    world.wait(lambda: has_proof(world, world.db2), DOUBT_DELAY + 5)
    world.run("source promote")


@simulated(servers=3)
def test_promotion_of_a_doubted_server_ends_the_proofs_of_the_others(world):
    db3 = world.servers[2]
    world.wait(lambda: has_proof(world, db3))
    world.db2.channel.has_filter = True
    world.commit()
    world.sleep()
    world.db2.channel.has_filter = False
    world.sleep()
    world.run("source promote db2:3306 --accept-loss")
    world.wait(lambda: not has_proof(world, db3))
    world.wait(lambda: has_proof(world, db3))


@simulated(BOTH)
def test_former_source_needs_no_comparison(world):
    world.run("source promote")
    world.sleep()
    assert world.metadata.proofs["db1:3306"].basis is Basis.SOURCE
    assert "db1:3306" not in world.metadata.comparisons
    world.run("source promote db1:3306")


@simulated(BOTH)
def test_switchover_carries_a_setting_that_has_just_changed(world):
    world.db1.settings["sql_mode"] = "ANSI_QUOTES"
    world.run("source promote")
    assert world.db2.settings["sql_mode"] == "ANSI_QUOTES"


@simulated(BOTH, mode="automatic")
def test_failover_carries_a_setting_that_the_candidate_does_not_have_yet(world):
    world.db1.settings["sql_mode"] = "ANSI_QUOTES"
    world.wait(lambda: world.metadata.behaviour.settings["sql_mode"], READ_INTERVAL + 2)
    world.crash(world.db1)
    world.wait(lambda: world.route is world.db2)
    assert world.db2.settings["sql_mode"] == "ANSI_QUOTES"


@simulated(BOTH)
def test_carried_setting_outlasts_restarts_of_the_new_source(world):
    world.db1.settings["sql_mode"] = "ANSI_QUOTES"
    world.run("source promote")
    for _ in range(2):
        world.sleep()
        world.restart(world.db2)
        world.commit()
        assert world.db2.settings["sql_mode"] == "ANSI_QUOTES"


@simulated(BOTH)
def test_option_file_of_a_restarted_source_decides_about_its_own_settings(world):
    world.db1.options["sql_mode"] = "ANSI_QUOTES"
    world.restart(world.db1)
    world.commit()
    world.wait(lambda: world.db2.settings["sql_mode"] == world.db1.settings["sql_mode"] == "ANSI_QUOTES")


@simulated()
def test_setting_that_needs_a_further_privilege_is_an_obstacle_also_in_a_failover(world):
    def refuse(statement):
        if "ANSI_QUOTES" in statement:
            raise Refused("Access denied; you need the ROLE_ADMIN privilege", code=1227)

    world.db2.on_statement = refuse
    world.db1.settings["sql_mode"] = "ANSI_QUOTES"
    world.wait(lambda: world.metadata.behaviour.settings["sql_mode"], READ_INTERVAL + 2)
    world.wait(lambda: not world.db1.waiting)
    world.crash(world.db1)
    assert "ROLE_ADMIN" in world.refusal("source promote")
    assert world.source is world.db1
    world.sleep()
    assert not world.controller.topology.observe().poll(world.db2.address).failed


@simulated()
def test_setting_that_the_candidate_refuses_prevents_a_switchover_until_it_is_accepted(world):
    fail_statements(world.db2, "sql_mode = 'ANSI_QUOTES'")
    world.db1.settings["sql_mode"] = "ANSI_QUOTES"
    assert "sql_mode" in world.refusal("source promote")
    assert not world.db1.is_read_only
    world.configure(accept_differences=("sql_mode",))
    world.sleep()
    world.run("source promote")
    assert world.db2.settings["sql_mode"] == ""


@simulated("mariadb")
def test_restarted_source_that_refuses_a_carried_setting_stays_closed_until_that_is_accepted(world):
    world.db1.settings["sql_mode"] = "ANSI_QUOTES"
    world.run("source promote")
    world.sleep()
    fail_statements(world.db2, "sql_mode = 'ANSI_QUOTES'")
    world.restart(world.db2)
    world.sleep(8)
    assert world.db2.is_read_only
    assert "add sql_mode to source.failover.accept_differences" in str(world.controller.view())
    world.configure(accept_differences=("sql_mode",))
    world.commit()
