"""Bootstrap three empty nodes with the commands of docs/tutorials/one-machine.md."""

from __future__ import annotations

import pytest
from support.manual.documents import blocks
from support.manual.shell import Shell

TUTORIAL = "docs/tutorials/one-machine.md"
(SETUP,) = blocks(TUTORIAL, "## One node")
"""The commands that prepare the source and run the node in the foreground."""
PREPARE, NODE = SETUP.rstrip().rsplit("\n", 1)


def own_addresses(shell: Shell) -> str:
    """Return the command that moves the first node's default addresses to the test's own network."""
    return f"export KINGBUS_ADMIN__LISTEN={shell.network}1:8080 KINGBUS_SERVE__LISTEN={shell.network}1:3308\n"


@pytest.mark.long
def test_bootstrap_three_nodes(shell: Shell) -> None:
    grow, _, bootstrap = blocks(TUTORIAL, "## Grow to three nodes")
    grow = own_addresses(shell) + grow
    shell.run(f"{PREPARE}\n{grow}")
    for number in (1, 2, 3):
        shell.wait(f"node {number} to answer", number, node=f"node-{number}")
    shell.run(bootstrap)
    shell.wait_voters(3)
    for number in (1, 2, 3):
        shell.wait(f"node {number} to serve", number, ready=True)
