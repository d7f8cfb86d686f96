"""The status page in a browser, for a real cluster that is healthy, degraded and down, with a read-only token.

`make pictures` saves screenshots for the docs.
"""

import os
from pathlib import Path

import pytest
import yaml
from support.nodes.processes import NodeProcess
from support.testbeds.cluster_chain import ClusterChain
from support.testbeds.fixtures import Pool
from support.tools.browser import Page, browser

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.waiting import wait_until

pytestmark = [pytest.mark.namespaces, pytest.mark.timeout(600)]

PICTURES = os.environ.get("KINGBUS_PICTURES")
DESK, PHONE = (1280, 900), (390, 800)


def save_screenshot(page: Page, name: str) -> None:
    if PICTURES:
        Path(PICTURES, f"{name}.webp").write_bytes(page.screenshot())


def fits(page: Page) -> bool:
    """Return whether the page fits without horizontal scrolling."""
    return bool(page.evaluate("document.documentElement.scrollWidth <= innerWidth"))


def add_read_token(node: NodeProcess, token: str) -> None:
    """Give a running node its first read-only token."""
    configuration = node.configuration()
    configuration["admin"]["read_token_file"] = "read-token"
    (node.directory / "kingbus.yaml").write_text(yaml.safe_dump(configuration))
    _, reloaded = node.request("POST", "/v1/config/reload")
    assert reloaded["needs_restart"] == []
    (node.directory / "read-token").write_text(token)


def log_in(page: Page, token: str) -> None:
    page.evaluate(f"document.getElementById('token').value = '{token}'; document.querySelector('form button').click()")


def test_status_page_shows_healthy_degraded_down_and_stale(pool: Pool, tmp_path: Path) -> None:
    settings = {"raft": {"election_timeout": "1s"}, "admin": {"token_file": "token"}}
    chain = ClusterChain.start(pool, Flavor.MYSQL, settings=settings)
    leader, (viewed, other) = chain.leader, chain.cluster.followers(chain.leader)
    replica = chain.replica(leader)
    chain.workload.small()
    chain.converge(replica)
    with browser(tmp_path / "browser.log") as page:
        page.screen(*DESK)
        page.open(f"http://{viewed.place.host}:{viewed.admin_port}/")
        page.wait_for("Show the status")
        log_in(page, "on-call")
        page.wait_for("The node rejected this token")
        assert leader.name not in page.text()
        for node in (leader, viewed, other):
            add_read_token(node, "on-call")
        log_in(page, "on-call")
        page.wait_for("Healthy: all is well")
        page.wait_for("All nodes are on one host")
        page.wait_for("30d: the source keeps its binlogs")
        uuid = str(replica.value("SELECT @@server_uuid"))
        page.wait_for(uuid)
        assert leader.name in page.text()

        def plotted() -> bool:
            """Return whether the plot has enough points. Each covers ten seconds."""
            chain.workload.small()
            points = page.evaluate("document.querySelector('polyline')?.points.length")
            return isinstance(points, int) and points > (20 if PICTURES else 1)

        wait_until(plotted, 300, "a plot", interval=0.5, found=page.text)
        assert fits(page)
        save_screenshot(page, "healthy")
        page.screen(*PHONE, dark=True)
        assert fits(page), "a phone"
        assert uuid in page.text()
        save_screenshot(page, "phone")

        page.screen(*DESK)
        other.kill()
        page.wait_for(f"Degraded: {other.name}: unreachable: one more failure stops the cluster")
        save_screenshot(page, "degraded")
        leader.kill()
        page.wait_for("Down: ")
        save_screenshot(page, "down")
        viewed.pause_core()
        page.wait_for("Unknown: the data below is out of date")
        viewed.resume()
        page.wait_for("Down: ")
