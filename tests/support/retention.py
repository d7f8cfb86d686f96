"""A retention controller whose inputs a test chooses."""

from types import SimpleNamespace

from kingbus_node.retention.controller import INTERVAL, NO_ARCHIVE, RetentionController

_NOTHING_TO_KEEP = {
    "source_clock": lambda _: None,
    "required_indexes": tuple,
    "resumable_readers": tuple,
    "fetch_disconnected": lambda: None,
    "capacity": lambda: None,
    "leader_start": lambda: 0,
    "archived_index": lambda: NO_ARCHIVE,
    "is_archived": lambda _: True,
}


def retention_controller(log, cluster, policy, interval=INTERVAL, **methods) -> RetentionController:
    """Return a controller with no readers and no archive, except for the given `methods` of its inputs."""
    assert methods.keys() <= _NOTHING_TO_KEEP.keys()
    inputs = SimpleNamespace(**_NOTHING_TO_KEEP | methods)
    return RetentionController(
        log, cluster, policy, clock=inputs.source_clock, readers=inputs, disks=inputs, archive=inputs, interval=interval
    )
