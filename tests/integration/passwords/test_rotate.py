"""`kingbus passwords` on three nodes with failover, under writes and constant new logins."""

import contextlib
import itertools
import json
import shlex
import struct
from functools import partial
from pathlib import Path

import pymysql
import pytest
from support.clients.constant_logins import accepts, denied_logins, log_denied_logins, log_in, repeating
from support.manual.installed import install, trial
from support.manual.reader import Reader
from support.manual.shell import Shell
from support.testbeds.chain import SOURCE

from kingbus_node.api.client import AdminClient
from kingbus_node.api.connection import RefusedError
from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers import replication
from kingbus_node.demo.servers.compare import differences
from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.managed import START_FENCED
from kingbus_node.demo.waiting import wait_until
from kingbus_node.util.addresses import Address
from kingbus_node.util.rotating import companions
from kingbus_node.wire.commands import Command

PAGE = "docs/tasks/change-a-password.md"
ON_CALL = "docs/tasks/give-read-only-access.md"
ACCOUNTS = {"kingbus": "source.password", "kingbus_admin": "admin.password", "reader": "reader.password"}
USERS = {"repl": "repl.password", "cdc": "cdc.password"}
FILES = (*ACCOUNTS.values(), *USERS.values(), "token", "read-token")
CDC = "- {user: cdc, password_file: cdc.password, query_as: {user: reader, password_file: reader.password}}\n"
KILLED_AT = """
import os, sys
from kingbus_node.cli import app, progress
step = sys.argv.pop(1)
progress.Progress.step = lambda _, text: text.startswith(step) and os.kill(os.getpid(), 9)
app.main()
"""


class Site:
    """A cluster whose source db1 has the candidate db2, and the user cdc with `query_as`."""

    def __init__(self, shell: Shell, pool, set_up) -> None:
        self.shell, self.directory = shell, shell.directory / "cluster"
        self.source, self.candidate = self.servers = shell.source, pool.server(SOURCE[shell.source.flavor])
        self.nodes = [Address(f"{shell.network}{number}", 3306) for number in (1, 2, 3)]
        self.source.sql("CREATE DATABASE shop", "CREATE TABLE shop.t (id INT PRIMARY KEY AUTO_INCREMENT)")
        self.source.sql("CREATE USER reader IDENTIFIED BY 'reads'", "GRANT SELECT ON shop.* TO reader")
        for server in self.servers if self.source.flavor is Flavor.MARIADB else ():  # as `prepare` would ask
            server.stop()
            server.options |= {**START_FENCED[Flavor.MARIADB], "sync-binlog": 1, "slave-net-timeout": 10}
            server.start()
        self.reader: Reader = set_up(shell, 3, "--candidate db2:3306", db2=self.candidate)
        (self.directory / "cdc.password").write_text("captures\r\n")
        (self.directory / "reader.password").write_text("reads\n")
        with (self.directory / "users.yaml").open("a") as users:
            users.write(CDC)
        account = "--user repl --password-file cluster/repl.password"
        self.reader.type(f"kingbus config apply\nkingbus replicas add db2:3306 --from db1:3306 --method dump {account}")
        for server in self.servers:
            log_denied_logins(server)
        self.wait_healthy()
        self._denied_before = self._denied()

    def wait_healthy(self) -> None:
        check = partial(self.reader.type, "kingbus status --check || true")
        wait_until(lambda: check().startswith("Healthy"), 120, "the cluster to be healthy", found=check)

    def secrets(self) -> dict[str, bytes]:
        return {name: (self.directory / name).read_bytes().strip() for name in FILES}

    def denied(self) -> list[str]:
        return [line for line in self._denied() if line not in self._denied_before]

    def _denied(self) -> list[str]:
        return denied_logins(*(server.log for server in self.servers), *self.node_logs())

    def node_logs(self) -> list[Path]:
        return [*self.shell.directory.glob("output-*"), *self.shell.directory.glob("machines/*/log")]

    def admin(self, node: Address, token: Path) -> AdminClient:
        return AdminClient([f"https://{node.host}:8080"], token, self.directory / "certs/ca.crt", 60)

    def traffic(self):
        """Write, and log in everywhere with what the files hold at that moment. cdc's query goes to the source."""

        def query(user: str, file: str, addresses: list[Address]) -> None:
            for address in addresses:
                with log_in(address, user, self.secrets()[file]) as connection:
                    connection.query("SELECT COUNT(*) FROM shop.t" if user == "cdc" else "SELECT 1")

        servers = [address_of(server) for server in self.servers]
        return repeating(
            {
                "write": lambda: self.source.sql("INSERT INTO shop.t VALUES ()"),
                # Followers prove the token to the leader.
                "token": lambda: [self.admin(one, self.directory / "token").source() for one in self.nodes],
                "read-token": lambda: self.admin(self.nodes[0], self.directory / "read-token").status(local=True),
                **{user: partial(query, user, file, self.nodes) for user, file in USERS.items()},
                **{user: partial(query, user, ACCOUNTS[user], servers) for user in ("kingbus", "kingbus_admin")},
            }
        )

    def start_cdc(self) -> pymysql.Connection:
        password = self.secrets()["cdc.password"]
        connection = pymysql.connect(host=self.nodes[1].host, user="cdc", password=password)
        connection.query("SET @master_binlog_checksum = 'CRC32', @mariadb_slave_capability = 4")
        connection._execute_command(Command.BINLOG_DUMP, struct.pack("<IHI", 4, 0, 5400))
        wait_until(lambda: self.cdc_readers() == [False], 60, "the CDC tool to be listed", found=self.cdc_readers)
        return connection

    def cdc_readers(self) -> list[bool]:
        """Return whether each connected reader of the user cdc has an old password."""
        replicas = self.admin(self.nodes[0], self.directory / "token").status().replicas
        return [replica.old_password for replica in replicas if replica.user == "cdc"]

    def refusal(self, command: str) -> str:
        before = self.secrets()
        output = self.reader.type(f"status=0; {command} || status=$?; [ $status = 1 ]")
        assert self.secrets() == before
        return output

    def check_changed(self, old: dict[str, bytes]) -> None:
        """Check that no login has failed so far, that only the new secrets work, and that none has leaked."""
        replication.wait_caught_up(self.source, self.candidate)
        assert differences(self.source, self.candidate) == []
        assert self.denied() == []
        new = self.secrets()
        assert not {*old.values()} & {*new.values()}
        logins = [(address_of(one), *item) for one in self.servers for item in ACCOUNTS.items()]
        logins += [(node, *item) for node in self.nodes for item in USERS.items()]
        for address, user, file in logins:
            assert [accepts(address, user, secrets[file]) for secrets in (old, new)] == [False, True], (address, user)
        assert len(self.denied()) >= len(self.servers) + len(self.nodes)  # so the logs do show refusals
        for name, node in itertools.product(("token", "read-token"), self.nodes):
            (stale := self.shell.directory / "old.token").write_bytes(old[name])
            with pytest.raises(RefusedError):
                self.admin(node, stale).source()
        assert not [*self.shell.directory.rglob("*.rotating-*"), *self.directory.glob("rotation.json")]
        binlogs = (file for server in self.servers for file in server.directory.rglob("binlog.0*"))
        for file in (*binlogs, *self.node_logs()):
            assert not any(secret in file.read_bytes() for secret in new.values()), file


