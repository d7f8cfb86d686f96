"""A source whose waiting commits use up max_connections gets room for the cluster, and then its own limit back."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import replace

import pytest
from support.failover.testbed import MARIADB, MYSQL

from kingbus_node.binlog.executed import executed_from_json
from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.managed.connect import connect_admin
from kingbus_node.demo.servers.managed import APPLICATION, accounts
from kingbus_node.demo.waiting import wait_until
from kingbus_node.failover.polling.max_connections import ConnectionLimit
from kingbus_node.util.addresses import Address

LIMIT = 10


@pytest.mark.long(but="mysql-8.4")
@pytest.mark.parametrize("release", [MYSQL, MARIADB])
def test_max_connections_is_raised_only_while_commits_are_stuck(pool, release):
    plugin = {"plugin-load-add": "semisync_source.so"} if release == MYSQL else {}
    server = pool.server(release, {"max-connections": LIMIT, **plugin})
    server.sql(*accounts(server.binaries))
    endpoint = Address("127.0.0.1", server.port)
    settings = SourceSettings(endpoints=(endpoint,), user="root", public_key_file=server.public_key)
    limit = ConnectionLimit(endpoint)
    with ThreadPoolExecutor(1) as threads, ExitStack() as stack:
        admin = stack.enter_context(connect_admin(endpoint, settings, ""))
        clients = [stack.enter_context(closing(server.connect(user=APPLICATION))) for _ in range(LIMIT - 3)]
        clients += [stack.enter_context(closing(server.connect())) for _ in range(2)]
        admin.enable_semi_sync()
        stack.callback(admin.disable_semi_sync)
        commit = threads.submit(clients[0].query, "CREATE DATABASE waits")
        wait_until(lambda: admin.poll().out_of_connections, 60, "the commit to wait")
        stuck = admin.poll()

        # On a busy server, a commit waits at each poll too, but others have finished since the last one.
        limit.adjust(admin, replace(stuck, gtids=replace(stuck.gtids, executed=executed_from_json(server.flavor, ""))))
        limit.adjust(admin, stuck)
        assert admin.max_connections() == LIMIT
        limit.adjust(admin, stuck)
        limit.adjust(admin, stuck)
        assert admin.max_connections() == LIMIT + 2
        admin.disable_semi_sync()
        commit.result(60)
        limit.adjust(admin, admin.poll())
        assert admin.max_connections() == LIMIT

        limit.adjust(admin, stuck)
        limit.adjust(admin, stuck)
        admin.execute(None, "SET GLOBAL max_connections = 50")  # the DBA steps in
        limit.adjust(admin, admin.poll())
        assert admin.max_connections() == 50
