"""Failover for an existing StatefulSet, and what an application that writes through `<name>-source` then survives."""

import json
import re
import shutil
import signal
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest
import yaml
from support.manual.documents import blocks

from e2e.helpers import KubectlError, Machine, Release, Sandbox, drained
from e2e.shop import SCHEMA, Application, Shop
from kingbus_operator.planning.observed import dig

RECIPE = "docs/tasks/kubernetes-protect-a-statefulset.md", "## Run it"


@pytest.fixture
def shop(empty: Sandbox, release: Release, image: str, tmp_path: Path) -> Iterator[Shop]:
    """The operator is not installed, because the recipe does that."""
    release.uninstall()
    try:
        yield Shop(empty, tmp_path).start()
    finally:
        release.install(image)


@pytest.mark.timeout(1500)
def test_documented_cluster_heals_after_a_crash_and_a_drain(shop: Shop, image: str, machine: Machine, capsys) -> None:
    shop.sql("mysql-0", *SCHEMA)
    follow_recipe(shop, image)
    application = Application(shop.stage)

    with application.ledger as ledger:
        application.wait_writing()
        kill_source_pod(shop, machine)
        pause = application.longest_pause(lambda: drain_source_node(shop))
        with capsys.disabled():
            print(f"\ndraining the source's node paused writes for {pause:.2f} s")
        add_and_retire_a_candidate(shop)
        application.wait_writing()
        kill_source_and_leader_while_commits_wait(shop, machine)
        application.wait_writing()

    source = shop.source()
    assert shop.lost_commits(ledger.confirmed, source) == []
    replica = ({"mysql-1", "mysql-2"} - {source}).pop()
    shop.stage.wait(lambda: shop.data(replica) == shop.data(source), "equal rows and GTIDs")

    shop.shell.run(f"kubectl kingbus candidates retire {replica}.mysql")
    restart_behind_a_service_that_hides_fenced_servers(shop, source)


def follow_recipe(shop: Shop, image: str) -> None:
    (commands,) = blocks(*RECIPE)
    build, commands = commands.split("\n", 1)
    assert build.startswith("docker build")  # `make e2e` has built the image, and given it to the nodes
    repository, _, tag = image.rpartition(":")
    shop.shell.run(commands.replace("registry.example.com/kingbus", f"{repository},image.tag={tag}"))
    (shown,) = blocks(*RECIPE, "yaml")
    assert yaml.safe_load((shop.directory / "cluster/kubernetes/binlogcluster.yaml").read_text()) == yaml.safe_load(
        shown
    )
    shop.wait_protected("mysql-0")
    shop.stage.wait_settled(3)
    assert shop.stage.condition("SourceRoutable")["status"] == "True"


def kill_source_pod(shop: Shop, machine: Machine) -> None:
    with shop.held_back("mysql-0"):  # or it may be back before a failover is due
        machine.signal(shop.stage.get("pod", "mysql-0"), signal.SIGKILL)
        shop.kubectl("delete", "pod", "mysql-0", "--grace-period=0", "--force")
        shop.stage.wait(lambda: shop.source() == "mysql-1", "a failover")
    shop.wait_protected("mysql-1")

    def reported() -> list[str]:
        reasons = sorted(str(event["reason"]) for event in shop.stage.events())
        return [reason for reason in reasons if reason.startswith(("FormerSource", "Errant", "Rejoin"))]

    shop.stage.wait(lambda: any(reason.startswith("FormerSource") for reason in reported()), "the rejoin's Event")
    # It has errant transactions only if the kill has interrupted a commit.
    assert reported() in (["FormerSourceRejoined"], ["ErrantTransactionsSaved", "FormerSourceRewound"])


def drain_source_node(shop: Shop) -> None:
    node = shop.stage.node_of("mysql-1")
    assert shop.stage.node_of("mysql-0") != node
    with drained(node):
        shop.wait_for_servers()
        shop.wait_protected("mysql-0")
        leader = shop.stage.wait_settled(3)
    status = json.loads(shop.kubectl("exec", leader, "--", "sh", "-c", "kingbus status -o json || true"))
    assert dig(status, "later_promotion", "former") == "mysql-1.mysql:3306", "the drain had to wait for a failover"


