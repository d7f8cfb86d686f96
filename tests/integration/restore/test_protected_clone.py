"""``kingbus restore --into`` from the clone of a source that has semi-sync and failover."""

import json

from integration.restore.total_loss import INSERT, ROWS, SHOP, name, start_like_the_example, wait_verdict
from support.commands import kingbus
from support.jobs.adding_replicas import supervised
from support.jobs.archives import wait_gtids_archived
from support.jobs.restoring_into import channels

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.managed import START_FENCED, failover_settings
from kingbus_node.demo.servers.replication import Upstream, executed_gtids, replicate
from kingbus_node.demo.waiting import wait_until

RELEASE = "mysql-8.4"


def test_clone_of_a_protected_source_is_preferred_to_a_newer_dump_and_takes_writes(pool, tmp_path, monkeypatch):
    options = {**START_FENCED[Flavor.MYSQL], "plugin-load-add": "semisync_source.so;mysql_clone.so"}
    source, candidate = servers = [pool.new_server(RELEASE, options) for _ in range(2)]
    monkeypatch.setenv("PATH", str(source.binaries.binlog.parent), prepend=":")
    for server in servers:
        start_like_the_example(server)
    (tmp_path / "bucket").mkdir()
    (tmp_path / "my.cnf").write_text("[client]\nuser = root\n")
    failover = failover_settings(tmp_path, servers, [source.port, candidate.port], "automatic")["failover"]
    settings = {"failover": failover | {"after": "60s"}, "public_key_file": None, "get_public_key": True}
    node = pool.node(source, {"archive": {"url": f"file://{tmp_path}/bucket", "interval": "200ms"}, "source": settings})
    replicate(candidate, Upstream(node.port))
    wait_verdict(node, "all is well")  # with failover, that includes protection
    wait_until(lambda: not source.value("SELECT @@read_only"), 60, "the source to be writable")

    def run(*arguments):
        files = "--config", node.directory / "kingbus.yaml", "--defaults-file", tmp_path / "my.cnf"
        return json.loads(kingbus(node, *arguments, *files, "-o", "json").stdout)

    def back_up(method):
        backup = run("backup", "create", "--from", name(source), "--method", method)["id"]
        source.sql(INSERT)
        wait_gtids_archived(source, node)
        return backup

    source.sql(*SHOP, INSERT)
    clone, _ = back_up("clone"), back_up("dump")
    new = pool.server(RELEASE, {"server-id": 71})
    with supervised(new):
        assert run("restore", "--into", name(new))["backup"] == clone
    assert (new.sql(ROWS), executed_gtids(new)) == (source.sql(ROWS), executed_gtids(source))
    assert not channels(new)
    assert not new.sql("SHOW GLOBAL VARIABLES WHERE Variable_name RLIKE 'semi_sync.*enabled|offline' AND Value = 'ON'")
    new.sql(INSERT)
    wait_verdict(node, "all is well")
