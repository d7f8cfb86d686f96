"""A DBA's commands work on real servers without the calls that only Linux has."""

import pytest
from support import not_linux
from support.commands import run
from support.jobs.adding_replicas import Shop, address

from kingbus_node.demo.servers.replication import executed_gtids
from kingbus_node.demo.waiting import wait_until


@pytest.mark.parametrize("release", ["mariadb-10.11", "mysql-8.4"])
@pytest.mark.long(but="mariadb-10.11")
def test_backup_fill_and_undo_need_no_linux_calls(pool, release):
    shop, server = Shop(pool, release), pool.server(release, {"server-id": 70})
    access = f"--defaults-file={shop.login}", f"--admin=127.0.0.1:{shop.node.admin_port}"

    def kingbus(*words):
        run(*not_linux.KINGBUS, *words, env=shop.environment, cwd=shop.directory)

    shop.source.sql("DELETE FROM shop.log")
    executed = executed_gtids(shop.source)
    wait_until(lambda: shop.node.executed_gtids() == executed, 90, "the node to catch up")
    kingbus("backup", "create", f"--from={address(shop.source)}", f"--config={shop.config}", *access)
    kingbus(*shop.arguments(server, f"--config={shop.config}"))
    kingbus("binlogs", "undo", executed.replace(":1-", ":"), "--yes", *access)
    assert shop.source.value("SELECT COUNT(*) FROM shop.log") == 1
    shop.assert_replica(server)
