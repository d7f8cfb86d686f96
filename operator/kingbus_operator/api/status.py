"""The model of a BinlogCluster's status."""

from typing import Literal

from pydantic import Field

from kingbus_operator.api.types import Model


class Condition(Model):
    """Kubernetes' standard condition."""

    type: str = Field(
        max_length=316,
        description="Ready, QuorumHealthy, SourceConnected, Progressing, Degraded, Protected, SourceRoutable, "
        "SurvivesHostLoss, Filled, Archived, Healthy, Reconciling or Stalled.",
    )
    status: Literal["True", "False", "Unknown"] = Field(description="True, False or Unknown.")
    observed_generation: int | None = Field(
        default=None, description="The generation of the spec that this condition describes."
    )
    last_transition_time: str = Field(
        description="When the status last changed.", json_schema_extra={"format": "date-time"}
    )
    reason: str = Field(max_length=1024, description="A machine-readable reason.")
    message: str = Field(max_length=32768, description="A human-readable explanation.")


class SourceStatus(Model):
    """The connection to the source, as the leader reports it."""

    endpoint: str | None = Field(default=None, description="The address that the leader is connected or connecting to.")
    state: str | None = Field(default=None, description="Connected, Connecting, Stopped or Refused.")
    semi_sync: bool | None = Field(default=None, description="Whether transactions are acknowledged to the source.")
    lag_seconds: float | None = Field(default=None, description="Replication lag behind the source, in seconds.")
    failover_seconds: float | None = Field(
        default=None,
        description="For how long writes would stop if the source crashed now, in seconds. It is an estimate, and "
        "small changes are not shown.",
    )


class GtidStatus(Model):
    """GTID sets, shortened when very long."""

    executed: str | None = Field(
        default=None, description="Transactions that the cluster has received, including purged ones."
    )
    purged: str | None = Field(default=None, description="Transactions that the cluster has purged.")
    position: str | None = Field(
        default=None, description="The end of the log as FILE:POSITION, while the source has no GTIDs."
    )


class BackupStatus(Model):
    """A complete backup in the archive."""

    id: str | None = Field(default=None, description="Its id, as `kingbus backup list` shows it.")
    time: str = Field(description="When it began.", json_schema_extra={"format": "date-time"})


class MemberStatus(Model):
    """One member."""

    pod: str = Field(description="Name of the pod.")
    role: str | None = Field(default=None, description="leader, follower, candidate, learner or unknown.")
    ready: bool = Field(default=False, description="Whether the pod is ready.")
    version: str | None = Field(default=None, description="The Kingbus version that the pod runs.")
    volume: str | None = Field(default=None, description="Name of its PersistentVolume.")
    problem: str | None = Field(default=None, description="Why the pod is not ready.")
    index: int | None = Field(
        default=None, description="Index of the last log entry known to be durable on this member."
    )


class ServerStatus(Model):
    """One database server, as the leader reports it."""

    server: str = Field(description="Its address.")
    role: str = Field(description="Source, Candidate, ReadReplica, or FormerSource until it replicates again.")
    state: str = Field(description="Up, Detached (it does not replicate), Down, Refused or Unknown.")
    lag_seconds: float | None = Field(
        default=None, description="How far a replica is behind the source, in seconds. Updated once a minute."
    )
    takes_reads: bool = Field(default=False, description="Whether the Service <name>-read leads to it.")
    problem: str | None = Field(default=None, description="Why it does not answer, or cannot be promoted.")


class SourceChangeStatus(Model):
    """The last promotion."""

    type: str = Field(description="Failover or Switchover.")
    time: str = Field(description="When it happened.", json_schema_extra={"format": "date-time"})
    former: str = Field(description="The address of the former source.")
    to: str = Field(description="The address of the new source.")
    reason: str | None = Field(default=None, description="For a failover: what was wrong with the former source.")
    rejoined: bool = Field(default=False, description="Whether the former source has become a replica since.")


class RejoinStatus(Model):
    """The last attempt to bring a former source back without a command."""

    server: str = Field(description="Its address.")
    promotion: int = Field(description="The number of the promotion that replaced it.")
    state: str = Field(description="Waiting, Running, Failed (it is retried), Refused, Rejoined, Rewound or Left.")
    message: str | None = Field(default=None, description="The outcome, and after a refusal what to do.")


