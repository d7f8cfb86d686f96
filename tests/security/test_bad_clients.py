"""While clients abuse a node's MySQL port, the node keeps serving others, in bounded memory."""

from collections.abc import Sequence
from pathlib import Path

import pytest
from support.testbeds.fixtures import Pool

from kingbus_node.binlog.constants import Flavor
from security.bad_clients import ABUSES, Abuse
from security.client_checks import run_abuse, start_chain

pytestmark = pytest.mark.exec_nodes


@pytest.mark.parametrize(
    ("flavor", "harms"), [(Flavor.MYSQL, ABUSES[::2]), (Flavor.MARIADB, ABUSES[1::2])], ids=list(Flavor)
)
@pytest.mark.long(but="mysql")
def test_abusive_clients_do_not_block_other_clients(
    pool: Pool, flavor: Flavor, harms: Sequence[Abuse], tmp_path: Path
) -> None:
    """Each flavour gets half of the abuses. `make hostile` runs all of them on both."""
    chain = start_chain(pool, flavor, tmp_path)
    for abuse in harms:
        run_abuse(chain, abuse)
    chain.workload.small(3)
    chain.wait_node()
