"""The JSON request bodies of the admin API, validated before a command runs. Their fields appear in audit lines,
so none may hold a secret.
"""

from typing import Annotated

from pydantic import AfterValidator, BaseModel, ConfigDict, Field, field_validator

from kingbus_node.cluster.members import MemberKind
from kingbus_node.store.entry import Json
from kingbus_node.util.addresses import MYSQL_PORT, RAFT_PORT, with_port


class Body(BaseModel):
    """The base of all request bodies."""

    model_config = ConfigDict(extra="forbid", frozen=True, defer_build=True)


_NodeAddress = Annotated[str, AfterValidator(lambda text: with_port(text, RAFT_PORT))]
_ServerAddress = Annotated[str, AfterValidator(lambda text: with_port(text, MYSQL_PORT))]


def _former_flag(current: str) -> bool:
    """Return a deprecated boolean field that means the same as the field `current`."""
    return Field(default=False, description=f"The former name of `{current}`.", json_schema_extra={"deprecated": True})


class BootstrapRequest(Body):
    """A request to bootstrap a cluster on this node. With a ``cluster_id`` it is safe to retry."""

    cluster_id: str | None = Field(
        default=None, pattern=r"^[A-Za-z0-9-]{1,64}$", description="The ID of the new cluster; null generates one."
    )
    disk: str | None = Field(
        default=None, pattern=r"^\d{1,19}$", description="Refuse unless this is the incarnation of the data directory."
    )
    voters: int = Field(
        default=1, ge=1, le=99, description="The number of voters to wait for before reading from the source; not 2."
    )
    force_new_cluster: bool = Field(
        default=False,
        description="Force a new cluster from this node's log after a majority is lost permanently. Entries that only "
        "other nodes had are lost.",
    )
    from_this_log: bool = _former_flag("force_new_cluster")
    from_archive: bool = Field(default=False, description="Restore the log from the archive after all disks are lost.")
    continue_archive: bool = Field(
        default=False,
        description="If `archive.url` holds binlogs, restore the log from them, and wait until an administrator names "
        "the source. Otherwise start with an empty log.",
    )
    archive: str | None = Field(
        default=None, pattern=r"^[A-Za-z0-9-]{1,64}$", description="The archive's name, if `archive.url` holds several."
    )

    @field_validator("voters")
    @classmethod
    def _reject_two_voters(cls, value: int) -> int:
        if value == 2:
            raise ValueError("expected 1, or at least 3: with two voters, the loss of either stops the cluster")
        return value


class NewMember(Body):
    """A node to add to the cluster. It receives the log first, and votes once it has caught up."""

    address: _NodeAddress = Field(description="The node's `raft.advertise`, as HOST:PORT.")
    name: str = Field(default="", description="The node's `node.name`. If empty, the node is asked for it.")
    role: MemberKind = Field(
        default="voter", description="A learner does not vote. A witness is a full voter with negative priority."
    )
    priority: int = Field(default=0, ge=-1000, le=1000, description="The highest priority is preferred as leader.")


class Transfer(Body):
    """A request to transfer leadership."""

    to: str | None = Field(default=None, description="The new leader's name; null chooses the best follower.")


class ReportedPlace(Body):
    """Where a node or a server runs."""

    host: str = Field(default="", max_length=253, description="The name of its machine; empty if that is not known.")
    zone: str = Field(default="", max_length=253, description="The name of its zone; empty if that is not known.")


class PlacementRequest(Body):
    """The places of the nodes and the managed servers, as the operator sees them. They replace the earlier ones."""

    places: dict[Annotated[str, Field(min_length=1, max_length=253)], ReportedPlace] = Field(
        max_length=1000,
        description="Each place, by the host in the node's Raft address or in the server's address, without the port. "
        "`placement` in the configuration takes precedence.",
    )


class SourceTls(Body):
    """TLS settings for the connection to the source."""

    mode: str = Field(description="As `source.tls.mode`. It may not be weaker than in the nodes' configuration files.")


class SourceRetry(Body):
    """The delays between attempts to connect to the source."""

    initial: float | str | None = Field(default=None, description="The first delay: seconds, or text such as 100ms.")
    max: float | str | None = Field(default=None, description="The longest delay: seconds, or text such as 10s.")


class _SourceSettings(Body):
    endpoints: list[str] | None = Field(default=None, description="HOST:PORT addresses, tried in this order.")
    flavor: str | None = Field(default=None, description="The required server type: auto, mysql or mariadb.")
    user: str | None = Field(default=None, description="The replication user on the source.")
    server_id: int | None = Field(default=None, description="The server ID with which Kingbus connects to the source.")
    semi_sync: bool | None = Field(default=None, description="Acknowledge transactions once a quorum has them on disk.")
    compression: list[str] | None = Field(
        default=None, description="The allowed algorithms in order of preference: zstd, zlib, uncompressed."
    )
    tls: SourceTls | None = Field(default=None, description="TLS settings for the connection.")
    start: str | None = Field(
        default=None, description="Where an empty log starts: earliest, current, a GTID set or FILE:POSITION."
    )
    retry: SourceRetry | None = Field(default=None, description="The delays between connection attempts.")

    def changes(self) -> dict[str, Json]:
        """Return the settings that the request contains."""
        return self.model_dump(exclude_none=True, exclude={"force", "accept_purged", "reset_log", "begin_anew"})


