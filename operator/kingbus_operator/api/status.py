"""What the status of a BinlogCluster holds; like ``types`` for the spec, the one source of its fields."""

from __future__ import annotations

from typing import Literal

from pydantic import Field

from kingbus_operator.api.types import Model


class Condition(Model):
    """Kubernetes' standard condition."""

    type: str = Field(
        max_length=316,
        description="Ready, QuorumHealthy, SourceConnected, Progressing, Degraded, Protected, SourceRoutable or "
        "Archived.",
    )
    status: Literal["True", "False", "Unknown"] = Field(description="Whether it holds.")
    observed_generation: int | None = Field(
        default=None, description="The generation of the spec that this was said about."
    )
    last_transition_time: str = Field(
        description="When the status last changed.", json_schema_extra={"format": "date-time"}
    )
    reason: str = Field(max_length=1024, description="One word, for programs.")
    message: str = Field(max_length=32768, description="A sentence, for people.")


class SourceStatus(Model):
    """The link to the source, as the leader sees it."""

    endpoint: str | None = Field(default=None, description="The address that the leader is connected to, or tries.")
    state: str | None = Field(default=None, description="Connected, Connecting, Stopped or Refused.")
    semi_sync: bool | None = Field(default=None, description="Whether transactions are acknowledged to the source.")
    lag_seconds: float | None = Field(default=None, description="How far the cluster is behind the source.")


class GtidStatus(Model):
    """GTID sets, shortened when very long."""

    executed: str | None = Field(default=None, description="Transactions that the cluster holds or has held.")
    purged: str | None = Field(default=None, description="Those of them that it does not hold any more.")


class MemberStatus(Model):
    """One member."""

    pod: str = Field(description="Name of the pod.")
    role: str | None = Field(default=None, description="leader, follower, candidate, learner or unknown.")
    ready: bool = Field(default=False, description="Whether the pod is ready.")
    version: str | None = Field(default=None, description="The release of Kingbus that runs there.")
    volume: str | None = Field(default=None, description="Name of its PersistentVolume.")
    problem: str | None = Field(default=None, description="What keeps it from being ready.")
    index: int | None = Field(default=None, description="The last entry that is known to be durable there.")


class Status(Model):
    """What is."""

    observed_generation: int | None = Field(
        default=None, description="The generation of the spec that this status is about."
    )
    phase: str | None = Field(default=None, description="Pending, Running, Progressing, Degraded or Paused, in a word.")
    verdict: str | None = Field(default=None, description="Whether all is well, and what is not, in one sentence.")
    replicas: int | None = Field(default=None, description="Pods that there are.")
    ready_replicas: int | None = Field(default=None, description="Pods that are ready.")
    ready: str | None = Field(default=None, description="Ready pods of the wanted number, such as 3/3.")
    selector: str | None = Field(default=None, description="Label selector of the pods, for the scale subresource.")
    leader: str | None = Field(default=None, description="Name of the leader's pod.")
    term: int | None = Field(default=None, description="Raft's term.")
    current_image: str | None = Field(
        default=None, description="The image that all pods run; during an upgrade the old one."
    )
    source: SourceStatus | None = Field(default=None, description="The link to the source.")
    gtid: GtidStatus | None = Field(default=None, description="GTID sets.")
    connected_replicas: int | None = Field(default=None, description="Replicas that are connected to the cluster.")
    members: list[MemberStatus] | None = Field(default=None, max_length=32, description="The members.")
    cluster_id: str | None = Field(
        default=None, description="The cluster that the volumes belong to. While it is there, no other one begins."
    )
    certificate_ends: str | None = Field(
        default=None,
        description="When the pods' certificate ends. It is renewed a third of its life earlier.",
        json_schema_extra={"format": "date-time"},
    )
    last_recoverable_time: str | None = Field(
        default=None,
        description="With archive: up to when all that the cluster had is stored there. Renewed once a minute.",
        json_schema_extra={"format": "date-time"},
    )
    conditions: list[Condition] | None = Field(
        default=None,
        max_length=16,
        description="Ready, QuorumHealthy, SourceConnected, Progressing, Degraded; with source.failover Protected "
        "and SourceRoutable, with archive Archived.",
        json_schema_extra={"x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["type"]},
    )
