"""Keeps a standby cluster's own accounts apart from those that its servers get from the external source.

That source may create, change or drop an account of the same name, and its binlog repeats that on the cluster's
servers. So the cluster's accounts have a host part that no source uses. They keep it after the takeover.
"""

from collections.abc import Sequence
from typing import Final

STANDBY_HOST: Final = "_%"
"""Matches every client, as '%' does, and takes precedence over it at a login."""


def own_hosts(hosts: Sequence[str]) -> list[str]:
    """Return those host parts of one user's accounts that may be the cluster's."""
    return [STANDBY_HOST] if STANDBY_HOST in hosts else list(hosts)
