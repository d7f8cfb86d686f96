"""The replicas' password is changed on the nodes only, as by editing a Secret."""

import pytest
import yaml
from support.commands import kingbus
from support.failover.testbed import MARIADB, MYSQL, channel, wait_unprotected_reason

from kingbus_node.demo.waiting import wait_until
from kingbus_node.util.rotating import companions


@pytest.mark.parametrize("release", [MARIADB, pytest.param(MYSQL, marks=pytest.mark.long)])
def test_candidate_with_an_invalid_password_does_not_protect_until_it_rejoins(begin, release):
    stage = begin(release)
    candidate, nodes = stage.servers[1], stage.cluster.nodes
    leader = stage.cluster.wait_leader()
    follower = next(node for node in nodes if node is not leader)
    change = "CHANGE MASTER TO MASTER_PORT" if release == MARIADB else "CHANGE REPLICATION SOURCE TO SOURCE_PORT"
    candidate.sql("STOP REPLICA", f"{change} = {follower.port}", "START REPLICA")

    def wait_login(*expected):
        def found():
            return [(one["old_password"], one["stale_login"]) for one in follower.status(local=True)["replicas"]]

        wait_until(lambda: found() == [expected], 60, f"the login to be {expected}", interval=0.1, found=found)

    wait_login(False, None)
    files = [node.directory / "repl.password" for node in nodes]
    for file in files:
        file.write_text("the new one")
        companions(file).old.write_bytes(file.with_name("password").read_bytes())
        users = file.with_name("users.new")
        users.write_text(yaml.safe_dump([{"user": channel(candidate)["User"], "password_file": file.name}]))
        users.rename(users.with_suffix(".yaml"))
    wait_login(True, None)
    stage.wait_protected()

    for file in files:
        companions(file).old.unlink()
    wait_login(True, "password")
    remedy = f"source rejoin {stage.name(candidate)}"
    wait_unprotected_reason(stage, f"is no longer valid. Run `kingbus {remedy}`")
    assert "the source is not protected" in str(leader.status())

    kingbus(leader, *remedy.split())
    wait_login(False, None)
    stage.wait_protected()