class SourceChanges(_SourceSettings):
    """Changes to the source settings, with values as in the configuration file. Omitted fields stay as they are."""

    forget_other_replicas: bool | None = Field(
        default=None,
        description="Forget the other semi-sync replicas, and acknowledge again. Refused while enough are connected.",
    )


class Switch(_SourceSettings):
    """A request to replicate from another server. Only ``endpoints`` is required."""

    endpoints: list[str] = Field(min_length=1, description="HOST:PORT addresses of the server, tried in this order.")
    force: bool = Field(default=False, description="Switch even if the server lacks transactions that are in the log.")
    accept_purged: bool = Field(
        default=False,
        description="Switch even if the server has purged transactions that are not in the log. They then count as "
        "executed and purged.",
    )
    reset_log: bool = Field(
        default=False, description="Reset the log: discard all binlogs, and start as a new cluster would."
    )
    begin_anew: bool = _former_flag("reset_log")


class Promotion(Body):
    """A request to promote a candidate to be the source."""

    to: _ServerAddress | None = Field(default=None, description="HOST:PORT; null chooses the best candidate.")
    accept_loss: bool = Field(default=False, description="Promote even if commits that clients saw may be lost.")
    dry_run: bool = Field(default=False, description="Return the steps without changing anything.")


class TakeoverRequest(Body):
    """A request to end a standby by promoting one of its servers."""

    to: _ServerAddress | None = Field(default=None, description="HOST:PORT; null chooses the best server.")
    application_stopped: bool = Field(
        default=False, description="Every client of the old source is stopped, so it need not be read-only."
    )
    accept_loss: bool = Field(
        default=False, description="Take over even if the old source is unreachable, or the server may lack rows."
    )
    dry_run: bool = Field(default=False, description="Return the obstacles and the steps without changing anything.")


class HandOverRequest(Body):
    """A request to fence the source, and to make the cluster a standby of `source.standby`."""

    dry_run: bool = Field(default=False, description="Only check the other cluster.")
    accept_loss: bool = Field(
        default=False, description="Reset the log if the other cluster has taken over without some of its transactions."
    )


class DrainRequest(Body):
    """A request to prepare a server for its shutdown."""

    server: _ServerAddress = Field(description="The server's HOST:PORT.")
    undo: bool = Field(default=False, description="End the drain without a restart.")


class RejoinRequest(Body):
    """A request to make a former source a replica of the cluster."""

    server: _ServerAddress = Field(description="The server's HOST:PORT.")
    provisioning: bool = Field(
        default=False,
        description="Only for `--rewind` and `--rebuild`, which are still working on the server: start replication, "
        "but do not check its server_id or unfence it.",
    )


class RejoinCheckRequest(Body):
    """A server that `kingbus source rejoin` has logged in to, in order to rewind or rebuild it."""

    server: _ServerAddress = Field(description="The server's HOST:PORT.")
    identity: str = Field(description="`uuid:` and its server_uuid; on MariaDB, `server_id:` and its server_id.")
    server_id: int = Field(ge=0, lt=2**32, description="Its server_id.")


class ErrantUpload(Body):
    """The query parameters that describe a file of errant transactions."""

    id: str = Field(pattern=r"^[0-9a-f]{12}$", description="the first 12 digits of the file's SHA-256")
    server: _ServerAddress = Field(description="the HOST:PORT of the server that has them")
    gtids: str = Field(description="their GTIDs")
    transactions: int = Field(ge=0, lt=2**63, description="their number")


class ComparisonRequest(Body):
    """The result of `kingbus replicas verify` on a candidate."""

    identity: str = Field(description="`uuid:` and its server_uuid; on MariaDB, `server_id:` and its server_id.")
    seconds: float = Field(ge=0, allow_inf_nan=False, description="How long ago the comparison began.")
    equal: bool = Field(description="Whether it equals the source. If not, it is no longer promotable.")
    clear_mark: bool = Field(default=False, description="If it is equal, forget that it may lack rows.")
    uncopied_accounts: list[Annotated[str, Field(max_length=500)]] | None = Field(
        default=None, max_length=100, description="In a standby: the source's accounts that do not work on it, and why."
    )


class PurgeRequest(Body):
    """A request to purge binlog files. It needs either ``to`` or ``before``."""

    to: str | None = Field(default=None, description="The oldest file to keep.")
    before: float | None = Field(
        default=None, allow_inf_nan=False, description="Purge the files that ended before this Unix time."
    )
    dry_run: bool = Field(default=False, description="Return the affected files and replicas without purging.")
    keep_archived: bool = Field(
        default=False, description="Delete only the copies on the disks, and keep serving the files from the archive."
    )


class RepairRequest(Body):
    """A request to repair a corrupt segment with a copy from another node."""

    segment: str = Field(
        pattern=r"^\d{20}\.log$", description="The segment's file name, as `POST /v1/verify` gives it."
    )
