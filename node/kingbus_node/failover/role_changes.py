"""The two ways in which a cluster changes its role: the takeover by a standby, and the hand-over that makes it one.

Both are promotions: they are recorded first, and any leader can finish them.
"""

from __future__ import annotations

from kingbus_node.failover.hand_over import HandOverCommand
from kingbus_node.failover.promotion import RequestPromotion, RunPromotion
from kingbus_node.failover.takeover import RequestedTakeover, TakeoverCommand
from kingbus_node.failover.topology import Topology
from kingbus_node.ingest.switch import SourceSwitcher


class RoleChanges:
    """The entry points for the admin API and for the controller's rounds."""

    def __init__(
        self,
        topology: Topology,
        switcher: SourceSwitcher,
        run_promotion: RunPromotion,
        request_promotion: RequestPromotion,
    ) -> None:
        self.take_over = TakeoverCommand(topology, run_promotion).run
        self.take_over_if_requested = RequestedTakeover(topology, request_promotion).check
        self.hand_over = HandOverCommand(topology, switcher, run_promotion).run
