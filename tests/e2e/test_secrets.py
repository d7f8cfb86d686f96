"""Rotated, wrong and missing credentials."""

import pymysql
from support.servers.account import credentials

from e2e.helpers import PASSWORD, READER, Sandbox, connect_times, kubectl
from kingbus_node.demo.servers.instance import REPLICATION_USER
from kingbus_node.demo.servers.replication import status
from kingbus_node.demo.waiting import wait_until

_ACCESS_DENIED = 1045


def _may_log_in(stage: Sandbox, user: str, password: str) -> bool:
    """Return whether this account can log in through the leader Service."""
    try:
        pymysql.connect(
            host=f"{stage.name}.{stage.namespace}", user=user, password=password, ssl={"check_hostname": False}
        ).close()
    except pymysql.err.OperationalError as error:
        if error.args[0] == _ACCESS_DENIED:
            return False
        raise
    return True


def test_replica_password_rotation_needs_no_restart(running: Sandbox) -> None:
    restarts = running.restarts()
    connections = len(connect_times(running.replicas[0]))

    with running.load():
        running.secret("orders-replicas", **{READER: "another"})
        running.wait(lambda: _may_log_in(running, READER, "another"), "the new password to be taken")
        # Each serve process reloads the users independently, once a second.
        running.wait(lambda: not _may_log_in(running, READER, PASSWORD), "the old password to be refused")
        running.catch_up()
        assert len(connect_times(running.replicas[0])) == connections, "the connection that is fine stays"
    running.replicas[0].sql("STOP REPLICA", "CHANGE REPLICATION SOURCE TO SOURCE_PASSWORD = 'another'", "START REPLICA")
    running.assert_converges()
    assert running.restarts() == restarts, "no pod was restarted"


def test_source_user_change_needs_no_restart(running: Sandbox) -> None:
    restarts = running.restarts()
    running.source.sql(
        "CREATE USER other IDENTIFIED BY 'different'", "GRANT REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO other"
    )

    with running.load():
        running.secret("orders-source", **credentials(running.source, "other", "different"))
        # The existing connection stays; the next one uses the Secret's new content.
        assert set(running.dumps().values()) == {REPLICATION_USER}
        running.source.sql(f"ALTER USER {REPLICATION_USER} ACCOUNT LOCK")
        running.kill_dumps()
        running.wait(lambda: "other" in running.dumps().values(), "the leader to connect as another user")

    assert running.restarts() == restarts, "no pod was restarted"
    running.wait(lambda: running.condition("SourceConnected").get("status") == "True", "the operator to say so")


def test_wrong_source_password_is_reported_until_corrected(stage: Sandbox) -> None:
    stage.secret("orders-source", **credentials(stage.source, password="wrong"))
    stage.apply(stage.manifest())

    stage.wait(
        lambda: "Access denied" in str(stage.condition("SourceConnected").get("message")), "the refusal to be told"
    )
    assert stage.condition("SourceConnected")["status"] == "False"
    stage.secret("orders-source", **credentials(stage.source))

    stage.wait_settled(3)
    stage.wait(lambda: stage.condition("SourceConnected").get("status") == "True", "the source to be connected")
    stage.add_replica()
    stage.assert_converges()


def test_missing_secret_and_missing_key_are_reported(stage: Sandbox) -> None:
    kubectl("delete", "secret", "orders-source", "-n", stage.namespace)
    stage.apply(stage.manifest())

    stage.wait(lambda: "orders-source" in str(stage.condition("Degraded").get("message")), "the Secret to be named")
    stage.secret("orders-source", username=REPLICATION_USER)
    stage.wait(
        lambda: all(word in str(stage.condition("Degraded").get("message")) for word in ("orders-source", "password")),
        "the missing key to be named",
    )
    stage.secret("orders-source", **credentials(stage.source))

    stage.wait_settled(3)
    stage.add_replica()
    stage.assert_converges()


def test_replica_with_wrong_password_is_denied(running: Sandbox) -> None:
    replica = running.add_replica()
    replica.sql("STOP REPLICA", "CHANGE REPLICATION SOURCE TO SOURCE_PASSWORD = 'wrong'", "START REPLICA")

    def refused() -> bool:
        now = status(replica)
        return now is not None and "Access denied" in now.io_error

    wait_until(refused, 60, "the refusal")
    running.replicas.remove(replica)
    running.assert_converges()
