"""The manual's page on managed sources: its manifests on a real API server, and its commands on an imitation of RDS."""

import re

import yaml
from support import outputs
from support.commands import KINGBUS, kingbus, run
from support.kube.api import Namespace, with_field
from support.manual.documents import blocks
from support.paths import ROOT
from support.servers.providers import RDS, admin_option_file, start_service

from kingbus_node.demo.waiting import wait_until

PAGE = "docs/tasks/use-a-managed-source.md"


def test_manifest_is_valid_with_each_operators_secret_and_each_way_to_trust(namespace: Namespace):
    manifest, text = yaml.safe_load(*blocks(PAGE, "## On Kubernetes", "yaml")), (ROOT / PAGE).read_text()
    accounts = re.findall(r"\| `(\{name: .*?\})` \|", text)
    (tls,) = re.findall(r"`tls: (\{.*?\})`", text)
    assert len(accounts) == 6
    changes = [("credentialsSecretRef", account.replace("N-", "orders-")) for account in accounts]
    namespace.update(manifest)  # this also rejects unknown fields
    for field, value in (*changes, ("tls", tls)):
        stored = namespace.update(with_field(manifest, f"spec.source.{field}", yaml.safe_load(value)))
        assert stored["spec"]["source"][field] == yaml.safe_load(value)


def test_managed_source_page_on_imitated_rds(pool, tmp_path):
    server, endpoint = start_service(pool, "mysql-8.4", RDS)
    admin_option_file(tmp_path)
    names = {endpoint.address: "db1:3306"}
    (typed,) = blocks(PAGE, "## Run it")
    command = (*KINGBUS, *typed.replace("db1:3306", endpoint.address).split()[1:])
    first = run(*command, check=False, cwd=tmp_path)
    assert first.returncode == 3, first.stderr
    outputs.check(PAGE, "## Run it", first.stderr + first.stdout, names)

    (call,) = re.findall(r"`(CALL .*?)`", (ROOT / PAGE).read_text())
    server.sql(call)
    run(*command, cwd=tmp_path)
    (password,) = tmp_path.rglob("source.password")
    source = {"endpoints": [endpoint.address], "user": "kingbus", "password_file": str(password)}
    node = pool.node(server, {"source": source | {"tls": {"mode": "disabled"}}})

    def status():
        return kingbus(node, "status", check=False).stdout

    wait_until(lambda: "binlog retention hours = 168" in status(), 90, "the retention", interval=1, found=status)
    outputs.check(PAGE, "## Check the result", status(), names)
