"""The cluster metadata: small values that STATE entries replicate. `Metadata` declares each stored key and its type.

Names and JSON forms are part of the log's format. A change names only the keys that it replaces, so those that this
release does not know are kept.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum, auto
from functools import cache
from typing import Any, Literal, NamedTuple, Self, get_args, get_type_hints, overload

from kingbus_node.api.failover import AutomaticRejoin, LastFailover, SavedErrant
from kingbus_node.api.placement import Place
from kingbus_node.api.standby import Takeover
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.position import GTIDS_ON
from kingbus_node.store.behaviour import Behaviour
from kingbus_node.store.entry import Json
from kingbus_node.util.typed_json import decode, encode

type Changes = dict[str, Json]
"""The JSON of a STATE entry. Build it with `Key.to`."""


@dataclass(frozen=True, slots=True)
class StoredSource:
    """The server whose binlogs the log holds. Its fields are empty until one has been reached."""

    flavor: str = ""
    version: str = ""
    identity: str = ""
    server_id: int = 0
    server_uuid: str = ""
    checksum: str = ""
    row_metadata: str = ""
    clusters: str = ""  # the Kingbus clusters that its data has passed through
    since_file: int = 0  # the id of the first file from it. A crash can leave the metadata without that file
    inherited: str | None = None  # MariaDB: the log's GTID state before this source. Release 0.1.0 omits it
    # The next two are only for MariaDB Galera. They are not part of `identity`, which earlier releases compare.
    member: str = field(default="", metadata={"sparse": True})  # see `ServerIdentity.member`
    group: str = field(default="", metadata={"sparse": True})  # the UUID of its cluster

    @property
    def key(self) -> str:
        """The server's `ServerIdentity.key`."""
        return with_member(self.identity, self.member)


def with_member(identity: str, member: str) -> str:
    return f"{identity}/{member}" if member else identity


def without_member(key: str) -> str:
    """Return the part of a `ServerIdentity.key` that replicas and earlier releases know a server by."""
    return key.partition("/")[0]


class ForcedSwitch(NamedTuple):
    """A forced switch to a MariaDB server. Only the last GTID of each domain is compared, so the same gap could not be
    detected on a later source.
    """

    missing: str  # the GTIDs that it lacked
    log_gtids: str  # the log's state at the time


@dataclass(frozen=True, slots=True)
class StoredSettings:
    """The source settings: see `source.settings`."""

    configured: Mapping[str, Json] = field(default_factory=dict, metadata={"rest": True})  # as in a configuration file
    stopped: bool = False  # by an administrator
    accept_missing: str = ""  # the GTIDs that a forced switch allows the source to lack
    forced: Sequence[ForcedSwitch] = field(default=(), metadata={"key": "given_up", "sparse": True})
    switches: int = 0  # makes each switch distinct, even to the same server
    standby: bool = field(default=False, metadata={"sparse": True})  # the source belongs to someone else


@dataclass(frozen=True, slots=True)
class StoredVariables:
    """The source's system variables: see `store.source_variables`."""

    identity: str  # of the server that they were read from
    zlib: str


class ForgottenDomain(NamedTuple):
    """A MariaDB domain that the log has and the source lacks."""

    last_gtid: str
    position: str  # from which a replica that omits the domain is known to have it
    file: int  # the id of the source's first file, which stands for an empty position
    abandoned: bool = False  # by a forced switch: this source lacks its data, but another may have them


@dataclass(frozen=True, slots=True)
class ImportRecord:
    """A change of a MySQL source's unlogged GTIDs: see `source.imports`."""

    before: str
    after: str
    executed: str
    at: int
    history: int | None


class RowsOnly(NamedTuple):
    """The end of a MariaDB log in which no change is logged as a statement: see `source.statement_marker`."""

    since: str  # the GTIDs after which it begins
    is_interrupted: bool  # statements keep coming, also after those GTIDs
    interruptions: int  # how often statements have begun to come


