"""A BinlogCluster uses the Secrets of a database's own operator unchanged, and its pods get only the named keys."""

import asyncio
import os
import sys
from contextlib import closing
from pathlib import Path

import yaml
from support.commands import run
from support.kube.api import Namespace, minimal_cluster, with_field
from support.kube.harness import apply_secret, new_harness
from support.kube.volumes import volume_files, write_files

from kingbus_node.config.loader import parse
from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.util.wakeup import Wakeup
from kingbus_operator.build.common import CONFIG_DIR
from kingbus_operator.build.statefulset import template_version
from kingbus_operator.planning.observed import dig

MOCO = {"ADMIN_PASSWORD": "not-for-kingbus", "READONLY_PASSWORD": "reads", "BACKUP_PASSWORD": "a\"b\\n #$c'&\r\n"}
READER = {"name": "moco-orders", "username": "moco-readonly", "passwordKey": "READONLY_PASSWORD"}
DUMPER = {"name": "moco-orders", "username": "moco-backup", "passwordKey": "BACKUP_PASSWORD"}
KEY = "-----BEGIN PUBLIC KEY-----\n{}\n-----END PUBLIC KEY-----"


def cluster(**source):
    body = minimal_cluster(replicas=1)
    for name, value in source.items():
        body = with_field(body, f"spec.source.{name}", value)
    return body


async def pod_template(it):
    return dig(await it.get("StatefulSet", "orders"), "spec", "template")


async def node_files(it):
    return await volume_files(it.admin, it.namespace.name, await pod_template(it))


async def pod_version(it):
    """Return the digest that restarts the pods when it changes."""
    return template_version(await pod_template(it))


async def change_source(it, **source):
    await it.admin.merge_patch("BinlogCluster", it.namespace.name, "orders", {"spec": {"source": source}})
    await it.settle()


def test_node_and_backup_job_log_in_with_the_named_keys(namespace: Namespace, pool, tmp_path):
    server = pool.server("mysql-8.4")
    server.sql(
        "CREATE USER `moco-readonly` IDENTIFIED BY 'reads'",
        r"""CREATE USER `moco-backup` IDENTIFIED BY 'a"b\\n #$c''&'""",
        "GRANT ALL ON *.* TO `moco-backup`",
    )
    (tmp_path / "bucket").mkdir()
    archive = {"url": f"file://{tmp_path}/bucket", "backups": {"schedule": "@daily", "credentialsSecretRef": DUMPER}}
    node = pool.node(server, {"archive": {"url": archive["url"]}})
    body = cluster(
        endpoints=[{"host": "127.0.0.1", "port": server.port}],
        credentialsSecretRef=READER,
        publicKeys=[KEY.format("AAAA"), server.public_key.read_text()],
    )

    async def scenario():
        async with new_harness(namespace, body=with_field(body, "spec.archive", archive)) as it:
            await apply_secret(it.admin, namespace.name, "moco-orders", **MOCO)
            await it.settle()
            assert (await it.condition("Degraded"))["status"] == "False"
            assert not [event for event in await it.events() if event.startswith("ChangedOnAdmission")]
            job = dig(await it.get("CronJob", "orders-backup"), "spec", "jobTemplate", "spec", "template")
            return await node_files(it), await volume_files(it.admin, namespace.name, job), job

    in_node, in_job, job = asyncio.run(scenario())
    secrets = {key: text.encode() for key, text in MOCO.items()}
    assert [key for key, text in secrets.items() if text in in_node.values()] == ["READONLY_PASSWORD"]
    assert [key for key, text in secrets.items() if text in in_job.values()] == ["BACKUP_PASSWORD"]

    write_files(tmp_path / "node", in_node)
    document = yaml.safe_load(in_node["config/kingbus.yaml"].decode().replace(CONFIG_DIR, f"{tmp_path}/node"))
    settings = parse({"source": document["source"]}, tmp_path, {}).source
    with (
        closing(Wakeup()) as wakeup,
        closing(ServerConnection.open(settings.endpoints[0], settings, wakeup)) as session,
    ):
        assert session.query("SELECT CURRENT_USER()")[0][0] == "moco-readonly@%"

    write_files(tmp_path / "job", in_job)
    (container,) = job["spec"]["containers"]
    command = [word.replace(CONFIG_DIR, f"{tmp_path}/job") for word in (*container["command"], *container["args"])]
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    run(*command, env={"PATH": path, "KINGBUS_ADMIN": f"127.0.0.1:{node.admin_port}"})
    assert [path for path in (tmp_path / "bucket").rglob("*") if "backups" in path.parts and path.is_file()]


