"""On MariaDB, an account with all privileges passes the fence of a former source. Semi-sync must hold its commits."""

from unittest.mock import patch

from kingbus_node.dbserver.managed.mariadb import MariadbServer
from kingbus_node.failover.switching import rejoin

from .scripting import simulated
from .server import Client


def refuses_all_writes(server):
    return any("tx_read_only = 1" in statement for statement in server.statements)


@simulated("mariadb")
def test_repeated_writes_to_a_former_source_stop_its_applier_and_are_held(world):
    world.run("source promote")
    for _ in range(8):
        world.db1.write_stray()
        world.disturb("a privileged client writes on db1")
        world.sleep(1)
    assert world.db1.has_semi_sync
    assert not world.db1.channel.is_applying
    world.db1.statements.clear()
    world.db1.is_read_only = False
    world.wait(lambda: world.db1.is_read_only)
    assert not any("semi_sync" in statement for statement in world.db1.statements)


@simulated("mariadb")
def test_commits_are_not_held_unless_a_second_poll_confirms_the_writes(world):
    world.controller._reconciler._hold_commits(world.leader.term, world.db2.address)
    assert not world.db2.has_semi_sync


@simulated("mariadb")
def test_drained_former_source_with_late_commits_refuses_all_writes(world):
    world.run("source drain db1:3306")
    world.db1.write_stray()
    world.wait(lambda: refuses_all_writes(world.db1))


@simulated("mariadb")
def test_drained_source_without_a_successor_can_take_writes_again(world):
    world.configure(candidates=())
    world.leader._reader.stop()
    world.write()
    world.run("source drain db1:3306")
    assert not refuses_all_writes(world.db1)


@simulated("mariadb")
def test_former_source_does_not_rejoin_while_applications_come_back(world):
    world.fail_over()
    world.db1.clients.append(Client(999))
    with (
        patch.object(MariadbServer, "watch_for_applications", return_value=["app"]),
        patch.object(rejoin, "FencePassed", return_value="applications pass its fence"),
    ):
        assert world.refusal("source rejoin db1:3306")
    assert world.db1.channel is None


@simulated("mariadb")
def test_rejoin_sees_the_last_transaction_of_a_killed_session(world):
    world.fail_over()
    with patch.object(MariadbServer, "await_killed", side_effect=world.db1.write_stray):
        assert "errant" in world.refusal("source rejoin db1:3306")
