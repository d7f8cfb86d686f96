"""What a promotion does about a client whose lock holds up the candidate's applier."""

import logging

from kingbus_node.dbserver.managed.applier_blockers import ApplierWatch
from kingbus_node.dbserver.managed.base import ManagedServer
from kingbus_node.dbserver.managed.blockers import describe_sessions
from kingbus_node.dbserver.managed.status import PolledServer
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Text

logger = logging.getLogger(__name__)


class BlockedApplier:
    """Names such clients, and in a failover kills them, which it adds to the promotion's `warnings`."""

    def __init__(self, target: Address, server: ManagedServer, warnings: list[Text]) -> None:
        self._target = target
        self._warnings = warnings
        self._watch = ApplierWatch(server)

    def check(self, status: PolledServer, deadline: float, *, may_kill: bool) -> str:
        """Act on a poll of the candidate, and return what its applier waits for, or ''. Raises ServerError."""
        blockers = self._watch.blockers(status.gtids.executed)
        if blockers is None:
            return ""
        if may_kill and (ended := self._watch.end(blockers, deadline)):
            why = f"which {'blocked' if blockers.is_certain else 'may have blocked'} the applier of {self._target}"
            self._warnings.append(f"killed {describe_sessions(ended)}, {why}")
            for session in ended:  # the warning lists only the first few
                logger.warning("promotion: killed %s, %s", describe_sessions([session]), why)
        return f"its applier waits for {blockers} to be released"
