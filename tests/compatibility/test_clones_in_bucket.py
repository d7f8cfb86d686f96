"""This tree restores the clone backups of every release, and the last release restores those of this tree."""

import json

import pytest
from support.commands import KINGBUS, run
from support.jobs.adding_replicas import Shop, address, contents, supervised
from support.testbeds.fixtures import Pool

from compatibility.versions import LATEST, WITH_CLONES, Version, released_environment


@pytest.mark.parametrize(
    ("release", "writer"),
    [
        (LATEST, Version.OLD),
        pytest.param(LATEST, Version.NEW, marks=pytest.mark.long),
        *(pytest.param(release, Version.OLD, marks=pytest.mark.long) for release in WITH_CLONES[:-1]),
    ],
)
def test_other_version_restores_a_clone_backup(pool: Pool, release: str, writer: Version) -> None:
    shop = Shop(pool, "mysql-8.4", options={"plugin-load-add": "mysql_clone.so"})
    environments = {Version.OLD: released_environment(release, shop.environment), Version.NEW: shop.environment}
    access = "--config", shop.config, "--defaults-file", shop.login, "--from", address(shop.source)
    shop.archive()
    created = run(*KINGBUS, "backup", "create", "--method=clone", *access, "-o", "json", env=environments[writer])
    shop.source.sql("CALL shop.buy()")
    shop.archive()

    server = pool.server(shop.release)
    with supervised(server):
        restored = run(*shop.command(server, "-o", "json"), env=environments[writer.other])
    assert json.loads(restored.stdout)["backup"] == json.loads(created.stdout)["id"]
    assert contents(server) == contents(shop.source)
