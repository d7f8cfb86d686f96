"""A source with a spare server, on which tests run ``kingbus backup verify``."""

import json
import os
import re
import urllib.request
from unittest import mock

from click.testing import CliRunner, Result
from support.jobs.adding_replicas import Shop, address
from support.jobs.archives import archive_status, wait_archived
from support.jobs.restoring_into import ArchivedSource
from support.servers.backup_accounts import create_backup_account

from kingbus_node.archive.backups import BackupStore
from kingbus_node.archive.bucket import Bucket
from kingbus_node.archive.format import Keys
from kingbus_node.cli.app import main
from kingbus_node.config.loader import load_archive_config
from kingbus_node.demo.servers.instance import text
from kingbus_node.demo.waiting import wait_until


def backup(history: ArchivedSource, *arguments: object, login=None) -> Result:
    words = ["backup", *map(str, arguments), "--config", str(history.config)]
    if arguments[0] in ("create", "verify"):
        words += ["--defaults-file", str(login or history.login)]
    with mock.patch.dict(os.environ, PATH=history.environment["PATH"]):
        return CliRunner().invoke(main, words, standalone_mode=False)


class Site(Shop):
    """A source, and a spare server whose administrator the source lacks."""

    def __init__(self, pool, release, options) -> None:
        super().__init__(pool, release, options=options)
        self.spare, self.spare_login = pool.server(release, options), self.directory / "spare.cnf"
        grant = "GRANT ALL ON *.* TO drill WITH GRANT OPTION"
        self.spare.sql("SET sql_log_bin = 0", "CREATE USER drill IDENTIFIED BY 'only here'", grant)
        self.spare_login.write_text('[client]\nuser=drill\npassword="only here"\n')
        create_backup_account(self.source)
        self.backup_login = self.directory / "backup.cnf"
        self.backup_login.write_text("[client]\nuser=backup\n")
        self.store = BackupStore(Bucket(load_archive_config(self.config).archive), Keys())

    def archive(self) -> None:
        def has_all() -> bool:
            show = "SHOW BINARY LOG STATUS" if self.is_mysql else "SHOW MASTER STATUS"
            file, offset, *_ = self.source.sql(show)[0]
            last = self.node.request("GET", "/v1/binlogs")[1][-1]
            return (last["name"], last["size"]) == (text(file), int(offset))

        wait_until(has_all, 90, "the node to have all")
        wait_archived(self.node)

    def back_up(self, server: str = "") -> str:
        self.archive()
        result = backup(self, "create", "--from", server or address(self.source), "-o", "json", login=self.backup_login)
        assert result.exit_code == 0, (result.exception, result.output)
        return json.loads(result.stdout)["id"]

    def try_verify(self, *arguments: str) -> Result:
        return backup(self, "verify", "--into", address(self.spare), *arguments, login=self.spare_login)

    def verify(self, *arguments: str) -> dict:
        result = self.try_verify("-o", "json", *arguments)
        assert result.stdout, (result.exception, result.output)
        found = json.loads(result.stdout)
        assert result.exit_code == int(bool(found.get("problem"))), result.output
        return found

    def listed(self) -> dict[str, dict]:
        return {item["id"]: item for item in json.loads(backup(self, "list", "-o", "json").stdout)["backups"]}

    def metric(self, name: str) -> float:
        with urllib.request.urlopen(f"http://127.0.0.1:{self.node.admin_port}/metrics") as response:
            return float(re.search(rf"\nkingbus_archive_{name} (.*)", response.read().decode())[1])

    def wait_status(self, found: dict) -> None:
        def is_shown() -> bool:
            return (archive_status(self.node)["last_verification"] or {}).get("finished") == found["finished"]

        wait_until(is_shown, 90, "the node to see the verification")
