"""The advice of ``kingbus source prepare`` on accounts, the binlog's format and the shutdown hook."""

import re

import pytest
from click.testing import CliRunner

from kingbus_node.cli import main
from kingbus_node.cli.job import WORK_LEFT
from kingbus_node.demo.servers.replication import executed_gtids

pytestmark = pytest.mark.usefixtures("in_home")


@pytest.mark.long(but="mariadb-10.11")
@pytest.mark.parametrize("release", ["mariadb-10.11", "mariadb-11.8", "mysql-8.4"])
def test_accounts_that_pass_the_fence_are_named_with_revokes_that_work(pool, release):
    source = pool.server(release)
    candidate = pool.server(release)
    servers = {f"127.0.0.1:{server.port}": server for server in (source, candidate)}

    def prepare():
        arguments = ["source", "prepare", f"127.0.0.1:{source.port}", f"--candidate=127.0.0.1:{candidate.port}"]
        result = CliRunner().invoke(main, arguments, catch_exceptions=False)
        assert result.exit_code in (0, WORK_LEFT), result.output
        return result.stderr

    def follow(output):
        for address, lines in re.findall(r"Warning: on (\S+), .*\n((?:    .*\n)+)", output):
            servers[address].sql(*lines.split(";")[:-1])

    is_mysql = release.startswith("mysql")
    source.sql(
        "CREATE USER `o'app`, member, plain",
        "CREATE USER shut ACCOUNT LOCK",
        "CREATE ROLE strong, middle, unused",
        "GRANT ALL ON *.* TO `o'app`, shut, strong",
        "GRANT SUPER ON *.* TO unused",
        "GRANT strong TO middle",
        "GRANT middle TO member",
        "SET GLOBAL binlog_format = MIXED",
    )
    candidate.sql("SET sql_log_bin = 0", "CREATE USER own", "GRANT ALL ON *.* TO own")
    if is_mysql:
        candidate.sql("SET GLOBAL super_read_only = ON")
    output = prepare()
    assert re.findall(r"Warning: on \S+ (.*) can pass", output) == ["'member'@'%', 'o''app'@'%'", "'own'@'%'"]
    assert output.count("REVOKE") == 3
    assert ("rpl_semi_sync_master_wait_point = AFTER_SYNC" in output) is not is_mysql
    assert output.count("shutdown hook") == 1
    assert f"ROW is recommended on 127.0.0.1:{source.port}." in output
    follow(output)
    assert executed_gtids(candidate) == ""

    source.sql("SET GLOBAL mandatory_roles = '`unused`@`%`'" if is_mysql else "GRANT READ_ONLY ADMIN ON *.* TO PUBLIC")
    output = prepare()
    assert "'plain'@'%'" in output
    assert output.count("REVOKE") == 1
    follow(output)
    assert not re.search("REVOKE|rpl_semi_sync", prepare())
