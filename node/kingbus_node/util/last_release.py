"""The oldest release that may run beside this one, and what only that release still needs.

The first step of the next release is to raise `OLDEST`, and to delete the rest of this module.
"""

import re
from collections.abc import Mapping
from typing import Final

OLDEST: Final = (0, 6, 0)
UPGRADE_ADVICE: Final = "Stop all nodes, upgrade them, and start them again: see docs/tasks/upgrade.md"

FEATURE_FLAGS: Final = dict.fromkeys(("positions", "rejoin_key", "marked_dumps", "stall_causes", "audit"), "yes")
"""Entries of a greeting. Without them, 0.6.0 takes its peer for an older release."""

WITH_FINDINGS: Final = "findings"
"""The request of the health RPC. To any other, 0.6.0 responds without the findings."""

ARGUMENTS_BY_POSITION: Final = {
    "promote": ("to", "accept_loss", "dry_run"),
    "take_over": ("to", "accept_loss", "application_stopped", "dry_run"),
    "hand_over": ("dry_run", "accept_loss"),
    "drain": ("server", "undo"),
}
"""The order in which 0.6.0 forwards the fields of these requests, without their names."""


def is_too_old(version: str) -> bool:
    """Return whether a version such as ``0.5.0`` is from before `OLDEST`."""
    found = re.match(r"(\d+)\.(\d+)\.(\d+)", version)
    return found is not None and tuple(map(int, found.groups())) < OLDEST


def version_in(greeting: Mapping[str, str]) -> str:
    """Return the version of the node that has sent these entries. 0.6.0 states none, but is the first with a host."""
    return greeting.get("version") or ("0.6.0" if "hostname" in greeting else "0.5.0 or older")
