"""`kingbus backup verify` and periodic dumps in an archive with clones."""

import json
import os
from functools import partial
from unittest import mock

import pytest
from integration.backup.verifying import Site, backup
from support.commands import KINGBUS, run
from support.jobs.adding_replicas import address, supervised

from kingbus_node.demo.servers.compare import table_sums


@pytest.fixture
def site(pool):
    with mock.patch.dict(os.environ, MYSQLD_PARENT_PID=str(os.getpid())):
        site = Site(pool, "mysql-8.4", {})
        site.source.sql("INSTALL PLUGIN clone SONAME 'mysql_clone.so'", "CREATE TABLE shop.marks (id SERIAL)")
        site.verify = partial(site.verify, "--source-defaults-file", site.login)
        with supervised(site.spare):
            yield site


def create(site, *options):
    site.source.sql("INSERT INTO shop.marks VALUES ()")
    result = backup(site, "create", "--from", address(site.source), "-ojson", *options)
    assert result.exit_code == 0, (result.exception, result.output)
    site.archive()
    return json.loads(result.stdout)["id"]


def chain(result):
    return result["backup"], result["compared_with"], result.get("outcome")


def test_clone_is_read_alone_and_compared_once_a_dump_follows(site):
    clone = create(site, "--method=clone")
    alone = site.verify()
    assert chain(alone) == (clone, clone, "not_compared")
    assert site.listed()[clone]["verification"]["tables_read"] == alone["tables_read"] == len(table_sums(site.source))
    assert "(read, not compared)" in backup(site, "list").stdout

    dump = create(site, "--if-older-than=1d")
    assert create(site, "--if-older-than=1d") == dump != clone
    newer = create(site, "--method=clone")
    assert chain(site.verify()) == (clone, dump, "verified")
    assert chain(site.verify("--dry-run")) == (newer, newer, None)
    assert create(site, "--if-older-than=1ms") > newer


@pytest.mark.long
def test_one_spare_server_takes_damaged_and_differing_clones_and_dumps_in_turn(site):
    clone = create(site, "--method=clone")
    site.source.sql("SET sql_log_bin = 0", "INSERT INTO shop.marks VALUES ()")
    dump = create(site)
    part = max(site.directory.glob(f"bucket/backup-parts/{clone}.0*"))
    whole = part.read_bytes()
    part.write_bytes(whole[:-9] + bytes([whole[-9] ^ 1]) + whole[-8:])
    assert chain(site.verify()) == (clone, clone, "unloadable")
    part.write_bytes(whole)
    assert site.try_verify("--backup", dump).exit_code == 1  # the failed clone has left its directories
    assert site.listed()[dump]["verification"] is None
    differing = site.verify()
    assert chain(differing) == (clone, dump, "failed")
    assert "shop.marks has 2 rows instead of 3" in differing["problem"]
    assert chain(site.verify("--backup", dump)) == (dump, dump, "verified")


@pytest.mark.long
def test_schedule_adds_a_dump_only_when_it_is_due_and_keeps_it(site):
    config = site.node.directory / "kingbus.yaml"
    command = ["backup", "scheduled", "--config", config, "--defaults-file", site.login, "--keep=1"]
    for said in ("Created backup", "No dump backup is due"):
        site.archive()
        assert said in run(*KINGBUS, *command, "--method=clone", "--dump-every=7d", "--connections=2").stdout
    assert [item["kind"] for item in site.listed().values()] == ["dump", "clone"]

    site.source.sql("CREATE TABLE shop.old (id INT) ENGINE = MyISAM")
    done = run(*KINGBUS, *command, "--method=clone", "--dump-every=1ms", check=False)
    site.source.sql("DROP TABLE shop.old")
    assert (done.returncode, "shop.old" in done.stderr, "Created backup" in done.stdout) == (1, True, True)