def address_of(server: Server) -> Address:
    return Address("127.0.0.1", server.port)


@pytest.mark.timeout(900)
@pytest.mark.parametrize("shell", Flavor, ids=str, indirect=True)
@pytest.mark.long(but="mysql")
def test_passwords_change_without_a_failed_login(shell: Shell, pool):
    site = Site(shell, pool, trial if shell.source.flavor is Flavor.MYSQL else install)
    reader, old = site.reader, site.secrets()
    plan = reader.type("kingbus passwords rotate --all --dry-run")
    assert "ALTER USER IF EXISTS 'kingbus_admin'@'%'" in plan
    assert "_PASSWORD = '<password>'" in plan
    assert site.secrets() == old
    assert not [*site.directory.rglob("*.rotating-*")]

    with contextlib.closing(site.start_cdc()), site.traffic():
        output = reader.follow(PAGE, "## Run it", 0)
        assert "server-5400" in output
        assert "discard repl" not in output
        assert accepts(site.nodes[0], "cdc", old["cdc.password"])
        wait_until(lambda: site.cdc_readers() == [True], 60, "the old password to show", found=site.cdc_readers)
        assert "still in use by server-5400" in site.refusal("kingbus passwords discard cdc")
    with contextlib.closing(site.start_cdc()):
        reader.follow(PAGE, "## Run it", 1)
        reader.watch(PAGE, "## Check the result", until="^Healthy")

    reader.preamble += "export KINGBUS_USER=dba@workstation\n"
    reader.type("kingbus source promote db2:3306")  # the leader logs in with all three new passwords
    site.source, site.candidate = site.candidate, site.source
    site.source.sql("INSERT INTO shop.t VALUES ()")
    site.check_changed(old)
    follow_on_call_page(site)


