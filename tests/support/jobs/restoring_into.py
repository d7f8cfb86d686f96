"""A source's history in an archive, and ways to run ``kingbus restore --into`` on it."""

import json
import os
import tempfile
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import NamedTuple
from unittest import mock

import pytest
import yaml

from kingbus_node.archive.select_archive import open_archive
from kingbus_node.binlog.constants import Flavor
from kingbus_node.config.loader import load_archive_config
from kingbus_node.dbserver.dba.databases import SYSTEM_SCHEMAS_SQL
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.demo.servers.instance import Options, Server
from kingbus_node.jobs.copies import fill
from kingbus_node.jobs.recovery.restore.into import RestoreInto
from kingbus_node.jobs.recovery.restore.plan import RestoreRequest
from kingbus_node.jobs.recovery.restore.served_log import Restore
from kingbus_node.jobs.recovery.restore.target import RestoreTarget
from kingbus_node.util.addresses import Address
from support.commands import KINGBUS, run
from support.jobs.archives import wait_archived, wait_gtids_archived
from support.testbeds.fixtures import Pool

RELEASES = ["mysql-8.4", "mariadb-10.11"]
RELEASES += [
    pytest.param(name, marks=pytest.mark.long) for name in ("mysql-5.7", "mysql-8.0", "mysql-9.7", "mariadb-11.8")
]


def channels(server: Server):
    old = "SHOW SLAVE STATUS" if server.binaries.release.is_mysql_5 else "SHOW REPLICA STATUS"
    return server.table("SHOW ALL SLAVES STATUS" if server.flavor is Flavor.MARIADB else old)


def reason(call, *arguments, **options) -> Reason:
    with pytest.raises(OperationError) as caught:
        call(*arguments, **options)
    return caught.value.reason


def interrupt_at(step: str, least: int = 0):
    def on_progress(what: str, done: int, _total: int) -> None:
        if what == step and done >= least:
            raise OperationError("interrupted", Reason.INTERRUPTED)

    return on_progress


class WholeTable(NamedTuple):
    definition: str
    rows: list
    triggers: list


def user_tables(server: Server) -> dict[str, WholeTable]:
    """Return the tables and sequences outside the server's and Kingbus's own databases."""
    tables = {}
    for database, name in server.sql(
        "SELECT table_schema, table_name FROM information_schema.tables "
        f"WHERE table_type <> 'VIEW' AND table_schema NOT IN ({SYSTEM_SCHEMAS_SQL})"
    ):
        triggers = server.sql(
            "SELECT trigger_name, definer, action_statement FROM information_schema.triggers "
            f"WHERE event_object_schema = '{database}' AND event_object_table = '{name}' ORDER BY 1"
        )
        table = f"{database}.{name}"
        definition, rows = server.sql(f"SHOW CREATE TABLE {table}")[0][1], server.sql(f"SELECT * FROM {table}")
        tables[table] = WholeTable(definition, sorted(rows, key=repr), triggers)
    return tables


class Watcher(Observer):
    """An observer that passes each report of progress to a function, which may raise to interrupt the restore."""

    def __init__(self, on_progress: Callable[[str, int, int], None] | None = None, *, dry_run: bool = False) -> None:
        super().__init__(dry_run=dry_run)
        self.progress = on_progress or (lambda *_: None)


class ArchivedSource:
    """A source, and a node that archives its binlogs in a directory."""

    def __init__(self, pool: Pool, release: str, options: Options | None = None) -> None:
        self.pool, self.release = pool, release
        self.directory = Path(tempfile.mkdtemp(dir=pool.directory))
        self.source = pool.server(release, options)
        (self.directory / "bucket").mkdir()
        settings = {"archive": {"url": f"file://{self.directory}/bucket", "interval": "100ms"}}
        self.config, self.login = self.directory / "kingbus.yaml", self.directory / "my.cnf"
        self.config.write_text(yaml.safe_dump(settings))
        self.login.write_text("[client]\nuser = root\n")
        self.node = pool.node(self.source, settings)
        self.environment = {**os.environ, "PATH": f"{self.source.binaries.dump.parent}:{os.environ['PATH']}"}
        wait_archived(self.node)

    def archive(self) -> None:
        wait_gtids_archived(self.source, self.node)

    def back_up(self, server: Server | None = None) -> str:
        """Store a backup of the source or of another server, and return its id."""
        command = ["backup", "create", "--from", f"127.0.0.1:{(server or self.source).port}", "-o", "json"]
        done = run(*KINGBUS, *command, "--config", self.config, "--defaults-file", self.login, env=self.environment)
        return json.loads(done.stdout)["id"]

    def command(self, server: Server, *arguments: str) -> list[str]:
        files = ["--config", str(self.config), "--defaults-file", str(self.login)]
        return [*KINGBUS, "restore", *files, "--into", f"127.0.0.1:{server.port}", *arguments]

    def cli(self, server: Server, *arguments: str, check: bool = True):
        return run(*self.command(server, *arguments), check=check, env=self.environment)

    def restore(self, server: Server, before: str = "", *, on_progress=None, listen=None, dry_run=False, **request):
        """Restore in this process, so that a refusal has its reason. Return the notes, or for `dry_run` the plan."""
        config = load_archive_config(self.config)
        target = RestoreTarget(gtid=before, before=bool(before))
        observer = Watcher(on_progress, dry_run=dry_run)
        with (
            tempfile.TemporaryDirectory(dir=self.directory) as temp,
            mock.patch.dict(os.environ, PATH=self.environment["PATH"]),
            closing(Restore(open_archive(config.archive), Path(temp) / "log", config.archive.cache, target)) as restore,
            closing(
                DbaSession(Login.read(self.login), Address("127.0.0.1", server.port), observer, job=Job.FILL)
            ) as session,
        ):
            into = RestoreInto(restore, session)
            plan = into.plan(RestoreRequest(**request))
            return plan if dry_run else into.run(plan, config.serve, listen, Path(temp))


def ending_at_the_last_moment(why=Reason.INTERRUPTED):
    """End a load when it has created everything, but has not recorded that."""
    return mock.patch.object(fill.Histograms, "build", side_effect=OperationError("ended", why))
