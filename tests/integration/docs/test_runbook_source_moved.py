"""Run docs/tasks/switch-the-source.md and replay-missing-transactions.md as written.

After each kind of source failure, the cluster reconnects and its replica converges without intervention.
"""

import pytest
from support.manual.runbook import Runbook
from support.servers.backups import backup, from_backup
from support.servers.switching import reset_binlogs, restore, snapshot
from support.testbeds.chain import SOURCE, Chain
from support.testbeds.fixtures import Pool

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.replication import Upstream, replicate, wait_caught_up


@pytest.mark.long
def test_runbook_recovers_from_promotion_restore_reset_and_loss(pool: Pool, flavor: Flavor) -> None:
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

    # A replica is promoted and takes over the old source's server_id.
    first.kill()
    promoted.sql(f"STOP {word}", f"RESET {word} ALL", f"SET GLOBAL server_id = {first.server_id}")
    runbook.switch(promoted)

    # The source is restored from a snapshot that is older than the cluster's log.
    before = snapshot(promoted)
    saved = backup(promoted)
    runbook.chain.workload.everything()
    runbook.chain.converge(runbook.replica)
    restore(promoted, before)
    runbook.replay_missing(promoted)
    runbook.switch(promoted)

    # The source's binlogs are reset.
    reset_binlogs(promoted)
    runbook.switch(promoted)

    # The source is lost, and only a backup remains.
    promoted.kill()
    host = from_backup(saved, flavor, pool)
    runbook.replay_missing(host)
    runbook.quiet = flavor is Flavor.MARIADB  # the idle domain is in none of this server's binlogs
    runbook.switch(host)
