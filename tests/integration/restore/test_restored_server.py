"""The checks before a restore's load, and what a restored server may be used for."""

import pytest
from support.commands import KINGBUS, run
from support.errors import refused
from support.jobs.adding_replicas import Shop, address, reason_of
from support.jobs.archives import last_gtid
from support.jobs.restoring_into import RELEASES, channels, interrupt_at, reason, user_tables

from kingbus_node.dbserver.dba.errors import Reason
from kingbus_node.demo.ports import ReservedPort
from kingbus_node.serve.supervisor import Supervisor

pytestmark = pytest.mark.long(but="mariadb-10.11")


@pytest.fixture(scope="module", params=RELEASES)
def shop(request, module_pool):
    shop = Shop(module_pool, request.param)
    shop.first = shop.back_up()
    shop.source.sql("DELETE FROM shop.log")
    shop.mistake = last_gtid(shop.source)
    shop.source.sql("CALL shop.buy()")
    shop.archive()
    return shop


@pytest.mark.long
def test_connection_back_is_tried_before_the_load(shop, pool, monkeypatch):
    server, closed = pool.server(shop.release), ReservedPort()
    for port in (closed.number, shop.source.port):  # nothing answers, or something else does
        monkeypatch.setattr(Supervisor, "address", ("127.0.0.1", port))
        with refused(Reason.REPLICATION, naming=["--listen", "firewalls", "SELinux"]):
            shop.restore(server, backup=shop.first)
        assert (user_tables(server), channels(server)) == ({}, [])

    done = shop.cli(server, "--backup", shop.first)

    assert user_tables(server) == user_tables(shop.source)
    assert "WARNING" not in done.stderr


def try_backup(shop, server):
    options = ("--from", address(server), "--config", shop.config, "--defaults-file", shop.login)
    return run(*KINGBUS, "backup", "create", *options, check=False)


def test_server_that_skipped_a_transaction_is_not_copied_unless_it_is_the_source(shop, pool):
    restored, new = pool.server(shop.release, {"server-id": 81}), pool.server(shop.release, {"server-id": 82})
    choices = {"backup": shop.first, "skip": [shop.mistake]}
    assert reason(shop.restore, restored, on_progress=interrupt_at("Loading"), **choices) is Reason.INTERRUPTED
    assert "has not finished" in try_backup(shop, restored).stderr
    shop.restore(restored, **choices)

    refused = try_backup(shop, restored)
    assert (refused.returncode, f"was restored without {shop.mistake}" in refused.stderr) == (1, True)
    assert reason_of(shop.try_add(new, *shop.dumping(restored))) is Reason.DIFFERS

    record = "mysql.kingbus_skipped_gtids"
    shop.source.sql("SET sql_log_bin = 0", f"CREATE TABLE {record} (gtid TEXT)", f"INSERT INTO {record} VALUES ('x')")
    assert try_backup(shop, shop.source).returncode == 0
