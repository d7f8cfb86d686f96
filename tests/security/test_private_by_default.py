"""Marker rows and passwords in a cluster from the README reach only those who were given them."""

import json
import stat
import urllib.error
import urllib.request
from contextlib import closing

import pymysql
import pytest
import yaml
from support.clients.raw import dumping, read_packet
from support.manual.shell import Shell
from support.servers.keyring import with_keyring

from kingbus_node.demo.servers.instance import connect
from kingbus_node.demo.waiting import wait_until

pytestmark = pytest.mark.timeout(600)

ROW, PASSWORD = "4111-1111-1111-1111", "marker-password"
CAPABLE = ["SET @master_binlog_checksum = 'CRC32', @mariadb_slave_capability = 4"]
WHOLE_LOG = b"\x12\x04\0\0\0\x01\0\x07\0\0\0"  # COM_BINLOG_DUMP from the first file, without waiting at the end


@pytest.fixture
def open_shell(tmp_path):
    shells = []

    def open_(source, table_options=""):
        source.sql(
            "CREATE DATABASE shop",
            "CREATE TABLE shop.orders (id INT PRIMARY KEY)",
            f"CREATE TABLE shop.cards (number VARCHAR(30) PRIMARY KEY) {table_options}",
            f"INSERT INTO shop.cards VALUES ('{ROW}')",
            f"CREATE USER app IDENTIFIED BY '{PASSWORD}'",
        )
        (tmp_path / "shell").mkdir()
        shells.append(Shell(tmp_path / "shell", source))
        return shells[0]

    yield open_
    for shell in shells:
        shell.end()


def start_node(shell, **changes):
    """Start the tutorial's node with an archive, and return the archive's directory."""
    (archive := shell.directory / "archive").mkdir(exist_ok=True)
    file = shell.directory / "cluster/kingbus.yaml"
    settings = yaml.safe_load(file.read_text()) | changes
    settings["serve"]["listen"], settings["admin"]["listen"] = f"{shell.network}1:3306", f"{shell.network}1:8080"
    settings["archive"] = {**settings.get("archive", {}), "url": f"file://{archive}", "interval": "200ms"}
    file.write_text(yaml.safe_dump(settings))
    shell.run("umask 022; kingbus node --config cluster/kingbus.yaml &")
    return archive


def binlog_for(shell, user):
    password = (shell.directory / f"cluster/{user}.password").read_text()
    with dumping(3306, WHOLE_LOG, CAPABLE, host=f"{shell.network}1", user=user, password=password) as sock:
        events = []
        while (payload := read_packet(sock).payload)[0] == 0:
            events.append(payload)
    assert payload[0] == 0xFE, payload
    return b"".join(events).decode("latin1")


def test_markers_reach_neither_other_local_users_nor_readers_that_need_none(pool, open_shell):
    shell = open_shell(pool.server("mariadb-10.11", {"binlog-format": "ROW"}))
    shell.run("kingbus source prepare 127.0.0.1:3306")
    archive = start_node(shell)
    shell.wait("the node to serve", ready=True)
    shell.run("kingbus users add cdc --query-as cdc; kingbus users add few --include shop.orders --query-as few")

    found = {user: [marker in binlog_for(shell, user) for marker in (ROW, PASSWORD)] for user in ("repl", "cdc", "few")}
    assert found == {"repl": [True, True], "cdc": [True, False], "few": [False, False]}
    password = (shell.directory / "cluster/cdc.password").read_text()
    with closing(connect(3306, user="cdc", password=password, host=f"{shell.network}1")) as tool:
        assert tool.cursor().execute("SELECT * FROM shop.cards") == 1
        for statement in ("SELECT * FROM mysql.global_priv", "PURGE BINARY LOGS BEFORE NOW()"):
            with pytest.raises(pymysql.OperationalError, match="denied"):
                tool.cursor().execute(statement)

    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with pytest.raises(urllib.error.HTTPError, match="401") as refused:
        direct.open(f"http://{shell.network}1:8080/v1/binlogs/binlog.000001", timeout=60)
    refused.value.close()

    shell.run("umask 022; kingbus backup create; kingbus binlogs export --all --to export")
    for top in (archive, shell.directory / "export", shell.directory / "cluster/data/log"):
        files = [path for path in top.rglob("*") if path.is_file() and path.name != "scrubbed"]  # that has only a time
        assert files
        assert [path for path in files if path.stat().st_mode & stat.S_IRWXO] == []


def test_encrypted_source_is_stored_encrypted_or_not_at_all(pool, open_shell):
    source = with_keyring(pool.new_server("mysql-8.4", {"binlog-encryption": "ON"})).start()
    shell = open_shell(source, "ENCRYPTION = 'Y'")
    assert "--encrypted-volumes" in shell.run("if kingbus source prepare 127.0.0.1:3306; then exit 1; fi")
    assert not (shell.directory / "cluster/kingbus.yaml").exists()
    assert "Keep a copy" in shell.run("kingbus source prepare 127.0.0.1:3306 --encrypted-volumes")
    prepared = yaml.safe_load((shell.directory / "cluster/kingbus.yaml").read_text())
    assert prepared["source"]["tls"] == {"mode": "required"}

    def wait_for(text):
        wait_until(lambda: text in json.dumps(shell.status()), 120, text, found=shell.status)

    archive = start_node(shell, storage={}, archive={})
    wait_for("would store it unencrypted")
    shell.end()
    start_node(shell, storage=prepared["storage"])
    wait_for("the archive has no key")
    shell.run("if kingbus backup create; then exit 1; fi")
    assert "backups" not in str([*archive.rglob("*")])
    (shell.directory / "bucket.yaml").write_text(yaml.safe_dump({"archive": {"url": f"file://{archive}"}}))
    search = "kingbus binlogs search --table shop.cards --rows --config"
    assert ROW not in shell.run(f"{search} bucket.yaml || true")
    shell.end()

    with (shell.directory / "cluster/archive.key").open("a") as keys:
        keys.write("plain\n")  # for the first object, which has no binlog
    start_node(shell, archive=prepared["archive"])
    wait_for("all is well")
    shell.run("kingbus backup create")
    assert ROW in shell.run(f"{search} cluster/kingbus.yaml")
    assert ROW not in shell.run(f"if {search} bucket.yaml; then exit 1; fi")
    with pytest.raises(pymysql.OperationalError, match="Access denied"):
        binlog_for(shell, "repl")  # without TLS
