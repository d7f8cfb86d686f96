"""Reads and changes `Metadata.proofs`: the evidence that a managed server has the source's rows.

The source is the measure, so it has a proof too, and keeps it when it is replaced. `failover.proof` has the verdict.
"""

from collections.abc import Mapping

from kingbus_node.cluster.filtered_replicas import replica_id
from kingbus_node.store.metadata import AlteredTable, Basis, Changes, Metadata, Proof


def read_proofs(metadata: Metadata) -> Mapping[str, Proof]:
    """Return the proofs by address. In a log from before they were recorded, the servers that could take over keep that
    right until their first comparison.
    """
    if metadata.proofs is not None:
        return metadata.proofs
    if metadata.settings.standby and not metadata.known_sources:  # a new standby has always needed a comparison
        return {server: Proof(last.identity, Basis.UPGRADE) for server, last in metadata.comparisons.items()}
    if metadata.writable is None:  # failover has not been on
        return {}
    servers = (*metadata.channels, *(known.address for known in metadata.known_sources.values()))
    return dict.fromkeys(servers, Proof("", Basis.UPGRADE))


def find_proof(metadata: Metadata, server: object, identity: str) -> Proof | None:
    """Return the proof of the server at this address, unless it is that of another `ServerIdentity.key`."""
    proof = read_proofs(metadata).get(str(server))
    return proof if proof is not None and proof.identity in ("", identity) else None


def altered_since(metadata: Metadata, proof: Proof) -> list[AlteredTable]:
    """Return the tables that may have got other values than the source's since the proof."""
    return [table for table in metadata.altered_tables.tables if table.number > proof.altered]


def is_proved(metadata: Metadata, server: object, identity: str) -> bool:
    """Return whether a server's rows were compared, and the log has no later statement that could make them differ."""
    proof = find_proof(metadata, server, identity)
    return proof is not None and proof.basis is not Basis.UPGRADE and not altered_since(metadata, proof)


def has_proof(metadata: Metadata, replica: str) -> bool:
    """Return whether the server with this `replica_id` has a proof."""
    return any(replica_id(proof.identity) == replica for proof in (metadata.proofs or {}).values())


def without_proof(metadata: Metadata, replica: str) -> Changes:
    """Return the change for a server whose data can no longer be trusted, or has been replaced."""
    if metadata.proofs is None:
        return {}
    return Metadata.proofs.to({at: one for at, one in metadata.proofs.items() if replica_id(one.identity) != replica})
