"""This tree restores a clone backup, which is too large to record. Its format is the same since e207f4d."""

import json

from support.commands import KINGBUS, run
from support.jobs.adding_replicas import Shop, address, contents, supervised
from support.testbeds.fixtures import Pool

from compatibility.versions import LATEST, released_environment


def test_clone_backup_of_the_last_release_is_restored(pool: Pool) -> None:
    shop = Shop(pool, "mysql-8.4", options={"plugin-load-add": "mysql_clone.so"})
    released = released_environment(LATEST, shop.environment)
    access = "--config", shop.config, "--defaults-file", shop.login, "--from", address(shop.source)
    shop.archive()
    created = run(*KINGBUS, "backup", "create", "--method=clone", *access, "-o", "json", env=released)
    shop.source.sql("CALL shop.buy()")
    shop.archive()

    server = pool.server(shop.release)
    with supervised(server):
        restored = run(*shop.command(server, "-o", "json"), env=shop.environment)
    assert json.loads(restored.stdout)["backup"] == json.loads(created.stdout)["id"]
    assert contents(server) == contents(shop.source)
