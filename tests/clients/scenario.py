"""Runs a tool of `cdc_tools` under writes and faults, and compares its copy with the source."""

from contextlib import closing
from uuid import uuid4

from clients.cdc_tools import DebeziumWithPausedSnapshot
from clients.shop import MARKER_ID
from kingbus_node.demo.waiting import wait_until


def write_marker(source):
    marker = uuid4().hex
    source.sql(f"UPDATE shop.orders SET item = '{marker}' WHERE id = {MARKER_ID}")
    return marker


def wait_for_copy(tool, source):
    """Wait until the tool has everything that the source has committed."""
    marker = write_marker(source)
    wait_until(lambda: tool.marker() == marker, 180, f"{tool} to catch up", interval=0.3, found=tool.log_tail)


def start_and_interrupt_snapshot(tool, recipes, source, fault):
    """Start the tool, and cause the fault when it has part of a table and the source has not yet sent the rest."""
    with closing(source.connect()) as lock_holder:
        lock_holder.cursor().execute(f"DO GET_LOCK({tool.PAUSE_AT_ID}, 0)")
        tool.start(recipes)
        wait_until(lambda: tool.rows().get("orders"), 180, f"{tool} to begin its snapshot", found=tool.log_tail)
        fault()
        wait_until(tool.has_exited, 120, f"{tool} to report its failed snapshot", found=tool.log_tail)
        tool.restart()
        assert max(tool.rows()["orders"]) < tool.PAUSE_AT_ID


def start(tool, recipes, source, snapshot_fault=None):
    """Start the tool and wait until it reads the binlog."""
    if isinstance(tool, DebeziumWithPausedSnapshot):
        start_and_interrupt_snapshot(tool, recipes, source, snapshot_fault)
    else:
        tool.start(recipes)
    # A tool without a snapshot sees only what is written after it has connected.
    wait_until(
        lambda: write_marker(source) and tool.marker(), 180, f"{tool} to start", interval=0.5, found=tool.log_tail
    )
    wait_for_copy(tool, source)


def run_scenario(tool, recipes, shop, find_source, write_port, snapshot_fault, faults):
    """Start the tool, cause each fault between two schema changes while an application writes, and compare."""
    if not tool.takes_snapshot:
        start(tool, recipes, find_source(), snapshot_fault)
    shop.fill(find_source())
    with shop.writing(write_port):
        if tool.takes_snapshot:
            start(tool, recipes, find_source(), snapshot_fault)
        for fault in (*faults, tool.restart) if tool.tests_restart else faults:
            shop.change_schema(find_source())
            fault()
            shop.change_schema(find_source())
            shop.wait_for_commits()
            wait_for_copy(tool, find_source())
    wait_for_copy(tool, find_source())
    shop.assert_copied(find_source(), tool.rows())
