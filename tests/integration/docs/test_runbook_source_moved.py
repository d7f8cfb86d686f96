"""The runbook "Source moved" of docs/operations.md, typed as it stands there: whatever has happened to the source, its
command ends in "connected", and the replica of the cluster, which nobody touches, in the same tables.
"""

from __future__ import annotations

import pytest
from support.servers.backups import backup, from_backup
from support.servers.chain import SOURCE, Chain
from support.servers.fixtures import Pool
from support.servers.runbook import Runbook
from support.servers.switching import reset_binlogs, restore, snapshot

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.replication import Upstream, replicate, wait_caught_up


@pytest.mark.long(but="mariadb")
def test_whatever_has_happened_to_the_source_one_command_goes_on(pool: Pool, flavor: Flavor) -> None:
    chain = Chain.start(pool, flavor)
    runbook = Runbook(chain, chain.replica())
    first, word = chain.source, "REPLICA" if flavor is Flavor.MYSQL else "SLAVE"
    chain.workload.everything()
    if flavor is Flavor.MARIADB:
        first.sql("SET SESSION gtid_domain_id = 9", "CREATE TABLE w.quiet (a INT)")
    promoted = pool.server(SOURCE[flavor])
    replicate(promoted, Upstream(first.port))
    chain.wait_node()
    wait_caught_up(first, promoted)

    # a replica is promoted, and takes over the number of the old one
    first.kill()
    promoted.sql(f"STOP {word}", f"RESET {word} ALL", f"SET GLOBAL server_id = {first.server_id}")
    runbook.switch(promoted)

    # it is restored from a snapshot that is older than what the cluster holds
    before = snapshot(promoted)
    saved = backup(promoted)
    runbook.chain.workload.everything()
    runbook.chain.converge(runbook.replica)
    restore(promoted, before)
    runbook.replay_missing(promoted)
    runbook.switch(promoted)

    # its binlogs begin anew
    reset_binlogs(promoted)
    runbook.switch(promoted)

    # it is gone, and there is only a backup
    promoted.kill()
    host = from_backup(saved, flavor, pool)
    runbook.replay_missing(host)
    runbook.quiet = flavor is Flavor.MARIADB  # it has that one in no binlog of its own
    runbook.switch(host)
