"""Points the leader Service at the elected node's pod, so that replicas reach the leader by name.

The leader sends one conditional PATCH once the first entry of its term is committed. The patch records the Raft term in
an annotation, so a delayed leader, such as one that was paused, cannot overwrite a later leader's update:

1. Read the Service and its term.
2. If that term is higher than ours, this node has been deposed. Stop.
3. Otherwise patch the selector and term, on condition that the resourceVersion is unchanged.
4. After a conflict or any other failure, start again with backoff, for as long as this node leads.

This relies only on Raft's election safety: a term has at most one leader (Ongaro's dissertation, section 3.4), so terms
put leaders in a total order.
"""

import logging
import os
from collections.abc import Mapping

from kingbus_node.cluster.leader_term import LeaderTerm
from kingbus_node.cluster.leader_thread import LeaderThread
from kingbus_node.kube.api import ApiError, Json, ServiceApi
from kingbus_node.util.backoff import Backoff

logger = logging.getLogger(__name__)

TERM_ANNOTATION = "kingbus.io/term"
POD_NAME_LABEL = "statefulset.kubernetes.io/pod-name"
MANAGER = "kingbus-leader"

_MIN_BACKOFF = 0.05
_MAX_BACKOFF = 1.0


class LeaderService:
    """Points the Service named `service` at `pod` when this node is elected. The caller runs `thread`."""

    def __init__(self, services: ServiceApi, service: str, pod: str) -> None:
        self._services = services
        self._service = service
        self._pod = pod
        self.thread = LeaderThread("leader-service", self._update)

    @classmethod
    def in_pod(cls, environ: Mapping[str, str] = os.environ) -> LeaderService | None:
        """Create an instance from the pod's environment, or return None if there is no leader Service."""
        service = environ.get("KINGBUS_LEADER_SERVICE")
        pod = environ.get("POD_NAME")
        services = ServiceApi.in_pod(environ)
        if not service or not pod or services is None:
            return None
        return cls(services, service, pod)

    def _update(self, leader_term: LeaderTerm) -> None:
        """Retry until the Service selects this pod or has a later term, and then wait for the end of this term."""
        backoff = Backoff(_MIN_BACKOFF, _MAX_BACKOFF)
        details = {"service": self._service, "term": leader_term.term}
        while not self.thread.is_over(leader_term):
            try:
                is_selected = select_pod(self._services, self._service, self._pod, leader_term.term)
            except ApiError as error:
                wait = backoff.next()
                logger.log(
                    logging.INFO if error.conflict else logging.WARNING,
                    "could not update the leader Service; retrying",
                    extra={**details, "error": str(error), "seconds": round(wait, 2)},
                )
                self.thread.wait(leader_term, wait)
                continue
            if is_selected:
                logger.info("the leader Service now selects this pod", extra=details)
            else:
                logger.warning("the leader Service already selects a later leader", extra=details)
            self.thread.wait(leader_term)


def select_pod(services: ServiceApi, service: str, pod: str, term: int) -> bool:
    """Point the Service at `pod`, the leader of `term`. Return False if a later leader has set it. Raises ApiError."""
    found = services.get(service)
    metadata = found.get("metadata")
    spec = found.get("spec")
    if not isinstance(metadata, dict) or not isinstance(spec, dict):
        raise ApiError(0, f"the Kubernetes API returned an invalid Service {service}")
    annotations = metadata.get("annotations") or {}
    known = term_of(annotations)
    selector = {POD_NAME_LABEL: pod}
    if known > term:
        return False
    if known == term and spec.get("selector") == selector:
        return True
    change: Json = {"op": "add", "path": "/spec/selector", "value": selector}
    services.patch(service, [*term_patch(metadata, term), change], MANAGER)
    return True


def term_patch(metadata: Json, term: int) -> list[Json]:
    """Return the patch operations that require an unchanged resourceVersion and record `term`."""
    operations: list[Json] = [
        {"op": "test", "path": "/metadata/resourceVersion", "value": metadata.get("resourceVersion")}
    ]
    if not metadata.get("annotations"):
        operations.append({"op": "add", "path": "/metadata/annotations", "value": {}})
    escaped = TERM_ANNOTATION.replace("/", "~1")  # RFC 6901, section 3
    operations.append({"op": "add", "path": f"/metadata/annotations/{escaped}", "value": str(term)})
    return operations


def term_of(annotations: Mapping[str, object]) -> int:
    """Return the Raft term of the leader that last patched an object, from its annotations; -1 if there is none."""
    try:
        return int(str(annotations.get(TERM_ANNOTATION)))
    except ValueError:
        return -1