class OpenStatements(NamedTuple):
    """The replicas that may not have applied the statements of the log yet: see `failover.parallel_hazards`."""

    interruptions: int  # those of `RowsOnly` that this list allows for
    servers: Sequence[str]


class Part(NamedTuple):
    """A part of the archive: its name, and the first entry for which it is valid."""

    name: str
    first: int


@dataclass(frozen=True, slots=True)
class StoredArchive:
    cluster: str = ""  # the one that writes to the newest part
    parts: Sequence[Part] = ()
    # The URL at which another history was found. Nothing is ever stored there again.
    foreign: str | None = field(default=None, metadata={"sparse": True})
    rest: Mapping[str, Json] = field(default_factory=dict, metadata={"rest": True})


class ContinuedArchive(NamedTuple):
    """The archive from which this cluster was bootstrapped without a source: see `Metadata.awaits_source`."""

    name: str
    switches: int  # `StoredSettings.switches` at that time


class RecordedGap(NamedTuple):
    """A gap in the archive that the leader has noticed."""

    time: int  # Unix seconds
    text: str


@dataclass(frozen=True, slots=True)
class Writable:
    """The server that Kingbus last made writable."""

    server: str
    # A switchover is making it read-only: load balancers still route to it, and a later leader knows who did that.
    closing: bool = field(default=False, metadata={"sparse": True})
    # Its name while it has left its address. `server` is empty then, so that no release routes applications there.
    away: str = field(default="", metadata={"sparse": True})


class ReadServer(NamedTuple):
    """A replica as it was identified. If any of this changes, it must qualify for reads again."""

    identity: str
    boot: int  # Unix seconds
    ip: str


@dataclass(frozen=True, slots=True)
class ReadRoute:
    """The replicas that take reads, by address: see `failover.reads.read_decisions`."""

    term: int = 0  # whose leader has confirmed them. A leader of an earlier release lets them go stale
    servers: Mapping[str, ReadServer] = field(default_factory=dict)
    # Those of `servers` that keep their sessions but get no new ones: see `failover.reads.read_capacity`.
    full: Sequence[str] = field(default=(), metadata={"sparse": True})


@dataclass(frozen=True, slots=True)
class Promotion:
    """A request to make the server `to` the source in place of `former`."""

    number: int  # counts the promotions in this log
    to: str
    former: str
    accept_loss: bool = field(default=False, metadata={"key": "lossy"})  # even of commits that clients saw succeed
    automatic: bool = False
    # The next three are about a standby: see `failover.external.standby`. Either `former` or `to` is someone else's.
    is_takeover: bool = field(default=False, metadata={"sparse": True})
    application_stopped: bool = field(default=False, metadata={"sparse": True})  # says the user who takes over
    is_hand_over: bool = field(default=False, metadata={"sparse": True})


class FinishedPromotion(NamedTuple):
    number: int
    to: str
    former: str
    time: int  # Unix seconds


@dataclass(frozen=True, slots=True)
class StoredFailover(LastFailover):
    """The promotion `number`, which replaces a source that has failed: see `failover.history`."""

    number: int


class KnownSource(NamedTuple):
    identity: str
    address: str


class Boot(NamedTuple):
    """The start of a MySQL server: see `failover.restarts`."""

    time: int
    ignored: bool  # it ignored its persisted settings


class SourceStarts(NamedTuple):
    """The starts of a server since it became the source: see `failover.restarts`. In Unix seconds of its own clock."""

    server: str
    last: int
    restarts: Sequence[int]


class Probation(NamedTuple):
    """The automatic failovers in a row that are not known to have helped: see `failover.faults`."""

    failovers: int
    seconds: int  # for which the source must work


class LeaderMoves(NamedTuple):
    """The attempts to move the leadership to the source's zone: see `failover.sites.leader_zone`."""

    promotion: int  # the number of the last promotion before them
    attempts: int
    time: int  # of the last one


class StoredAccount(NamedTuple):
    """The address and account with which a server replicates from this cluster. The password is not stored."""

    host: str
    port: int
    user: str
    tls: bool


