"""The response to `kingbus init`. It is apart from `views`, so that `restore` need not import failover for it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class BootstrapResult:
    """The result of bootstrapping a cluster."""

    cluster_id: str
    disk: str
    fetching: bool = False
    warnings: Sequence[str] = ()
    progress: str = ""
