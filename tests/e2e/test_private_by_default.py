"""Marker rows and passwords in a release of the chart kingbus-mysql reach only those who were given them."""

import base64
import os
import re
from compression import zstd
from contextlib import closing, suppress

import obstore
import pymysql
import pytest
from support.commands import run

from e2e.database_chart import Database
from e2e.helpers import KubectlError, items
from kingbus_node.archive.stores import create_store
from kingbus_node.config.schema import ArchiveSettings
from kingbus_node.demo.servers.releases import ensure
from kingbus_node.demo.waiting import wait_until
from kingbus_operator.planning.observed import dig

ROW, PASSWORD = "4111-1111-1111-1111", "marker-password"
HASH = "$A$005$"  # the start of each hash of caching_sha2_password
SOURCE, REPLICA = "shop-mysql-0", "shop-mysql-1"
VIEWER = "--as=viewer"


@pytest.mark.timeout(1800)
def test_markers_reach_only_the_readers_and_roles_that_were_given_them(database: Database) -> None:
    database.helm("install")
    database.kubectl("wait", "job", "-l", "app.kubernetes.io/name=kingbus-mysql", "--for=condition=Complete")
    database.sql(
        SOURCE,
        "CREATE TABLE my_shop.orders (id INT PRIMARY KEY)",
        "CREATE TABLE my_shop.cards (number VARCHAR(30) PRIMARY KEY)",
        f"INSERT INTO my_shop.cards VALUES ('{ROW}')",
        f"CREATE USER clerk IDENTIFIED BY '{PASSWORD}'",
    )
    database.kubectl("create", "job", "backup", "--from=cronjob/shop-backup")
    database.kubectl("wait", "job/backup", "--for=condition=Complete", "--timeout=170s")
    add_user(database, "cdc --query-as cdc")
    add_user(database, "few --exclude my_shop.cards --query-as few")

    found = {user: [marker in binlog_for(database, user) for marker in (ROW, HASH)] for user in ("repl", "cdc", "few")}
    assert found == {"repl": [True, True], "cdc": [True, False], "few": [False, False]}

    search = "kubectl kingbus binlogs search --from-archive --table my_shop.cards --rows --time 1h 2>&1"
    assert ROW in (found := database.shell.run(search))
    assert "Job" not in found
    undo_log = undo_with_a_conflict(database)
    passwords = secret_values(database)
    assert len(passwords) >= 6
    visible = undo_log + visible_to_view(database)
    assert all(text in visible for text in ("kind: BinlogCluster", "Created backup", "ready for connections"))
    assert [text for text in (ROW, PASSWORD, *passwords) if text in visible] == []

    stored = bucket_contents(database)
    assert [text for text in (ROW, "Dump completed", PASSWORD, *passwords) if text in stored] == [ROW, "Dump completed"]

    end_pooled_session(database)


def add_user(database: Database, arguments: str) -> None:
    """Follow the command's advice to upgrade the release, whose spec it may not change itself."""
    command = f"kubectl kingbus users add {arguments}"
    (upgrade,) = re.findall("`(helm upgrade .*?)`", database.shell.run(f"! {command} 2>&1"))
    database.shell.run(upgrade)
    database.shell.run(command)


def secret_values(database: Database) -> list[str]:
    """Return the passwords, tokens and keys in the namespace's Secrets."""
    return [
        base64.b64decode(value).decode().strip()
        for secret in items("secrets", database.stage.namespace, "owner!=helm")
        for key, value in dict(secret["data"]).items()
        if re.search(r"password|token|keys|\.key|^repl$|^\.", key, re.IGNORECASE)
    ]


def password_of(database: Database, user: str) -> str:
    name = str(dig(database.stage.cluster(), "spec", "access", "usersSecretRef", "name"))
    data = dict(database.stage.get("secret", name)["data"])
    return base64.b64decode(data.get(user) or data[f".{user}"]).decode().strip()


