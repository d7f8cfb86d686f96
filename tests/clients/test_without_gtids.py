"""CDC tools read a source without GTIDs through a node, by file and position."""

from contextlib import closing

import pytest
from support.failover.testbed import MYSQL, MYSQL_8_0
from support.manual.compatibility import name_of
from support.testbeds.chain import NO_GTIDS

from clients.cdc_tools import Canal, Debezium
from clients.recipes import NODE_PASSWORD, Recipes, add_user, create_source_account
from clients.scenario import run_scenario, wait_for_copy
from clients.shop import Shop
from kingbus_node.demo.servers.managed import accounts

pytestmark = [pytest.mark.timeout(900), pytest.mark.thorough]


@pytest.mark.parametrize(("kind", "release"), [(Debezium, MYSQL), (Canal, MYSQL_8_0)], ids=["debezium", "canal"])
def test_tool_ends_with_the_sources_rows(kind, release, pool, tmp_path, works):
    source = pool.server(release, NO_GTIDS)
    source.sql(*accounts(source.binaries))
    shop, node = Shop(source), pool.node(source)
    create_source_account(source)
    add_user([node])

    def crash_node():
        node.kill()
        add_user([node.start()])  # start() writes a new users file

    def restart_tool():
        """Without GTIDs, Debezium cannot resume from an offset just before a schema change that it has recorded."""
        for _ in range(2):  # it has stored the offset of the first marker before it delivers the second
            wait_for_copy(tool, source)
        tool.restart()

    with closing(kind(pool, source, tmp_path)) as tool:
        faults = (crash_node, restart_tool) if tool.tests_restart else (crash_node,)
        tool.tests_restart = False
        run_scenario(tool, Recipes(node.port, NODE_PASSWORD), shop, lambda: source, source.port, None, faults)
    works(str(tool), "a source without GTIDs", name_of(source))
