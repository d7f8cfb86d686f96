"""Restarts nodes one at a time, the leader last, and only while the others keep the quorum."""

import contextlib
from collections.abc import Callable, Collection, Sequence
from typing import Final

from kingbus_node.api.cluster import Status
from kingbus_node.api.connection import AdminError
from kingbus_node.api.obstacles import leader_obstacle, node_obstacles
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.jobs.cluster_files.apply.machine import UNDO
from kingbus_node.jobs.cluster_files.apply.nodes import DirectoryNode, first_status
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import suggest
from kingbus_node.util.waiting import polling

_TIMEOUT: Final = 300.0
_SOURCE_TIMEOUT: Final = 30.0
_INTERVAL: Final = 0.2
_AGAIN: Final = Message("The new files are installed. Run ", suggest("config apply"), " again")


def voters(status: Status | None, *, or_joining: bool = False) -> set[str]:
    """Return the names of the members that vote, and with `or_joining` of those that will once they have caught up."""
    members = status.members if status else ()
    names = {one.name for one in members if not one.joining and one.role != "learner"}
    if or_joining:
        names |= {one.name for one in members if one.joining}
    return names


def keeps_quorum(all_voters: Collection[str], name: str, absent: Collection[str]) -> bool:
    """Return whether a majority remains without the node `name` and those `absent`. A single voter has no choice."""
    left = set(all_voters) - {name, *absent}
    return name not in all_voters or len(all_voters) == 1 or 2 * len(left) > len(all_voters)


def restart_rank(status: Status | None, name: str) -> tuple[bool, bool]:
    """Return a node's place in the order of restarts. One that is out of contact comes first: the quorum does not miss
    it, and needs it back before another can go. The leader comes last.
    """
    if status is None:  # no node responds, so all rank alike
        return True, False
    is_in_contact = name not in node_obstacles(status, 0)
    return is_in_contact, name == status.leader


class RollingRestart:
    """A restart of some of `nodes`. `down`: the names of the nodes that are known not to run."""

    def __init__(self, nodes: Sequence[DirectoryNode], down: Collection[str], observer: Observer) -> None:
        self._nodes = nodes
        self._down = down
        self._observer = observer
        self._status: Status | None = None
        self._committed: int | None = None

    def run(self, reasons: dict[str, str]) -> None:
        """Restart each node that has a reason under its name. Raises OperationError."""
        pending = [node for node in self._nodes if node.name in reasons]
        self._observe()
        was_connected = self._is_connected()
        while pending:
            self._observe()
            node = min(pending, key=lambda node: restart_rank(self._status, node.name))
            pending.remove(node)
            self._restart(node, reasons[node.name])
        # Give the cluster time to reconnect to its source. If it does not, that is no failure: status shows why.
        if was_connected:
            self._wait(lambda: "" if self._is_connected() else "not connected", _SOURCE_TIMEOUT)

    def _restart(self, node: DirectoryNode, reason: str) -> None:
        """Restart one node once the quorum can spare it, and wait until it has caught up. A leader first hands over."""
        assert node.delivery is not None
        known = voters(self._status, or_joining=True)
        is_needed = node.name in known and len(known) > 1  # it counts for the quorum of other nodes
        # Nodes that do not run will not return by themselves, so refuse at once instead of waiting for them.
        if (down := known & set(self._down)) and not keeps_quorum(known, node.name, down):
            raise OperationError(
                f"{node.label} must restart {reason}, but the cluster would lose its quorum while "
                f"{', '.join(sorted(down))} is down",
                Reason.CLUSTER,
                advice=Message(_AGAIN, " once it is back"),
            )
        is_unknown = self._status is None and len(self._nodes) > 1  # no node responds, so this one may be needed
        if (is_needed or is_unknown) and (obstacle := self._wait(lambda: self._quorum_obstacle(node.name), _TIMEOUT)):
            raise OperationError(
                Message(f"{node.label} must restart {reason}, but ", obstacle),
                Reason.CLUSTER,
                advice=Message(
                    _AGAIN, ". If the cluster cannot recover without the change, run `systemctl restart kingbus` there"
                ),
            )
        self._observer.check_interrupt()
        if is_needed and self._status and node.name == self._status.leader:
            self._observer.step(f"Transfer leadership away from {node.label}")
            try:
                node.client().transfer_leadership()
            except AdminError as error:
                self._observer.note(Message(error, ". The node tries again when it stops."))
        self._observer.step(f"Restart {node.label} {reason}")
        node.delivery.machine.restart()
        node.delivery.note_started()
        if obstacle := self._wait(lambda: self._return_obstacle(node, is_member=node.name in known), _TIMEOUT):
            raise OperationError(Message(f"{node.label} has restarted, but ", obstacle), Reason.CLUSTER, advice=UNDO)

    def _observe(self) -> None:
        """Read the cluster's status again, from a node that knows a leader if there is one."""
        self._status = first_status(node.client() for node in self._nodes if node.urls and node.name not in self._down)

    def _wait(self, find_obstacle: Callable[[], Text], seconds: float) -> Text:
        """Wait until there is no obstacle, and return the last one."""
        obstacle: Text = ""
        self._committed = None
        for _ in polling(seconds, _INTERVAL, self._observer.check_interrupt):
            self._observe()
            if not (obstacle := find_obstacle()):
                break
        return obstacle

    def _lagging(self) -> dict[str, str]:
        """Return the members that are out of contact or lack what was committed when this wait began, each with why."""
        assert self._status is not None  # it has a leader
        if self._committed is None:  # a fixed target, because under load the followers always trail the newest commit
            self._committed = self._status.commit_index
        return node_obstacles(self._status, self._committed)

    def _quorum_obstacle(self, name: str) -> str:
        """Return why the cluster cannot spare the node `name` now, or ''."""
        if obstacle := leader_obstacle(self._status):
            return obstacle
        lagging = self._lagging()
        for node in (node for node in self._nodes if node.name not in (name, *lagging, *self._down)):
            # Ask each node itself too: the leader may not know yet that one has come back with an empty disk.
            with contextlib.suppress(AdminError):
                own = node.ask_status()
                if own.role == "learner" or own.commit_index < (self._committed or 0):
                    lagging[node.name] = f"{node.name} is catching up"
        if keeps_quorum(voters(self._status), name, lagging):
            return ""
        return ", ".join(lagging.values()) or "the other voters are no majority"

    def _return_obstacle(self, node: DirectoryNode, *, is_member: bool) -> Text:
        """Return why a restarted node is not back yet, or ''. It must respond, and a member must have caught up."""
        try:
            node.status = node.ask_status()
        except AdminError as error:
            return Message(error)
        if not is_member:  # it is no voter and is not joining, so the quorum does not wait for it
            return ""
        return leader_obstacle(self._status) or self._lagging().get(node.name, "")

    def _is_connected(self) -> bool:
        return self._status is not None and self._status.source.state == "connected"