class StoredChannel(NamedTuple):
    """A `StoredAccount`, and the options of the server's replication channel."""

    host: str
    port: int
    user: str
    tls: bool
    options: Mapping[str, str | int | float]


class FilteredReplica(NamedTuple):
    """A server that has been sent a filtered dump, or that may lack rows: see `cluster.filtered_replicas`."""

    replica: str  # its server_uuid; on MariaDB, "server-" and its server_id
    user: str  # or a `Doubt`


class LastComparison(NamedTuple):
    """The last comparison of a candidate with the source: see `failover.drift.doubts`."""

    identity: str
    time: int  # Unix seconds


class Basis(StrEnum):
    """Why a server counts as having the source's rows. The values are stored."""

    COMPARISON = auto()
    SOURCE = auto()  # it is or was the source, and the others were compared with it
    UPGRADE = auto()  # it could take over before proofs were recorded, and may until its first comparison


class Proof(NamedTuple):
    """The evidence that a managed server has the source's rows: see `cluster.proofs`."""

    identity: str  # empty until the leader has seen a server of `Basis.UPGRADE`
    basis: Basis
    time: int = 0  # of its last whole comparison, in Unix seconds
    altered: int = 0  # the `AlteredTables.count` that it covers


class AlteredTable(NamedTuple):
    """A table that a statement may have filled with values that each server makes up by itself."""

    number: int  # of the last such statement
    database: str
    table: str  # empty for all tables


@dataclass(frozen=True, slots=True)
class AlteredTables:
    """The statements in the log after which a copy of a table must be compared again: see `failover.proof`."""

    count: int = 0
    tables: Sequence[AlteredTable] = ()
    gtids: Sequence[str] = field(default=(), metadata={"sparse": True})  # of the latest ones, for a restore's script


class Unrewound(NamedTuple):
    """The servers that may have transactions which a hand-over has discarded: see `failover.external.lost_region`."""

    hand_over: int  # the number of its promotion
    servers: Sequence[str]
    hidden: Sequence[str]  # those of them that are left from an earlier one, so that their GTIDs prove nothing


class Key[T]:
    """A typed attribute of `Metadata`. It has its default while the stored value is missing or of another type."""

    def __init__(self, name: str, default: T) -> None:
        self.name = name
        self._default = default

    def __set_name__(self, owner: type, attribute: str) -> None:
        self._attribute = attribute

    @overload
    def __get__(self, metadata: None, owner: type) -> Self: ...
    @overload
    def __get__(self, metadata: Metadata, owner: type) -> T: ...
    def __get__(self, metadata: Metadata | None, owner: type) -> Any:
        if metadata is None:
            return self
        try:
            value = decode(_kinds()[self._attribute], metadata[self.name])
        except KeyError, TypeError:
            value = self._default
        vars(metadata)[self._attribute] = value  # Python looks there first, so each value is parsed once
        return value

    def to(self, value: T) -> Changes:
        """Return the change that sets this key. The default removes it."""
        stored = encode(value)
        return {self.name: None if stored == encode(self._default) else stored}