def binlog_for(database: Database, user: str) -> str:
    login = {"host": f"shop.{database.stage.namespace}.svc", "user": user, "password": password_of(database, user)}

    def first_file() -> str | None:
        with suppress(pymysql.OperationalError), closing(pymysql.connect(**login, ssl={"verify_mode": False})) as node:
            (cursor := node.cursor()).execute("SHOW BINARY LOGS")
            return cursor.fetchone()[0]
        return None

    reader = ensure("mysql-8.4").server.with_name("mysqlbinlog"), "--no-defaults", "--read-from-remote-server"
    options = f"--host={login['host']}", f"--user={user}", "--verbose", "--to-last-log"
    first = wait_until(first_file, 180, f"{user} to log in")
    return run(*reader, *options, first, env=os.environ | {"MYSQL_PWD": login["password"]}).stdout


def undo_with_a_conflict(database: Database) -> str:
    """Run an undo that would show the row on a terminal, and return what its Job has logged."""
    database.sql(SOURCE, "ALTER TABLE my_shop.cards ADD holder INT UNIQUE", "UPDATE my_shop.cards SET holder = 1")
    gtid = re.sub(r":\d+-", ":", database.sql(SOURCE, "DELETE FROM my_shop.cards", "SELECT @@gtid_executed"))
    database.sql(SOURCE, "INSERT INTO my_shop.cards VALUES ('another', 1)")
    database.sql(SOURCE, "FLUSH BINARY LOGS", "INSERT INTO my_shop.orders VALUES (1)")
    newest = database.sql(SOURCE, "SHOW BINARY LOG STATUS").split()[0]
    purge = f"kubectl kingbus binlogs purge --to {newest} --yes || true"  # only a Job can read the mistake then
    database.stage.wait(lambda: re.search(f"Oldest left +{newest}", database.shell.run(purge)), "the archive")
    output = database.shell.run(f"kubectl kingbus binlogs undo {gtid} --yes 2>&1 || [ $? = 4 ]")
    assert "Started the Job" in output
    assert "conflict" in output
    return output


def visible_to_view(database: Database) -> str:
    """Return each object and each log that the built-in role can read."""
    database.kubectl("create", "rolebinding", "viewer", "--clusterrole=view", "--user=viewer")
    database.stage.wait(lambda: "binlogclusters" in database.kubectl(VIEWER, "auth", "can-i", "--list"), "the role")
    texts = []
    for kind in database.kubectl("api-resources", "--namespaced", "--verbs=list", "-o", "name").split():
        with suppress(KubectlError):
            texts.append(database.kubectl(VIEWER, "get", kind, "-o", "yaml"))
    pods = database.kubectl(VIEWER, "get", "pods", "-o", "name").split()
    texts += [database.kubectl(VIEWER, "logs", pod, "--all-containers") for pod in pods]
    return "\n".join(texts)


def bucket_contents(database: Database) -> str:
    """Return all objects, with each of their zstd frames unpacked."""
    store = create_store(ArchiveSettings.model_validate(database.store.settings(url="s3://binlogs/shop")))
    objects = [bytes(obstore.get(store, one["path"]).bytes()) for one in obstore.list(store).collect()]
    contents = [*objects]
    for data in objects:
        for frame in re.finditer(rb"\x28\xb5\x2f\xfd", data):
            with suppress(zstd.ZstdError):
                contents.append(zstd.ZstdDecompressor().decompress(data[frame.start() :]))
    return b"".join(contents).decode("latin1")


def end_pooled_session(database: Database) -> None:
    """A session that came through the Service for reads must not outlast the replica's place in it."""
    database.sql(SOURCE, "GRANT SELECT ON my_shop.* TO clerk")
    login = {"user": "clerk", "password": PASSWORD, "database": "my_shop", "ssl": {"verify_mode": False}}

    def connect_to_replica() -> pymysql.Connection | None:
        with suppress(pymysql.OperationalError):
            session = pymysql.connect(host=f"shop-read.{database.stage.namespace}.svc", autocommit=True, **login)
            if session.cursor().execute("SELECT 1 FROM DUAL WHERE @@hostname = %s", [REPLICA]):
                return session
            session.close()
        return None

    def has_ended() -> bool:
        with suppress(pymysql.OperationalError):
            return not pooled.cursor().execute("SELECT * FROM cards")
        return True

    pooled = database.stage.wait(connect_to_replica, "the replica to take reads")
    assert not has_ended()
    database.sql(REPLICA, "STOP REPLICA SQL_THREAD")
    database.stage.wait(has_ended, "the session's end")