def add_and_retire_a_candidate(shop: Shop) -> None:
    """Replace the server that stands in `source.endpoints`."""
    pods = shop.stage.restarts()
    shutil.copytree(shop.directory / "cluster/kubernetes", shop.directory / "outdated")
    shop.kubectl("scale", "statefulset", "mysql", "--replicas=3")
    shop.kubectl("wait", "statefulset/mysql", "--for=jsonpath={.status.readyReplicas}=3", "--timeout=170s")
    shop.shell.run("kubectl kingbus candidates add mysql-2.mysql --from mysql-1.mysql")
    shop.shell.run("kubectl kingbus source drain mysql-0.mysql")
    source = shop.stage.wait(lambda: shop.source() in ("mysql-1", "mysql-2") and shop.source(), "a switchover")
    shop.shell.run("kubectl kingbus candidates retire mysql-0.mysql")

    spec = shop.stage.cluster()["spec"]
    assert "mysql-0" not in str(spec)
    shop.shell.run("kubectl apply -f cluster/kubernetes")
    with pytest.raises(KubectlError, match="would undo `kubectl kingbus candidates`"):
        shop.kubectl("apply", "-f", str(shop.directory / "outdated"))
    assert shop.stage.cluster()["spec"] == spec

    shop.stage.wait_settled(3)
    shop.wait_protected(str(source))
    assert shop.stage.restarts() == pods
    assert "SourceSwitched" not in {event["reason"] for event in shop.stage.events()}


def kill_source_and_leader_while_commits_wait(shop: Shop, machine: Machine) -> None:
    """Leave errant transactions for certain, which a pod must then save and rewind."""
    stage, former = shop.stage, shop.source()
    successor = ({"mysql-1", "mysql-2"} - {former}).pop()
    leader, nodes = stage.get("pod", stage.wait_settled(3)), stage.pods()
    known = stage.status().get("savedErrant") or []

    def commit_waits() -> bool:
        return not shop.sql(former, "SHOW GLOBAL STATUS LIKE 'Rpl_semi_sync_source_wait_sessions'").endswith("\t0")

    with shop.held_back(former):
        for node in nodes:
            machine.signal(node, signal.SIGSTOP)
        stage.wait(commit_waits, "a commit to wait")
        machine.signal(stage.get("pod", former), signal.SIGKILL)
        shop.kubectl("delete", "pod", former, "--grace-period=0", "--force")
        for node in nodes:  # the leader would read that commit from its socket
            machine.signal(
                node, signal.SIGKILL if node["metadata"]["uid"] == leader["metadata"]["uid"] else signal.SIGCONT
            )
        stage.wait(lambda: shop.source() == successor, "a failover")
    shop.wait_protected(successor)

    def saved() -> list[dict[str, str]]:
        return [one for one in stage.status().get("savedErrant") or [] if one not in known]

    (errant,) = stage.wait(saved, "the saved transactions to be reported")
    (advice,) = re.findall(r"`(kubectl .*?)`", errant["message"])
    shop.shell.run(advice)
    assert b"ledger" in (shop.directory / f"errant-{errant['id']}.binlog").read_bytes()
    stage.wait(
        lambda: any(e["reason"] == "FormerSourceRewound" and former in e["message"] for e in stage.events()),
        "the rewind's Event",
    )
    stage.wait_settled(3)


def restart_behind_a_service_that_hides_fenced_servers(shop: Shop, source: str) -> None:
    """Show that the source stays fenced without `publishNotReadyAddresses`, and follow the condition's advice."""
    stage = shop.stage
    shop.kubectl("patch", "service", "mysql", "-p", '{"spec": {"publishNotReadyAddresses": false}}')
    with shop.held_back(source):  # or the server is back before its name has left the DNS cache
        shop.kubectl("delete", "pod", source)
        stage.wait(lambda: not shop.resolves(source), "the server to lose its name")

    def is_up() -> bool:  # as a liveness probe asks
        with suppress(KubectlError):
            shop.kubectl("exec", source, "-c", "mysql", "--", "mysqladmin", "-h127.0.0.1", "-uapp", "ping")
            return True
        return False

    stage.wait(is_up, "the server to start")
    stage.wait(lambda: stage.condition("SourceRoutable")["status"] == "False", "the Service to be reported")
    assert (shop.sql(source, "SELECT @@offline_mode"), shop.resolves(source)) == ("1", False)

    (advice,) = re.findall(r"`(kubectl .*?)`", str(stage.condition("SourceRoutable")["message"]))
    shop.shell.run(advice)
    stage.wait(lambda: shop.sql(source, "SELECT @@offline_mode OR @@read_only") == "0", "the source to take writes")
