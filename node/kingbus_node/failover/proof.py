"""The verdict whether a server is a faithful copy of the source, in pure functions.

A promotion, a takeover by command or from a file, a rolling update and their dry runs all get it from
`Observation.verdict`. What is unknown is not proved. A faithful copy:

1. has the source's rows. A comparison has shown that (`cluster.proofs`), and nothing has put it in doubt since: no sign
   of a skipped row (`doubts`), and no statement whose values each server makes up by itself.
2. behaves as the source does (`dbserver.behaviour`). A variable that can be set is no obstacle, because the leader
   carries it over (`behaviour_watch`), at the latest just before it opens the server.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from kingbus_node.binlog.table_names import TableName
from kingbus_node.cluster.proofs import altered_since, find_proof
from kingbus_node.dbserver.behaviour.compare import Difference, compare_behaviour, describe_obstacles
from kingbus_node.failover.protection import OTHER_CLUSTERS_SOURCE, against_options
from kingbus_node.store.behaviour import Behaviour
from kingbus_node.store.metadata import AlteredTable, Basis, Metadata
from kingbus_node.store.state import LogState
from kingbus_node.util.addresses import Address
from kingbus_node.util.listing import list_some
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import suggest

_UNSTATED: Final = "source_settings"


@dataclass(frozen=True, slots=True)
class Verdict:
    """Why a server is not known to be a faithful copy. The texts follow its address."""

    doubt: Text | None = None  # it may lack rows. Only --accept-loss promotes such a server
    obstacles: Sequence[Text] = ()  # no option of a promotion overrides these


@dataclass(frozen=True, slots=True)
class ComparisonAttempt:
    """The leader's last attempt to compare a server, unless it has had a result."""

    is_running: bool = False
    error: Text = ""  # of the last one that has failed
    failures: int = 0  # in a row
    retry_at: float = 0.0  # as `time.monotonic`


def why_uncompared(state: LogState, endpoint: Address, identity: str, attempt: ComparisonAttempt) -> Text | None:
    """Return which comparison a server lacks, and what happens next; None if it lacks none."""
    proof = find_proof(state.metadata, endpoint, identity)
    if proof is None:
        lack = "has not been compared with the source yet"
    elif tables := altered_since(state.metadata, proof):
        lack = f"has not been compared since ALTER TABLE made up values in {_describe_tables(tables)}"
    else:
        return None
    if options := against_options(state):
        command = suggest("replicas verify", endpoint, *options)
        return Message(f"{lack}: run ", command, ". ", OTHER_CLUSTERS_SOURCE.removesuffix("."))
    if attempt.error:
        return Message(f"{lack}. The leader keeps trying: ", attempt.error)
    return f"{lack}. The leader {'is comparing it now' if attempt.is_running else 'compares it once it has caught up'}"


def _describe_tables(tables: Sequence[AlteredTable]) -> str:
    if not all(one.table for one in tables):
        return "some tables"
    return list_some([str(TableName(one.database, one.table)) for one in tables])


def is_inherited(metadata: Metadata, endpoint: Address, identity: str) -> bool:
    """Return whether a server could take over before the upgrade to proofs, and has not been compared since."""
    proof = find_proof(metadata, endpoint, identity)
    return proof is not None and proof.basis is Basis.UPGRADE


def why_behaves_otherwise(
    source: Behaviour, copy: Behaviour, refusals: Mapping[str, str], accepted: Collection[str], *, excuses_unknown: bool
) -> list[Text]:
    """Return the differences that the leader cannot end by itself. `refusals`: see `BehaviourPoll`."""
    differences = [one for one in compare_behaviour(source, copy, accepted) if not (excuses_unknown and one.is_unknown)]
    reasons = describe_refusals(differences, refusals)
    if obstacles := describe_obstacles(differences):
        reasons.append(obstacles)
    return reasons


def why_behaviour_unstated(cluster: Address, accepted: Collection[str]) -> Text | None:
    """Return the doubt about the servers of a standby, if the other `cluster` does not state its source's behaviour."""
    if _UNSTATED in accepted:
        return None
    return (
        f"may behave otherwise than the source, because the cluster at {cluster} does not state the source's settings, "
        f"as one without failover cannot. To rely on those from the time of the fill, add {_UNSTATED} to "
        "source.failover.accept_differences"
    )


def describe_refusals(differences: Iterable[Difference], refusals: Mapping[str, str]) -> list[Text]:
    """Return a phrase for each of the source's values that a server has refused, to follow its address."""
    return [
        f"{one.describe()}. The leader could not set that: {refusals[one.name]}. If the difference is deliberate, add "
        f"{one.name} to source.failover.accept_differences"
        for one in differences
        if one.name in refusals
    ]
