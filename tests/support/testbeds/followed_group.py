"""A node that follows a group behind one address, with an archive, and clients that write to all members."""

import contextlib
import os
import re
import tempfile
import threading
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pymysql

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.executed import executed_from_json
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER, Server, connect
from kingbus_node.demo.servers.replication import executed_gtids
from kingbus_node.demo.waiting import wait_until
from support.commands import KINGBUS, run
from support.servers.groups import ServerGroup
from support.testbeds.fixtures import Pool

_TIMEOUT = 120
_GTID = re.compile(r"^SET @@SESSION.GTID_NEXT= '([^']*:\d+)'|\tGTID (\d+-\d+-\d+)", re.MULTILINE)


class FollowedGroup:
    """The address leads to `member`, at first the group's first."""

    def __init__(self, pool: Pool, group: ServerGroup, source_settings=None) -> None:
        self.pool, self.group, self.member = pool, group, group.members[0]
        self.member.sql(
            "CREATE DATABASE shop",
            "CREATE TABLE shop.orders (id INT AUTO_INCREMENT PRIMARY KEY, till INT)",
            "CREATE TABLE shop.tills (id INT PRIMARY KEY, orders INT)",
            "INSERT INTO shop.tills VALUES " + ", ".join(f"({till}, 0)" for till in range(len(group.members))),
        )
        self.address = pool.proxy(self.member.port)
        directory = Path(tempfile.mkdtemp(dir=pool.directory))
        self._login, bucket = directory / "my.cnf", directory / "bucket"
        self._login.write_text("[client]\nuser = root\n")
        bucket.mkdir()
        settings = {"archive": {"url": f"file://{bucket}", "interval": "500ms"}, "source": source_settings or {}}
        self.node = pool.node(SimpleNamespace(port=self.address.port, public_key=self.member.public_key), settings)

    def move_to(self, member: Server, *, cut: bool = True) -> None:
        """Lead the address to another member. `cut`: end its connections, as a proxy may."""
        self.member, self.address.target_port = member, member.port
        if cut:
            self.address.cut_now()

    def source(self) -> dict:
        """Return ``GET /v1/source``."""
        code, details = self.node.request("GET", "/v1/source")
        assert code == 200, details
        return details

    def wait_for(self, state: str, error: str = "") -> dict:
        """Wait for a state of replication, with an error that contains `error`, and return the status."""

        def reached():
            status = self.source()["status"]
            return status if status["state"] == state and error in (status["error"] or "") else None

        return wait_until(reached, _TIMEOUT, f"replication to be {state}: {error}", found=self.source)

    def wait_until_read(self, member: Server) -> None:
        """Wait until the node reads from a member, and has all that the member has now."""
        parse = partial(executed_from_json, member.flavor)
        goal, name = parse(executed_gtids(member)), self._identifying_part(member)

        def has_all() -> bool:
            details = self.source()
            is_read = details["status"]["state"] == "connected" and details["identity"].endswith(name)
            return is_read and not goal.count_beyond(parse(self.node.executed_gtids()))

        wait_until(has_all, _TIMEOUT, f"the node to have {goal} from {member!r}", found=self.source)

    @staticmethod
    def _identifying_part(member: Server) -> str:
        if member.flavor is Flavor.MYSQL:
            return member.value("SELECT @@server_uuid")
        return member.sql("SHOW STATUS LIKE 'wsrep_gcomm_uuid'")[0][1]

    def sell(self, member: Server) -> None:
        member.sql(*self._sale(member))

    def _sale(self, member: Server) -> tuple[str, ...]:
        till = self.group.members.index(member)
        count = f"UPDATE shop.tills SET orders = orders + 1 WHERE id = {till}"
        return "BEGIN", f"INSERT INTO shop.orders (till) VALUES ({till})", count, "COMMIT"

    @contextlib.contextmanager
    def selling(self) -> Iterator[None]:
        """Write to every member whenever it lets a client do so."""
        is_over = threading.Event()

        def write(member: Server) -> None:
            while not is_over.wait(0.1):
                with contextlib.suppress(pymysql.err.MySQLError), closing(member.connect()) as connection:
                    while not is_over.wait(0.05):
                        for statement in self._sale(member):
                            connection.query(statement)

        writers = [threading.Thread(target=write, args=(member,), daemon=True) for member in self.group.members]
        for writer in writers:
            writer.start()
        try:
            yield
        finally:
            is_over.set()
        for writer in writers:
            writer.join()

    def back_up(self, member: Server) -> None:
        admin = ("--admin", f"127.0.0.1:{self.node.admin_port}")
        self._run("backup", "create", "--from", f"127.0.0.1:{member.port}", *self._config, *admin)

    def add_replica(self, donor: Server) -> Server:
        replica = self._new_server()
        account = ("--user", REPLICATION_USER, "--password-file", self.node.directory / "password")
        copy = ("--from", f"127.0.0.1:{donor.port}", "--method", "dump")
        admin = ("--admin", f"127.0.0.1:{self.node.admin_port}")
        self._run("replicas", "add", f"127.0.0.1:{replica.port}", *account, *copy, *admin)
        return replica

    def restore(self) -> Server:
        server = self._new_server()
        self._run("restore", "--into", f"127.0.0.1:{server.port}", *self._config)
        return server

    def served_gtids(self) -> list[str]:
        """Return the GTID of each transaction that the node serves, in order. A replica would skip a repeated one."""
        with closing(connect(self.node.port, user=REPLICATION_USER, password=REPLICATION_PASSWORD)) as connection:
            cursor = connection.cursor()
            cursor.execute("SHOW BINARY LOGS")
            first = cursor.fetchone()[0]
        login = ("--host=127.0.0.1", f"--port={self.node.port}", f"--user={REPLICATION_USER}")
        key = ("--get-server-public-key",) if self.member.flavor is Flavor.MYSQL else ()
        command = (self.member.binaries.binlog, "--no-defaults", "--read-from-remote-server", "--to-last-log")
        output = run(*command, *login, *key, first, env={**os.environ, "MYSQL_PWD": REPLICATION_PASSWORD}).stdout
        return [mysql or mariadb for mysql, mariadb in _GTID.findall(output)]

    @property
    def _config(self):
        return "--config", self.node.directory / "kingbus.yaml"

    def _new_server(self) -> Server:
        return self.pool.server(self.member.binaries.release.name)

    def _run(self, *arguments) -> None:
        path = f"{self.member.binaries.dump.parent}{os.pathsep}{os.environ['PATH']}"
        run(*KINGBUS, *arguments, "--defaults-file", self._login, env={**os.environ, "PATH": path})
