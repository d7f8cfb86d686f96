"""A server that has replicated with a table filter is refused wherever all rows are needed, until it is rebuilt."""

from contextlib import closing

import pytest
import yaml
from click.testing import CliRunner
from support.failover.rejoining import rejoin
from support.failover.testbed import MARIADB, MYSQL, CommandRefused, FailoverEnv, channel, send_command

from kingbus_node.cli.app import main
from kingbus_node.demo.dba import backup_arguments, restore_arguments
from kingbus_node.demo.servers.compare import differences
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER
from kingbus_node.demo.servers.replication import Upstream, replicate, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.jobs.recovery.inversion.obstacles import Obstacle
from kingbus_node.util import logging_setup

USERS = [
    {"user": REPLICATION_USER, "password_file": "password"},
    {"user": "orders", "password_file": "password", "tables": {"include": ["shop.orders"]}},
]
FILTERED = "is a filtered replica: it has replicated as orders"


def refusal(stage, arguments):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(logging_setup, "configure", lambda *_: None)  # it would outlast this test
        patch.chdir(stage.dba.directory)
        done = CliRunner().invoke(main, arguments, catch_exceptions=False)
    assert done.exit_code == 1, done.output
    return done.output


def admin(stage):
    return ["--admin", f"127.0.0.1:{stage.cluster.nodes[0].admin_port}"]


def add_arguments(stage, server, user, donor):
    account = ["--user", user, "--password-file", "repl.password", "--defaults-file", "my.cnf"]
    servers = [f"127.0.0.1:{server.port}", "--from", f"127.0.0.1:{donor.port}"]
    return ["replicas", "add", *servers, *account, *admin(stage)]


def restart_without_filter_and_failover(stage):
    """Restart all nodes, which resets their users files. Give them an archive."""
    (stage.directory / "bucket").mkdir()
    archive = {"archive": {"url": f"file://{stage.directory}/bucket", "interval": "100ms"}}
    (stage.dba.directory / "kingbus.yaml").write_text(yaml.safe_dump(archive))
    for node in stage.cluster.nodes:
        node._settings.update(archive)
    stage.restart_with(**stage.settings | {"failover": stage.settings["failover"] | {"mode": "off"}})
    stage.cluster.wait_ready()


@pytest.mark.parametrize("release", [MYSQL, pytest.param(MARIADB, marks=pytest.mark.long)])
def test_filtered_replica_is_refused_until_it_is_rebuilt(pool, tmp_path, release):
    with closing(FailoverEnv.start(pool, release, tmp_path / "stage")) as stage:
        (source, replica), empty, first = stage.servers, pool.server(release), stage.cluster.nodes[0]
        (stage.dba.directory / "repl.password").write_text(REPLICATION_PASSWORD)
        for node in stage.cluster.nodes:
            (node.directory / "users.new").write_text(yaml.safe_dump(USERS))
            (node.directory / "users.new").replace(node.directory / "users.yaml")
        wait_until(lambda: send_command(first, "GET", "/v1/serving")["filtered_users"], 30, "the new user")
        assert "orders has a table filter" in refusal(stage, add_arguments(stage, empty, "orders", source))

        follower = stage.cluster.followers(stage.cluster.wait_leader())[0]
        replicate(replica, Upstream(follower.port, "orders"))
        source.sql("CREATE DATABASE shop", *(f"CREATE TABLE shop.{name} (id INT KEY)" for name in ("orders", "cards")))
        wait_until(lambda: FILTERED in str(stage.view().get("protected")), 60, "the record", found=stage.view)
        wait_caught_up(source, replica)
        for server, options in ((None, {}), (replica, {"accept_loss": True}), (replica, {"dry_run": True})):
            with pytest.raises(CommandRefused, match=FILTERED):
                stage.promote(server, **options)

        replica.sql("STOP REPLICA", "RESET REPLICA ALL")
        restart_without_filter_and_failover(stage)
        assert FILTERED in refusal(stage, ["source", "switch", stage.name(replica), "--force", *admin(stage)])
        assert FILTERED in refusal(stage, [*backup_arguments(replica), *admin(stage)])
        assert "was a filtered replica" in refusal(stage, restore_arguments(replica))
        assert FILTERED in refusal(stage, add_arguments(stage, empty, REPLICATION_USER, replica))
        with pytest.raises(CommandRefused, match=FILTERED):
            send_command(first, "POST", "/v1/source/rejoin", {"server": stage.name(replica)})
        assert rejoin(stage, replica, "--rewind", code=3).fields["reason"] == Obstacle.FILTERED

        rejoin(stage, replica, "--rebuild", "--yes", "--from", f"127.0.0.1:{source.port}", "--method", "dump")
        assert channel(replica)["User"] == REPLICATION_USER
        assert differences(source, replica) == []
        stage.wait_protected()
        unknown = ["replicas", "forget", "server-2", "--filtered", *admin(stage)]
        assert "there is no filtered replica" in refusal(stage, unknown)