def test_missing_key_is_named_and_a_new_password_restarts_no_pod(namespace: Namespace):
    async def scenario():
        async with new_harness(namespace, body=cluster(credentialsSecretRef=READER)) as it:
            await apply_secret(it.admin, namespace.name, "moco-orders", password="not the named key")
            await it.settle()
            degraded = await it.condition("Degraded")
            assert degraded["reason"] == "SourceCredentialsKeyMissing"
            assert "Secret moco-orders has no key READONLY_PASSWORD, or" in degraded["message"]

            before = await pod_version(it)
            await apply_secret(it.admin, namespace.name, "moco-orders", READONLY_PASSWORD="rotated")
            await it.settle()
            assert (await it.condition("Degraded"))["status"] == "False"
            assert ((await node_files(it))["source/password"], await pod_version(it)) == (b"rotated", before)

            query_as = {"user": "moco-readonly", "passwordSecretRef": {"name": "other"}}
            patch = {"spec": {"access": {"users": [{"name": "replica", "queryAs": query_as}]}}}
            await it.admin.merge_patch("BinlogCluster", namespace.name, "orders", patch)
            await it.settle()
            assert (await it.condition("Degraded"))["reason"] == "QueryAsAccountReserved"

    asyncio.run(scenario())


def test_pods_get_neither_a_servers_private_key_nor_other_accounts(namespace: Namespace):
    admin = {"name": "accounts", "usernameKey": "rootUser", "passwordKey": "rootPassword"}
    body = cluster(
        tls={"mode": "VerifyIdentity", "secretRef": {"name": "ssl", "caKey": "root.pem"}},
        failover={"mode": "Manual", "candidates": [{"host": "db2"}], "adminSecretRef": admin},
        credentialsSecretRef={"name": "accounts", "username": "repl", "passwordKey": "replication"},
    )

    async def scenario():
        async with new_harness(namespace, body=body) as it:
            await apply_secret(it.admin, namespace.name, "ssl", **{"root.pem": "ca", "tls.crt": "c", "tls.key": "k"})
            accounts = {"rootUser": "root", "rootPassword": "r", "replication": "p", "monitor": "m", "publicKey": "pub"}
            await apply_secret(it.admin, namespace.name, "accounts", **accounts)
            await it.settle()
            return await node_files(it)

    files = asyncio.run(scenario())
    assert {path: content.decode() for path, content in files.items() if path.startswith("source")} == {
        "source/username": "repl",
        "source/password": "p",
        "source/publicKey": "pub",
        "source-admin/username": "root",
        "source-admin/password": "r",
        "source-tls/ca.crt": "ca",
    }
    tls = yaml.safe_load(files["config/kingbus.yaml"])["source"]["tls"]
    assert tls == {"mode": "verify-identity", "ca": f"{CONFIG_DIR}/source-tls/ca.crt"}


def test_new_public_key_keeps_the_template_but_a_newly_trusted_address_changes_it(namespace: Namespace):
    keys = [KEY.format("AAAA"), KEY.format("BBBB")]

    async def scenario():
        async with new_harness(namespace, body=cluster(publicKeys=keys[:1])) as it:
            await it.settle()
            first = await pod_version(it)
            await change_source(it, publicKeys=keys)
            assert (await node_files(it))["config/source-keys.pem"].decode() == f"{keys[0]}\n{keys[1]}\n"
            assert await pod_version(it) == first

            await change_source(it, publicKeys=None, getPublicKey=True)
            assert yaml.safe_load((await node_files(it))["config/kingbus.yaml"])["source"]["get_public_key"] is True
            second = await pod_version(it)
            await change_source(it, endpoints=[{"host": "elsewhere"}])
            assert len({first, second, await pod_version(it)}) == 3

    asyncio.run(scenario())