class Metadata(Mapping[str, Json]):
    """The cluster metadata, which is immutable. The mapping is its stored form."""

    # The source
    cluster_uuid: Key[str] = Key("cluster_uuid", "")  # the server_uuid that replicas and the source see
    source: Key[StoredSource] = Key("source", StoredSource())
    settings: Key[StoredSettings] = Key("source_settings", StoredSettings())
    variables: Key[StoredVariables | None] = Key("source_variables", None)
    semi_sync: Key[bool] = Key("semi_sync", False)  # a source has used it with this cluster
    # How many other semi-sync replicas were seen, if Kingbus leaves acknowledging to them: see `source.other_replicas`.
    other_acknowledgers: Key[int] = Key("other_acknowledgers", 0)
    cut_off_nodes: Key[Sequence[str]] = Key("cut_off_nodes", ())  # gave up the leadership, as they did not reach it
    gtid_mode: Key[str] = Key("gtid_mode", GTIDS_ON)  # as the leader last read it
    # The first GTIDs after the log's last anonymous transaction: "" until one follows, None if it never had any.
    gtids_after_anonymous: Key[str | None] = Key("gtids_after_anonymous", None)
    rows_only: Key[RowsOnly | None] = Key("rows_only", None)  # earlier releases do not record it

    # GTIDs that are in no binlog of the log
    reset_file: Key[int] = Key("anew", 0)  # the id of the first file after the last log reset
    discarded: Key[str | None] = Key("given_up", None)  # MySQL: by log resets
    accepted_purged: Key[Mapping[str, str]] = Key("accepted_purged", {})  # see `state.accepted_purged`
    unlogged: Key[str] = Key("untold", "")  # MySQL: executed by the source, as when a dump is loaded
    forgotten_domains: Key[Mapping[str, ForgottenDomain]] = Key("untold", {})  # MariaDB: by domain id
    imports: Key[Sequence[ImportRecord]] = Key("imports", ())

    # The archive
    archive: Key[StoredArchive | None] = Key("archive", None)
    archive_gap: Key[RecordedGap | None] = Key("archive_hole", None)  # the latest
    continued_archive: Key[ContinuedArchive | None] = Key("continued_archive", None)
    # Unrelated archives that were at the URL before this cluster's first upload, and still are.
    foreign_archives: Key[Sequence[str]] = Key("foreign_archives", ())
    writers: Key[Sequence[str]] = Key("writers", ())  # only in a restore's log: the whole archive's server_uuids

    # The replicas
    filtered_replicas: Key[Sequence[FilteredReplica]] = Key("filtered_replicas", ())  # oldest first

    # Promotions
    promotion: Key[Promotion | None] = Key("promotion", None)  # in progress
    promotion_count: Key[int] = Key("promotions", 0)
    last_lossy_promotion: Key[int] = Key("last_lossy_promotion", 0)  # the number of the last one with `accept_loss`
    last_promotion: Key[FinishedPromotion | None] = Key("finished_promotion", None)  # recognizes a repeated command
    promotion_requesters: Key[Mapping[str, str]] = Key("promotion_requesters", {})  # of the latest ones, by number
    next_failover: Key[StoredFailover | None] = Key("next_failover", None)
    last_failover: Key[StoredFailover | None] = Key("last_failover", None)
    # False while no server is writable; None if Kingbus has never changed an access mode.
    writable: Key[Writable | Literal[False] | None] = Key("opened", None)
    # Candidates whose promotion has begun since a source was last made writable. If one of them is named as the source,
    # it must be made writable, whatever happened to its promotion.
    next_sources: Key[Sequence[str]] = Key("next_sources", ())
    probation: Key[Probation] = Key("probation", Probation(0, 0))
    leader_moves: Key[LeaderMoves | None] = Key("leader_moves", None)
    source_starts: Key[SourceStarts | None] = Key("source_starts", None)
    event_scheduler: Key[bool] = Key("events", False)  # whether the source runs it. The next source will do the same
    disabled_events: Key[Sequence[str]] = Key("resting_events", ())  # they stay disabled on the next source

    # A standby: see `failover.external.standby`
    uncopied_accounts: Key[Sequence[str]] = Key("uncopied_accounts", ())  # of its source, as the last fill has found
    is_ready_standby: Key[bool] = Key("is_ready_standby", False)  # it could take over. The other cluster asks that
    takeover: Key[Takeover | None] = Key("takeover", None)  # the last; recorded just before the standby ends
    unrewound: Key[Unrewound] = Key("unrewound", Unrewound(0, (), ()))

    # Where each pod runs, by the host name in its address, as the operator reports it
    places: Key[Mapping[str, Place]] = Key("places", {})

    # The managed servers, by address
    protected: Key[Sequence[str]] = Key("protected", ())  # the log has every commit that a client saw succeed on them
    read_route: Key[ReadRoute] = Key("read_route", ReadRoute())
    released_term: Key[int] = Key("released_term", 0)  # whose leader last released the source: see `failover.release`
    starts_fenced: Key[Sequence[str]] = Key("begin_closed", ())  # as seen before their access mode was changed
    # MariaDB servers that have run with the source's server_id, and so have permanently skipped its transactions.
    skipped: Key[Sequence[str]] = Key("lack", ())
    repointing: Key[Sequence[str]] = Key("repointing", ())  # if one is found stopped, that was not the administrator
    drained: Key[Sequence[str]] = Key("drained", ())  # as the source. If replaced, it rejoins once its drain has ended
    boots: Key[Mapping[str, Boot]] = Key("unproven_boots", {})
    exact_boots: Key[Mapping[str, Boot]] = Key("exact_boots", {})
    # The start time of each server whose rows and GTIDs a crash could put out of step: see `failover.drift.doubts`.
    lossy_boots: Key[Mapping[str, int]] = Key("lossy_boots", {})
    repeated_gtids: Key[Mapping[str, str]] = Key("repeated_gtids", {})  # the last that left a doubt on each server
    quick_skips: Key[Mapping[str, str]] = Key("quick_skips", {})  # likewise: see `PolledServer.quick_skip`
    open_statements: Key[OpenStatements | None] = Key("open_statements", None)
    proofs: Key[Mapping[str, Proof] | None] = Key("proofs", None)  # read them with `cluster.proofs`
    behaviour: Key[Behaviour | None] = Key("behaviour", None)  # of the source, when it last took writes
    # The settings that a MariaDB source has got from the last one, and would lose in a restart.
    volatile_settings: Key[Sequence[str]] = Key("volatile_settings", ())
    altered_tables: Key[AlteredTables] = Key("altered_tables", AlteredTables())
    differences: Key[Mapping[str, Sequence[str]]] = Key("differences", {})  # the first few that the leader has found
    comparisons: Key[Mapping[str, LastComparison]] = Key("comparisons", {})
    channels: Key[Mapping[str, StoredChannel]] = Key("upstreams", {})  # of each server that has been a replica
    last_account: Key[StoredAccount | None] = Key("upstream", None)  # of any candidate
    known_sources: Key[Mapping[str, KnownSource]] = Key("server_ids", {})  # past and present, by server_id
    rejoins: Key[Mapping[str, AutomaticRejoin]] = Key("rejoins", {})  # of each former source
    saved_errant: Key[Sequence[SavedErrant]] = Key("saved_errant", ())  # oldest first

    def __init__(self, stored: Mapping[str, Json] | None = None) -> None:
        self._stored = {name: value for name, value in (stored or {}).items() if value is not None}

    @property
    def awaits_source(self) -> bool:
        """Whether the cluster continues an archive, and no administrator has named its source since. Until then, it
        reads from no server, changes none, and routes applications to none.
        """
        continued = self.continued_archive
        settings = self.settings
        return continued is not None and settings.stopped and settings.switches == continued.switches

    @property
    def by_position(self) -> bool:
        """Whether GTIDs cannot say how far the log has come, so that it is bound to one server and one history."""
        return self.gtid_mode != GTIDS_ON or self.gtids_after_anonymous == ""

    def may_lack_anonymous(self, gtids: ExecutedSet) -> bool:
        """Return whether a server's GTIDs leave open if it has the log's transactions without one."""
        later = self.gtids_after_anonymous
        if self.by_position or later is None:
            return self.by_position
        return not (isinstance(gtids, GtidSet) and gtids.overlaps(GtidSet.parse(later)))

    def __or__(self, changes: Mapping[str, Json]) -> Metadata:
        return Metadata({**self._stored, **changes})

    def __getitem__(self, name: str) -> Json:
        return self._stored[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._stored)

    def __len__(self) -> int:
        return len(self._stored)

    def difference(self, changes: Changes) -> Changes:
        """Return those of `changes` that change something."""
        return {name: value for name, value in changes.items() if self._stored.get(name) != value}


@cache
def _kinds() -> dict[str, object]:
    return {attribute: get_args(hint)[0] for attribute, hint in get_type_hints(Metadata).items()}
