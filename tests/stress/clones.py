"""The clones of `make restores` and `make copies`: under writes and DDL, with a slow store and killed commands."""

import itertools
import json
import os
import random
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pymysql
from support.jobs.adding_replicas import supervised
from support.killed_commands import Commands
from support.object_stores.object_store import ObjectStore
from support.object_stores.s3_proxy import Fault, S3Proxy
from support.servers.keyring import with_keyring
from support.testbeds.fixtures import Pool

from kingbus_node.demo.dba import Dba, backup_arguments, restore_arguments
from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.releases import ensure
from kingbus_node.demo.waiting import wait_until

CLONE_RELEASES = ("mysql-8.0", "mysql-8.4", "mysql-9.7")
_ATTEMPTS = 3
_LAYOUTS = {
    "plain": "",
    "compressed": "ROW_FORMAT=COMPRESSED KEY_BLOCK_SIZE=4",
    "punched": "COMPRESSION='zlib'",
    "partitioned": "PARTITION BY HASH (id) PARTITIONS 3",
    "encrypted": "ENCRYPTION='Y'",
}
_SESSION = ("SET sql_mode = ''", "CREATE DATABASE IF NOT EXISTS layouts", "USE layouts")
_ROWS = "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 900) SELECT i, SHA2(i, 512) FROM n"
_DDL = (
    ("ALTER TABLE {0} ADD extra INT DEFAULT 7", "ALTER TABLE {0} DROP extra, FORCE"),
    ("CREATE INDEX by_note ON {0} (note)", "DROP INDEX by_note ON {0}"),
    ("TRUNCATE {0}", f"INSERT INTO {{0}} {_ROWS}"),
    ("CREATE TABLE b LIKE {0}", "INSERT INTO b SELECT * FROM {0}", "RENAME TABLE {0} TO a, b TO {0}", "DROP TABLE a"),
)


def _has_settled(server: Server) -> bool:
    try:
        return not server.sql("SELECT ID FROM information_schema.PROCESSLIST WHERE INFO LIKE 'CLONE %'")
    except pymysql.OperationalError:
        return False


class Clones:
    """An encrypted archive, servers that can be cloned, and the commands that do it."""

    def __init__(self, pool: Pool, store: ObjectStore, release: str, seed: int) -> None:
        self._pool, self._release, self._rng = pool, release, random.Random(seed)
        keys, proxy, delays = pool.directory / "keys", pool.add_proxy(S3Proxy(store.port)), random.Random(seed)
        keys.write_text(f"{self._rng.randbytes(32).hex()}\n")
        proxy.choose_fault = lambda method: Fault.DELAYED if method == "PUT" and delays.random() < 0.3 else Fault.NONE
        place = {"url": f"s3://binlogs/clones-{os.urandom(4).hex()}", "encryption": {"key_file": str(keys)}}
        self.archive = store.settings(**place)
        """For the node. Only the commands find the store slow."""
        self.dba = Dba(pool.directory / "cloning", ensure(release), store.settings(proxy.port, **place))
        self.commands = Commands(self.dba, random.Random(seed), kills=(1, 1, 2))
        self.refusals: list[str] = []

    def server(self) -> Server:
        server = with_keyring(self._pool.new_server(self._release, {"performance-schema": "ON"}))
        server.environment = {"MYSQLD_PARENT_PID": str(os.getpid())}
        return server.start()

    def source(self) -> Server:
        source = self.server()
        source.sql("INSTALL PLUGIN clone SONAME 'mysql_clone.so'")
        return source

    def back_up(self, source: Server) -> str:
        """Store a clone, and return its id. It may be refused, but not every time."""
        for _ in range(_ATTEMPTS):
            with self._changing(source):
                output = self.commands.run([*backup_arguments(source), "--method=clone", "-ojson"], exit_codes=(0, 1))
            assert "Traceback" not in self.commands.transcript or "SIGINT" in self.commands.transcript
            if self.commands.exit_code == 0:
                return json.loads(output)["id"]
            self.refusals.append(self.commands.transcript)
        raise AssertionError("".join(["every clone was refused:", *self.refusals[-_ATTEMPTS:]]))

    def restore(self, server: Server, *options: str) -> None:
        """Restore a clone. The run after a killed one may fail, because it can meet the server's restart."""
        arguments = restore_arguments(server, *options)
        with supervised(server):
            self.commands.run(arguments, exit_codes=(0, 1))
        if self.commands.exit_code:
            assert "--- SIG" in self.commands.transcript, self.commands.transcript
            last = Commands(self.dba, self._rng, kills=(0,))
            with supervised(server):
                wait_until(lambda: _has_settled(server), 120, "the server to finish the clone and its restart")
                last.run(arguments)
            self.commands.transcript += last.transcript

    @contextmanager
    def _changing(self, source: Server) -> Iterator[None]:
        """Change the rows and definitions of tables of each layout inside the context."""
        done, rng = threading.Event(), random.Random(self._rng.random())
        for name, layout in _LAYOUTS.items():
            create = f"CREATE TABLE IF NOT EXISTS {name} (id INT PRIMARY KEY, note CHAR(128)) {layout}"
            source.sql(*_SESSION, create, f"REPLACE INTO {name} {_ROWS}")

        def change() -> None:
            for number in itertools.count():
                writes = (
                    f"UPDATE {name} SET note = SHA2(note, 512) WHERE id % 30 = {number % 30}" for name in _LAYOUTS
                )
                table = rng.choice([*_LAYOUTS])
                source.sql(*_SESSION, *writes, *(statement.format(table) for statement in rng.choice(_DDL)))
                if done.wait(0.2):
                    return

        with ThreadPoolExecutor(1) as threads:
            client = threads.submit(change)
            try:
                yield
            finally:
                done.set()
                client.result()
