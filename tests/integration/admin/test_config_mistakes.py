"""A running node reports mistakes in its configuration and its users file, and keeps its users."""

import pymysql
import pytest
from click.testing import CliRunner
from support.testbeds.chain import Chain

from kingbus_node.binlog.constants import Flavor
from kingbus_node.cli import main
from kingbus_node.demo.waiting import wait_until


def test_node_logs_warnings_and_reports_an_emptied_password_file(pool, tmp_path):
    password = tmp_path / "cdc.password"
    password.write_text("first\n")
    (tmp_path / "users.yaml").write_text("- {user: cdc, password_file: cdc.password}")
    settings = {"serve": {"users_file": str(tmp_path / "users.yaml")}, "storage": {"scrub": 700_000}}
    node = Chain.start(pool, Flavor.MARIADB, settings=settings).node
    assert "storage.scrub: 700000 has no unit and means 700000 seconds" in node.log.read_text()

    def log_in(secret):
        pymysql.connect(host="127.0.0.1", port=node.port, user="cdc", password=secret).close()

    def check():
        return CliRunner().invoke(main, ["status", "--check", "--admin", f"127.0.0.1:{node.admin_port}"])

    log_in("first")
    password.write_text("\n")
    error = wait_until(lambda: node.status()["users_error"], 60, "the error in the status")
    assert error.startswith(f"{password}: the password file of user 'cdc' is empty")
    result = check()
    assert result.exit_code == 1
    assert f"{node.name}: serve.users_file is invalid: {password}" in result.stdout
    with pytest.raises(pymysql.OperationalError, match="Access denied"):
        log_in("")

    password.write_text("second\n")
    wait_until(lambda: check().exit_code == 0, 60, "a healthy status", found=lambda: check().stdout)
    assert node.status()["users_error"] == ""
