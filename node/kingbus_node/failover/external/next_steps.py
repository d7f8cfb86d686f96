"""Pure functions that say what the user has left to do after a takeover or a hand-over."""

from collections.abc import Iterator
from typing import Final

from kingbus_node.api.standby import Takeover
from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.external_source import External, ExternalServer, way_back_statements
from kingbus_node.failover.external.standby import (
    HAND_OVER_THERE,
    read_only_statement,
    refuses_all_writes,
)
from kingbus_node.failover.observation import Observation
from kingbus_node.failover.protection import OTHER_CLUSTERS_SOURCE, against_options, rebuild_command
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import suggest

MOVE_PAGE: Final = "docs/tasks/move-a-database.md"
_WAY_BACK_USER: Final = "way_back"


def steps_after_takeover(seen: Observation, takeover: Takeover, found: External | None) -> Iterator[Text]:
    """Yield how to keep the old source from taking writes, and how to prepare the way back."""
    former = takeover.former
    is_cluster = takeover.from_cluster
    if not takeover.confirmed:
        yield f"The log ends at {takeover.log_end or 'its start'}. Whatever {former} has committed after that is lost."
        yield (
            "The old site does not know of this takeover, and comes back writable. Before its network returns, stop "
            "the applications there, and close its database port to them."
        )
        if is_cluster:
            yield f"As soon as you reach it, run {HAND_OVER_THERE} in its cluster."
            return
    elif is_cluster:
        return
    if not isinstance(found, ExternalServer) or not refuses_all_writes(seen, found):
        yield f"Keep {former} from taking writes: run {read_only_statement(seen)} there."
    yield f"Make {former} read-only in its own configuration too, or a restart opens it again."
    yield Message(
        f"To be able to go back, make {former} a replica of this cluster. Create a user with ",
        suggest("users add", _WAY_BACK_USER),
        f", and run there, with that user's password: {_replication_statements(seen)}",
    )


def _replication_statements(seen: Observation) -> str:
    node = next((at for at, is_up in sorted(seen.nodes.items(), key=str) if is_up), Address("NODE", 3306))
    dialect = Dialect.of(seen.metadata.source.version)
    needs_tls = seen.config.serve.tls.cert is not None or seen.config.source.tls.is_required  # as new users then do
    return way_back_statements(dialect, node, _WAY_BACK_USER, tls=needs_tls)


def rewind_steps(seen: Observation) -> Iterator[Text]:
    """Yield how to get the discarded transactions off the servers."""
    servers = [one for one in seen.config.source.servers if str(one) in seen.metadata.unrewound.servers]
    if not servers:
        return
    if seen.config.source.failover.rejoin == "rewind":
        yield Message("Kingbus now saves and undoes them on each server. ", suggest("status"), " says what is left.")
        return
    for server in servers:
        command = suggest("source rejoin", server, "--rewind", *against_options(seen.state))
        yield Message("Run ", command)
    yield OTHER_CLUSTERS_SOURCE


def rebuild_steps(seen: Observation) -> Iterator[Text]:
    yield f"The cluster at {seen.source} has purged binlogs that the servers need, so they cannot be rewound."
    for server in seen.config.source.servers:
        yield Message("Run ", rebuild_command(server, seen.state))
    yield OTHER_CLUSTERS_SOURCE