def follow_on_call_page(site: Site) -> None:
    """Begin without a read-only token, like a cluster that an earlier release has set up."""
    reader = site.reader
    reader.type("sed -i 's/, read_token_file: read-token//' cluster/kingbus.yaml")
    reader.type("kingbus config apply\nrm cluster/read-token")
    assert "Restart" not in reader.follow(ON_CALL, "## 1. Get the token")
    assert "has the admin token" in site.refusal("kingbus passwords rotate read-token --password-file cluster/token")
    reader.follow(ON_CALL, "## 2. Hand it out")
    reader.watch(ON_CALL, "## Check the result", until="^Healthy")
    reader.follow(ON_CALL, "## Check the result", 1, status=1)

    reader.type("kingbus binlogs purge --before 2020-01-01 --yes")
    logs = shlex.join(map(str, site.node_logs()))
    reader.preamble += f"export KINGBUS_ADMIN_TOKEN_FILE=on-call/read-token\njournalctl() {{ cat {logs}; }}\n"
    heading = "### Find out who purged or promoted"
    reader.watch(ON_CALL, heading, 0, until="dba@workstation")
    reader.watch(ON_CALL, heading, 1, until="purge.*dba@workstation")


@pytest.mark.timeout(900)
@pytest.mark.parametrize("shell", Flavor, ids=str, indirect=True)
@pytest.mark.long
def test_rotation_continues_after_kills_and_a_failover(shell: Shell, pool):
    site = Site(shell, pool, install if shell.source.flavor is Flavor.MYSQL else trial)
    old, arguments = site.secrets(), "passwords rotate --all --discard-old"

    def kill_at(*steps: str) -> None:
        for step in steps:
            site.reader.type(f"python -c {shlex.quote(KILLED_AT)} '{step}' {arguments} && exit 1 || [ $? = 137 ]")

    with site.traffic():
        kill_at("Add a new password for kingbus on")
        staged = {name: companions(site.directory / name).new.read_bytes() for name in FILES}
        kill_at("Add a new password for kingbus_admin", "Let the nodes accept", "Switch the nodes")
    site.reader.type("kingbus source promote db2:3306")
    site.source, site.candidate = site.candidate, site.source
    site.wait_healthy()
    with site.traffic():
        kill_at("Give the replica", "Discard the old password of kingbus_admin", "Let the nodes forget")
        assert set(json.loads((site.directory / "rotation.json").read_text()).values()) == {"discarding"}
        site.reader.type(f"kingbus {arguments}")
    assert site.secrets() == staged
    site.check_changed(old)

    with (site.directory / "users.yaml").open("a") as users:
        users.write("- {user: inline, password: written}\n")
    site.reader.type("kingbus config apply")
    assert "Not changing" in site.reader.type("kingbus passwords rotate --all 2>&1 && exit 1 || [ $? = 3 ]")


@pytest.mark.timeout(900)
@pytest.mark.parametrize("shell", Flavor, ids=str, indirect=True)
@pytest.mark.long
def test_stopped_threads_a_leak_and_a_candidate_that_is_down(shell: Shell, pool):
    site = Site(shell, pool, trial)
    reader, candidate = site.reader, site.candidate
    for thread, running in (("SQL_THREAD", ("Yes", "No")), ("IO_THREAD", ("No", "Yes"))):
        candidate.sql(f"STOP REPLICA {thread}")
        site.source.sql("INSERT INTO shop.t VALUES ()")
        assert "discard" not in reader.type("kingbus passwords rotate repl")
        status = replication.status(candidate)
        assert (status.io_running, status.sql_running) == running
        candidate.sql(f"START REPLICA {thread}")
        replication.wait_caught_up(site.source, candidate)

    (shell.directory / "given").write_text("chosen by hand\r\n", encoding="utf-16")
    with contextlib.closing(site.start_cdc()):
        assert "Disconnect server-5400" in reader.type(
            "kingbus passwords rotate cdc --discard-old --password-file given"
        )
        wait_until(lambda: site.cdc_readers() == [], 60, "the leaked password's session to end")
    assert accepts(site.nodes[0], "cdc", b"chosen by hand")
    assert site.denied() == []

    candidate.stop()
    assert "add --force" in site.refusal("kingbus passwords rotate kingbus kingbus_admin")
    rotated = json.loads(reader.type("kingbus passwords rotate kingbus kingbus_admin repl --force -o json 2>steps"))
    assert [secret["name"] for secret in rotated["secrets"] if secret["old_valid"]] == ["repl"]
    assert "First run `kingbus passwords discard" in site.refusal("kingbus passwords rotate repl")
    candidate.start()
    replication.wait_caught_up(site.source, candidate)
    assert json.loads(reader.type("kingbus passwords discard repl -o json 2>steps")) == {"discarded": ["repl"]}
    site.wait_healthy()
    reader.type("kingbus source promote db2:3306")
    candidate.sql("INSERT INTO shop.t VALUES ()")
    replication.wait_caught_up(candidate, site.source)
