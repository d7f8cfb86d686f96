"""A user with query pass-through, for tests and benchmarks."""

from contextlib import closing

import pymysql
import yaml

from kingbus_node.demo.servers.instance import REPLICATION_USER
from kingbus_node.demo.waiting import wait_until

USER, PASSWORD = "tool", "at-the-node"
SOURCE_USER, SOURCE_PASSWORD = "cdc", "at-the-source"
ONE_WORKER = {"serve": {"workers": 1}}
"""Each serve process reloads the users file at its own time, and `enable` waits for one."""


def create_account(source):
    source.sql(
        f"CREATE USER {SOURCE_USER} IDENTIFIED BY '{SOURCE_PASSWORD}'",
        f"GRANT SELECT, RELOAD, PROCESS, SHOW VIEW, TRIGGER, EXECUTE, REPLICATION CLIENT ON *.* TO {SOURCE_USER}",
    )


def connect(node, user=USER, **options):
    options = {"ssl_disabled": True, "autocommit": True, "read_timeout": 120, **options}
    return pymysql.connect(host="127.0.0.1", port=node.port, user=user, password=PASSWORD, **options)


def enable(node, **others):
    """Give a running node the user, and `others`: more users with their own `query_as`. A restart undoes it."""
    accounts = {**others, USER: {"user": SOURCE_USER, "password": SOURCE_PASSWORD}}
    users = [{"user": name, "password": PASSWORD, "query_as": account} for name, account in accounts.items()]
    listed = [{"user": REPLICATION_USER, "password_file": "password"}, *users]
    (node.directory / "users.new").write_text(yaml.safe_dump([user | {"privileges": ["ALL"]} for user in listed]))
    (node.directory / "users.new").replace(node.directory / "users.yaml")
    wait_until(lambda: f"read {len(users) + 1} users" in node.log.read_text(), 60, "the users file to be reloaded")


def rows(connection, statement, *arguments):
    with connection.cursor() as cursor:
        cursor.execute(statement, arguments or None)
        return list(cursor.fetchall())


def query(node, statement, user=USER):
    with closing(connect(node, user)) as connection:
        return rows(connection, statement)
