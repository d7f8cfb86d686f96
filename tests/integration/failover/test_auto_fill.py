"""The program of the operator's Job that fills an empty server."""

import os

import pytest
import yaml
from click.testing import CliRunner
from support.commands import KINGBUS, run
from support.failover.rejoining import Killed, recorded_statements, roles
from support.failover.testbed import MARIADB, MYSQL, supervised

from kingbus_node.binlog.constants import Flavor
from kingbus_node.cli.auto_fill import main
from kingbus_node.dbserver.parallel_apply import MARIADB_THREADS
from kingbus_node.demo.servers.compare import differences
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER
from kingbus_node.demo.servers.managed import ADMIN_PASSWORD, ADMIN_USER, START_FENCED
from kingbus_node.demo.waiting import wait_until
from kingbus_node.util import logging_setup
from kingbus_operator.kube.node_status import node_view

pytestmark = pytest.mark.parametrize("release", [MARIADB, pytest.param(MYSQL, marks=pytest.mark.long)])


class LostVolume:
    """A cluster whose candidate has returned as a new server, without the cluster's accounts."""

    def __init__(self, stage, pool, release, directory):
        (self.source, old), (self.node,) = roles(stage), stage.cluster.nodes
        self.stage, self.name, self.directory = stage, stage.name(old), directory
        self.source.sql("CREATE DATABASE crm", "CREATE TABLE crm.t (id INT PRIMARY KEY)", "INSERT INTO crm.t SELECT 1")
        old.kill()
        self.server = pool.server(release, START_FENCED[old.flavor], old.port)
        for name, text in (("username", "root"), ("password", ""), ("replica", REPLICATION_PASSWORD)):
            (directory / name).write_text(text)

    def fill(self, name=None, **source):
        settings = yaml.safe_load((self.node.directory / "kingbus.yaml").read_text())
        settings["source"] |= {"get_public_key": True, **source}
        (config := self.node.directory / "job.yaml").write_text(yaml.safe_dump(settings))
        options = [f"--config={config}", f"--login={self.directory}", f"--admin=127.0.0.1:{self.node.admin_port}"]
        options += [f"--user={REPLICATION_USER}", f"--password-file={self.directory}/replica"]
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(logging_setup, "configure", lambda *_: None)  # it would outlast this test
            patch.setenv("PATH", str(self.server.binaries.dump.parent), prepend=os.pathsep)
            return CliRunner().invoke(main, [*options, "--", name or self.name], catch_exceptions=False)

    def wait_reported(self, *, may_be_empty, unfinished):
        def seen():
            servers = node_view(self.node.status(), {}).servers
            return [(one.may_be_empty, one.unfinished) for one in servers if one.server == self.name]

        wait_until(lambda: seen() == [(may_be_empty, unfinished)], 60, "the report", found=lambda: str(seen()))

    def assert_is_candidate(self):
        self.wait_reported(may_be_empty=False, unfinished=False)
        self.stage.wait_protected()
        assert self.server.value("SELECT COUNT(*) FROM crm.t") == 1
        assert differences(self.source, self.server) == []
        workers = MARIADB_THREADS if self.server.flavor is Flavor.MARIADB else 1  # more are not safe with 8.4.2
        assert self.server.value("SELECT @@slave_parallel_workers") == workers


def test_only_an_empty_verified_server_is_filled_and_gets_the_current_passwords(begin, pool, release, tmp_path):
    (bucket := tmp_path / "bucket").mkdir()
    stage = begin(release, nodes=1, archive={"url": f"file://{bucket}", "interval": "100ms"})
    lost = LostVolume(stage, pool, release, tmp_path)
    lost.wait_reported(may_be_empty=True, unfinished=False)
    (tmp_path / "my.cnf").write_text("[client]\nuser = root\n")
    files = f"--config={lost.node.directory}/kingbus.yaml", f"--defaults-file={tmp_path}/my.cnf"
    lost.source.sql("SET sql_log_bin = 0", f"ALTER USER {ADMIN_USER} IDENTIFIED BY 'outdated'")
    run(*KINGBUS, "backup", "create", *files, f"--from=127.0.0.1:{lost.source.port}")
    lost.source.sql("SET sql_log_bin = 0", f"ALTER USER {ADMIN_USER} IDENTIFIED BY '{ADMIN_PASSWORD}'")
    wait_until(lambda: stage.view().get("open"), 60, "the leader to poll the source")

    unlogged = "SET sql_log_bin = 0", "/*!80000 SET GLOBAL super_read_only = OFF */"
    lost.server.sql(*unlogged, "CREATE DATABASE mine", "CREATE TABLE mine.t (id INT)")
    with recorded_statements() as statements:
        assert "has data, in mine" in lost.fill().stderr
        assert "is not listed" in lost.fill(f"127.0.0.1:{lost.server.port}").stderr
        assert "certificates from a CA" in lost.fill(get_public_key=False).stderr
        assert "has data" in lost.fill(stage.name(lost.source)).stderr
    assert [one for one in statements if not one.startswith("SET SESSION")] == []
    lost.server.sql(*unlogged, "DROP DATABASE mine")

    with recorded_statements(lambda done: done[-1].startswith("ALTER USER")), pytest.raises(Killed):
        lost.fill()
    lost.wait_reported(may_be_empty=False, unfinished=True)
    done = lost.fill()
    assert (done.exit_code, "Continue with the copy" in done.output) == (0, True), done.output
    lost.assert_is_candidate()


@pytest.mark.long
def test_server_gets_a_copy_of_the_source_if_there_is_no_archive(begin, pool, release, tmp_path):
    lost = LostVolume(begin(release, nodes=1), pool, release, tmp_path)
    with supervised(lost.server):
        done = lost.fill()
    assert (done.exit_code, "No backup fits" in done.output) == (0, True), done.output
    lost.assert_is_candidate()