class SavedErrantStatus(Model):
    """The errant transactions that were saved before an automatic rewind."""

    id: str = Field(description="The id for `kubectl kingbus source errant`.")
    server: str = Field(description="The address of the former source.")
    message: str = Field(description="How many there are, and where.")


class PlacedMemberStatus(Model):
    """A node or a managed server, and where it runs."""

    name: str | None = Field(default=None, description="The node's pod, or the server's address.")
    host: str | None = Field(default=None, description="Its Kubernetes node, if that is known.")
    zone: str | None = Field(default=None, description="The zone of that Kubernetes node, if it is known.")


class PlacementStatus(Model):
    """Where the pods run. The condition SurvivesHostLoss says what to move."""

    survives: str = Field(
        description="The largest loss after which writes go on: Zone, Host, Process, Nothing or Unknown."
    )
    members: list[PlacedMemberStatus] | None = Field(
        default=None, max_length=64, description="The nodes and the managed servers."
    )


class Status(Model):
    """The observed state of a BinlogCluster."""

    observed_generation: int | None = Field(
        default=None, description="The generation of the spec that this status describes."
    )
    applied_generation: int | None = Field(
        default=None, description="The last generation of the spec that the cluster's leader has put into effect."
    )
    phase: str | None = Field(default=None, description="Pending, Running, Progressing, Degraded or Paused.")
    verdict: str | None = Field(default=None, description="A one-line health summary.")
    replicas: int | None = Field(default=None, description="Number of pods.")
    ready_replicas: int | None = Field(default=None, description="Number of ready pods.")
    ready: str | None = Field(default=None, description="Ready pods out of the desired number, such as 3/3.")
    selector: str | None = Field(default=None, description="Label selector of the pods, for the scale subresource.")
    leader: str | None = Field(default=None, description="Name of the leader's pod.")
    term: int | None = Field(default=None, description="The current Raft term.")
    current_image: str | None = Field(
        default=None, description="The image that all pods run; during an upgrade the old one."
    )
    source: SourceStatus | None = Field(default=None, description="The connection to the source.")
    servers: list[ServerStatus] | None = Field(
        default=None, max_length=32, description="With failover: the database servers."
    )
    last_source_change: SourceChangeStatus | None = Field(
        default=None, description="With failover: the last failover or switchover."
    )
    placement: PlacementStatus | None = Field(
        default=None, description="Where the nodes and the servers run, and which losses the cluster survives."
    )
    gtid: GtidStatus | None = Field(default=None, description="GTID sets.")
    connected_replicas: int | None = Field(default=None, description="Number of replicas connected to the cluster.")
    members: list[MemberStatus] | None = Field(default=None, max_length=32, description="The members.")
    cluster_id: str | None = Field(
        default=None,
        description="Id of the cluster that the volumes belong to. While it is set, no other cluster is bootstrapped.",
    )
    certificate_ends: str | None = Field(
        default=None,
        description="When the pods' certificate expires. It is renewed when a third of its lifetime is left.",
        json_schema_extra={"format": "date-time"},
    )
    last_recoverable_time: str | None = Field(
        default=None,
        description="With an archive: the latest time that point-in-time recovery can reach. Updated once a minute.",
        json_schema_extra={"format": "date-time"},
    )
    last_backup: BackupStatus | None = Field(
        default=None, description="The newest backup in the archive, whether archive.backups or a person took it."
    )
    rejoins: list[RejoinStatus] | None = Field(
        default=None, max_length=32, description="With source.failover.rejoin: the last attempt for each server."
    )
    saved_errant: list[SavedErrantStatus] | None = Field(
        default=None, max_length=32, description="The newest saved errant transactions, until they are dismissed."
    )
    conditions: list[Condition] | None = Field(
        default=None,
        max_length=16,
        description="Ready, QuorumHealthy, SourceConnected, Progressing, Degraded, SurvivesHostLoss, Healthy, "
        "Reconciling and Stalled. With source.failover also Protected and SourceRoutable, with its autoFill also "
        "Filled, and with an archive also Archived. With source.standby also Standby, and after the takeover "
        "LateCommits.",
        json_schema_extra={"x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["type"]},
    )
