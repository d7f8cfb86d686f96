"""Status names a server without the shutdown hook, and the applications that would pass a MariaDB's fence."""

from contextlib import closing

import pytest
from support.commands import kingbus
from support.failover.hook import run_hook
from support.failover.testbed import MARIADB, MYSQL, MYSQL_8_0

from kingbus_node.demo.servers.managed import APPLICATION
from kingbus_node.demo.waiting import wait_until

pytestmark = pytest.mark.timeout(600)


@pytest.mark.long
@pytest.mark.parametrize("release", [MYSQL_8_0, MYSQL, "mysql-9.7", MARIADB, "mariadb-11.8"])
def test_server_is_named_until_its_hook_has_announced_itself_since_its_start(begin, release):
    stage = begin(release, nodes=1)
    db1, db2 = stage.servers

    def wait_named(*servers):
        command = f"`kingbus source install-hook {' '.join(map(stage.name, servers))}"
        wait_until(lambda: command in kingbus(stage.cluster.nodes[0], "status", check=False).stdout, 60, command)

    wait_named(db1, db2)
    for server in stage.servers:
        login = ("--no-defaults", "--host=127.0.0.1", f"--port={server.port}", "--user=root")
        assert run_hook(server, "--announce", *login).stderr == ""
    wait_until(lambda: "hook" not in kingbus(stage.cluster.nodes[0], "status", check=False).stdout, 60, "no such line")
    stage.wait_protected()
    db2.stop()
    db2.start()
    wait_named(db2)


def test_mariadb_is_unprotected_while_a_privileged_application_is_connected(begin):
    stage = begin(MARIADB, nodes=1)
    source = stage.servers[0]
    source.sql("CREATE DATABASE shop", "CREATE USER boss", "GRANT ALL ON *.* TO boss")
    with closing(source.connect(user=APPLICATION)) as ordinary, closing(source.connect()) as dba:
        ordinary.query("USE shop")
        with closing(source.connect(user="boss")) as boss:
            boss.query("USE shop")
            wait_until(lambda: "after a failover (boss@" in str(stage.view()["protected"]), 60, "the client's name")
            source.sql("REVOKE ALL ON *.* FROM boss", "CREATE USER chief", "GRANT ALL ON *.* TO chief")
            with closing(source.connect(user="chief")) as chief:  # its name shows that the grants were read again
                chief.query("USE shop")
                wait_until(lambda: "chief@" in str(stage.view()["protected"]), 60, "the second client's name")
            assert "boss@" in str(stage.view()["protected"])
            assert stage.view()["protected"]["state"] == "unprotected"
        stage.wait_protected()
        dba.query("DO 0")
