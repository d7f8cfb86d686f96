"""The sections and keys of the configuration, and the checks between keys."""

import re
import socket
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Annotated, Literal, NamedTuple, Self

from pydantic import BaseModel, BeforeValidator, ConfigDict, Field, ValidationInfo, model_validator
from pydantic.fields import FieldInfo
from pydantic_core import PydanticCustomError

from kingbus_node.config.values import (
    MARIADB_POSITION,
    MYSQL_GTID_SET,
    ArchiveUrl,
    Compression,
    Duration,
    Endpoint,
    Endpoints,
    FailoverMode,
    FilePath,
    Groups,
    Integer,
    Interval,
    Keyword,
    LogLevel,
    Names,
    ServerId,
    Size,
    StartPosition,
    Workers,
    parse_address,
    require_port,
    with_default_port,
)
from kingbus_node.util.addresses import ADMIN_PORT, MYSQL_PORT, RAFT_PORT, Address
from kingbus_node.util.suggestions import Spelling, suggest

_WILDCARD_HOSTS = ("0.0.0.0", "::")
CONFLICT = "kingbus_contradiction"
"""The type of pydantic's error for keys that conflict. Its context has their `ConfigProblem` list as ``problems``."""


class ConfigProblem(NamedTuple):
    """An invalid setting. `key` is its dotted key, or in a conflict the first one that `text` names."""

    key: str
    text: str


def _advertised(default_port: int) -> BeforeValidator:
    """Return the parser of a section's ``advertise``, whose port defaults to that of its ``listen``."""

    def parse(value: object, info: ValidationInfo) -> Address | None:
        listen = info.data.get("listen")
        port = default_port if listen is None else listen.port
        return None if value is None else require_port(parse_address(value, port))

    return BeforeValidator(parse)


def host_name() -> str:
    """Return the short host name, converted to a valid node name."""
    name = re.sub(r"[^a-zA-Z0-9_-]", "-", socket.gethostname().partition(".")[0])[:63]
    return name.strip("_-") or "node-1"


def _is_section(field: FieldInfo) -> bool:
    kind = field.annotation
    return not field.is_required() and isinstance(kind, type) and issubclass(kind, BaseModel)


class _Section(BaseModel):
    model_config = ConfigDict(extra="forbid", frozen=True, validate_default=True, allow_inf_nan=False)

    @model_validator(mode="before")
    @classmethod
    def _default_empty_sections(cls, value: object) -> object:
        """Treat a null section as omitted, and validate the defaults too, so that their file names become absolute."""
        if value is None:
            value = {}
        if not isinstance(value, dict):
            return value
        return {name: {} for name, field in cls.model_fields.items() if _is_section(field)} | value


class NodeSettings(_Section):
    name: str = Field(default_factory=host_name, pattern=r"^[a-zA-Z0-9]([a-zA-Z0-9._-]{0,61}[a-zA-Z0-9])?$")
    data_dir: FilePath = Path("/var/lib/kingbus")


class RaftTls(_Section):
    """Mutual TLS between nodes. Set all three files, or none."""

    ca: FilePath | None = None
    cert: FilePath | None = None
    key: FilePath | None = None


class RaftSettings(_Section):
    """Cluster settings.

    ``listen``: None for a single node, which opens no Raft port.
    ``copy_rate``: the limit in bytes per second for each node that copies this node's log; 0 for no limit.
    ``insecure``: accept any connection as a peer, without TLS.
    ``peers``, ``join``: ignored; accepted because the operator of 0.6.0 writes them.
    """

    listen: Annotated[Address, with_default_port(RAFT_PORT)] | None = None
    advertise: Annotated[Address | None, _advertised(RAFT_PORT)] = None
    peers: object = None
    join: object = None
    election_timeout: Annotated[Duration, Field(ge=0.05, le=600)] = 1.0
    isolation_timeout: Annotated[Duration, Field(ge=0.05, le=3600)] | None = None
    priority: Annotated[Integer, Field(ge=-1000, le=1000)] = 0
    copy_rate: Size = 200 * 1024**2
    tls: RaftTls = RaftTls()
    insecure: bool = False

    @property
    def isolation(self) -> float:
        """Seconds without quorum contact after which the node stops serving. The default outlasts a normal election."""
        return 3 * self.election_timeout if self.isolation_timeout is None else self.isolation_timeout


class ServeTls(_Section):
    """TLS for replicas. ``require`` rejects unencrypted connections; ``ca`` verifies client certificates."""

    cert: FilePath | None = None
    key: FilePath | None = None
    ca: FilePath | None = None
    require: bool = False


class ServeSettings(_Section):
    """Settings of the MySQL port that replicas connect to.

    ``advertise``: the address to which Kingbus repoints a failover candidate, if it is not ``listen``.
    """

    listen: Annotated[Address, with_default_port(MYSQL_PORT)] = Address("0.0.0.0", MYSQL_PORT)
    advertise: Annotated[Address | None, _advertised(MYSQL_PORT)] = None
    workers: Workers = "auto"
    server_id: ServerId = 101
    advertised_version: str = Field(default="auto", min_length=1, max_length=60, pattern=r"^[\x21-\x7e]+$")
    tls: ServeTls = ServeTls()
    users_file: FilePath = Path("users.yaml")
    max_connections: Annotated[Integer, Field(ge=1, le=100_000)] = 1000
    max_query_connections: Annotated[Integer, Field(ge=0, le=100_000)] = 100
    compression_algorithms: Compression = ("zlib", "zstd", "uncompressed")

    def worker_count(self, cpus: int) -> int:
        """Return the number of serve processes. ``auto``: one per CPU, less one for the core process, from 1 to 4."""
        return min(4, max(1, cpus - 1)) if self.workers == "auto" else self.workers


TlsMode = Literal["disabled", "preferred", "required", "verify-ca", "verify-identity"]
"""Ordered from least to most strict."""


class SourceTls(_Section):
    """TLS for connections to the source. The modes are those of MySQL's ``--ssl-mode``."""

    mode: Annotated[TlsMode, Keyword] = "preferred"
    ca: FilePath | None = None
    cert: FilePath | None = None
    key: FilePath | None = None

    @property
    def is_required(self) -> bool:
        return self.mode not in ("disabled", "preferred")


class Retry(_Section):
    """Reconnect backoff in seconds. It grows from ``initial`` to ``max``; the number of attempts is unlimited."""

    initial: Annotated[Duration, Field(gt=0)] = 0.1
    max: Annotated[Duration, Field(gt=0)] = 10.0


RejoinMode = Literal["manual", "clean", "rewind"]
MAX_SILENCE_TIMEOUT = 3.0


class Failover(_Section):
    """Switchover and failover of the source.

    ``candidates``: servers that can be promoted, in addition to ``source.endpoints``.
    ``read_replicas``: servers that are managed and take reads, but are never promoted, even if another list has them.
    ``priorities``: of the servers that are equally up to date, the one with the highest is promoted. The default is 0.
    ``manual_only``: servers that only ``kingbus source promote`` promotes, and only by name.
    ``max_read_lag``: seconds by which a replica that takes reads may be behind the log.
    ``read_from_source``: whether reads go to the source while no replica takes them.
    ``after``: seconds for which the source must be unreachable before automatic failover.
    ``crashed_after``: the same for a source whose process has crashed; None means ``after``.
    ``host_down_after``: seconds without any packet from the source's host before automatic failover; None means
    that only ``after`` and ``stalled_after`` apply.
    ``stalled_after``: like ``after``, for a source that answers but cannot commit, and for a silent MariaDB.
    ``rejoin``: whether the leader makes a former source a replica: never, if it has nothing to undo, or by a rewind.
    ``purge_binlogs``: the bytes of its own binlogs that each server keeps. None means that Kingbus purges none.
    ``compare_every``: seconds after which the leader compares a server's rows with the source's again.
    ``accept_differences``: the settings and objects in which a server may differ from the source, and still replace it.
    ``admin_user_file``, ``admin_password_file``: the account that manages the servers; by default the replication one.
    """

    mode: FailoverMode = "off"
    candidates: Endpoints = ()
    read_replicas: Endpoints = ()
    priorities: dict[Endpoint, Annotated[Integer, Field(ge=-1000, le=1000)]] = {}
    manual_only: Endpoints = ()
    max_read_lag: Annotated[Duration, Field(ge=1)] = 10.0
    read_from_source: bool = True
    after: Annotated[Duration, Field(ge=1)] = 10.0
    crashed_after: Annotated[Duration, Field(ge=0)] | None = None
    host_down_after: Annotated[Duration, Field(ge=2)] | None = None
    stalled_after: Annotated[Duration, Field(ge=5)] = 30.0
    rejoin: Annotated[RejoinMode, Keyword] = "manual"
    purge_binlogs: Size | None = None
    compare_every: Annotated[Duration, Field(ge=1)] = 7 * 86400.0
    accept_differences: Names = ()
    admin_user_file: FilePath | None = None
    admin_password_file: FilePath | None = None

    @property
    def silence_timeout(self) -> float:
        """Seconds for which a silent source gets to answer. It gets them twice before a failover: once on its open
        connections, and once on new ones. So both together must take hardly longer than ``after``.
        A host that is down gets them once.
        """
        if self.mode == "off":
            return MAX_SILENCE_TIMEOUT
        return min(MAX_SILENCE_TIMEOUT, (self.after + 0.5) / 2, self.host_down_after or MAX_SILENCE_TIMEOUT)


class StandbySettings(_Section):
    """A source that belongs to someone else, and that the cluster only reads until it takes over.

    The section is in use if it has ``endpoints``. A new cluster then starts as a standby. After that, the log records
    whether it is one, and only a takeover or a hand-over changes that. The login's keys are those of `SourceSettings`.

    ``take_over``: take over as soon as that source is read-only, and nothing else prevents it.
    """

    endpoints: Endpoints = ()
    user: str = Field(default="", max_length=32)
    user_file: FilePath | None = None
    password_file: FilePath | None = None
    public_key_file: FilePath | None = None
    get_public_key: bool = False
    tls: SourceTls = SourceTls()
    take_over: bool = False


class SourceSettings(_Section):
    """The connection to the source.

    ``user_file``: a file with the user name; overrides ``user``.
    ``password_file``: if not set, the password is empty.
    ``public_key_file``: the source's RSA key for the password; overrides ``get_public_key``, as in MySQL.
    ``acknowledge``: with ``auto``, semi-sync is left to the source's other replicas if there are enough of them.
    """

    endpoints: Annotated[Endpoints, Field(min_length=1)]
    flavor: Annotated[Literal["auto", "mysql", "mariadb"], Keyword] = "auto"
    user: str = Field(default="", max_length=32)
    user_file: FilePath | None = None
    password_file: FilePath | None = None
    public_key_file: FilePath | None = None
    get_public_key: bool = False
    server_id: ServerId = 100
    semi_sync: bool = True
    acknowledge: Annotated[Literal["auto", "always"], Keyword] = "auto"
    compression: Compression = ("uncompressed",)
    tls: SourceTls = SourceTls()
    start: StartPosition = "earliest"
    retry: Retry = Retry()
    failover: Failover = Failover()
    standby: StandbySettings = StandbySettings()

    @property
    def servers(self) -> tuple[Address, ...]:
        """The managed servers: the source, the candidates and the read replicas."""
        return tuple(dict.fromkeys((*self.endpoints, *self.failover.candidates, *self.failover.read_replicas)))

    def for_listed_servers(self) -> SourceSettings:
        """Return the settings for a login to one of `servers`, which may get the password if TLS proves its name."""
        return self.model_copy(update={"get_public_key": self.get_public_key or self.tls.mode == "verify-identity"})

    def for_external_source(self) -> SourceSettings:
        """Return the settings with which a standby reads its source: another login, no semi-sync and no failover."""
        login = {name: value for name, value in self.standby if name != "take_over"}
        return self.model_copy(update=login | {"semi_sync": False, "failover": Failover()}).for_listed_servers()


class PlacementSettings(_Section):
    """Where the nodes and the managed servers run. Each is listed by the host in its address, or as ``host:port``.

    ``zones``: the members of each zone.
    ``hosts``: the members of each machine, where Kingbus cannot observe that, as with virtual machines.
    """

    zones: Groups = {}
    hosts: Groups = {}

    def unmatched(self, addresses: Iterable[Address]) -> list[str]:
        """Return the entries that name none of these addresses."""
        known = {name for address in addresses for name in (address.host, str(address))}
        groups = (*self.zones.values(), *self.hosts.values())
        return sorted({entry for entries in groups for entry in entries} - known)


class Retention(_Section):
    """Limits beyond which old segments are purged. None means no limit."""

    max_age: Annotated[Duration, Field(gt=0)] | None = 7 * 86400.0
    max_bytes: Size | None = 50 * 1024**3
    keep_for_replicas: bool = True
    keep_for_replicas_for: Annotated[Duration, Field(ge=0)] = 86400.0


class StorageSettings(_Section):
    """The log on disk. All sizes in bytes. ``encrypted_volume``: the user's word that the disk is encrypted."""

    segment_bytes: Annotated[Size, Field(ge=64 * 1024, le=16 * 1024**3)] = 128 * 1024**2
    retention: Retention = Retention()
    min_free_bytes: Size = 1024**3
    scrub: Interval = 7 * 86400.0
    encrypted_volume: bool = False


class Encryption(_Section):
    """Archive encryption. ``key_file`` has one key per line: the last one encrypts, and all can decrypt."""

    key_file: FilePath | None = None


class ArchiveTls(_Section):
    """TLS toward the object store. ``ca``: a PEM file with the CA certificates to trust, for a private CA."""

    ca: FilePath | None = None


class ArchiveSettings(_Section):
    """The binlog archive, which is off unless ``url`` is set.

    ``endpoint``: the URL of the object store; by default, that of the cloud which ``url`` names.
    ``credentials_file``: an AWS credentials file, a Google service account's key or an Azure connection string; by
    default, credentials come from the environment.
    ``interval``: seconds between uploads.
    ``cache``: bytes of disk on each node for downloaded binlogs.
    """

    url: ArchiveUrl | None = None
    endpoint: Annotated[str, Field(pattern=r"^https?://[^\s@]+$", max_length=300)] | None = None
    region: Annotated[str, Field(pattern=r"^[a-z0-9-]{1,40}$")] | None = None
    tls: ArchiveTls = ArchiveTls()
    credentials_file: FilePath | None = None
    interval: Annotated[Duration, Field(ge=0.1, le=86400)] = 10.0
    cache: Annotated[Size, Field(ge=128 * 1024**2)] = 1024**3
    encryption: Encryption = Encryption()


class AdminTls(_Section):
    """HTTPS for the admin API: both ``cert`` and ``key``, or none. ``ca`` verifies the other nodes' certificates."""

    cert: FilePath | None = None
    key: FilePath | None = None
    ca: FilePath | None = None


class AdminSettings(_Section):
    """The admin HTTP API. Without ``token_file`` it may listen only on a loopback address: see `admin.auth`."""

    listen: Annotated[Address, with_default_port(ADMIN_PORT)] = Address("127.0.0.1", ADMIN_PORT)
    advertise: Annotated[str | None, Field(pattern=r"^https?://[^\s/@]+$", max_length=300)] = None
    token_file: FilePath | None = None
    read_token_file: FilePath | None = None
    tls: AdminTls = AdminTls()


class LogSettings(_Section):
    level: LogLevel = "info"
    format: Annotated[Literal["text", "json"], Keyword] = "text"


class Config(_Section):
    """The whole configuration of one node."""

    node: NodeSettings = NodeSettings()
    raft: RaftSettings = RaftSettings()
    serve: ServeSettings = ServeSettings()
    source: SourceSettings
    placement: PlacementSettings = PlacementSettings()
    storage: StorageSettings = StorageSettings()
    archive: ArchiveSettings = ArchiveSettings()
    admin: AdminSettings = AdminSettings()
    log: LogSettings = LogSettings()

    @model_validator(mode="after")
    def _check_conflicts(self) -> Self:
        found = list(_conflicts(self))
        if found:
            text = "\n".join(problem.text for problem in found)
            raise PydanticCustomError(CONFLICT, "{text}", {"problems": found, "text": text})
        return self


class ArchiveReaderConfig(_Section):
    """The part of the configuration that commands need to read the archive."""

    model_config = ConfigDict(extra="ignore")

    serve: ServeSettings = ServeSettings()
    archive: ArchiveSettings = ArchiveSettings()


def _conflicts(config: Config) -> Iterator[ConfigProblem]:
    """Yield a problem for each combination of keys that conflict, although each is valid alone."""
    if config.source.server_id == config.serve.server_id:
        yield ConfigProblem(
            "source.server_id",
            f"source.server_id and serve.server_id are both {config.serve.server_id}: expected two different ids, "
            "because the source sees the first and the replicas see the second",
        )
    yield from _source_conflicts(config.source)
    yield from _standby_conflicts(config.source)
    yield from _start_conflicts(config.source)
    yield from _certificate_conflicts(config)
    yield from _storage_conflicts(config.storage)
    yield from _port_conflicts(config)
    yield from _raft_address_conflicts(config.raft)
    yield from _insecure_raft_problems(config.raft)
    yield from _token_conflicts(config.admin)


def _source_conflicts(source: SourceSettings) -> Iterator[ConfigProblem]:
    if not source.user and source.user_file is None:
        yield ConfigProblem(
            "source.user",
            "source.user: missing; expected the replication user's name, or a file with it in source.user_file",
        )
    if source.retry.initial > source.retry.max:
        yield ConfigProblem(
            "source.retry.initial",
            f"source.retry.initial ({source.retry.initial:g}s) is longer than source.retry.max "
            f"({source.retry.max:g}s): expected initial to be at most max",
        )
    if len(set(source.compression)) != len(source.compression):
        yield ConfigProblem(
            "source.compression",
            f"source.compression is {', '.join(source.compression)}: expected each once, in order of preference",
        )
    if source.failover.mode != "off" and not source.semi_sync:
        yield ConfigProblem(
            "source.failover.mode",
            f"source.failover.mode is {source.failover.mode}, but source.semi_sync is false: expected true, because "
            "without semi-sync a failover can lose committed transactions",
        )
    if source.failover.admin_password_file is not None and source.failover.admin_user_file is None:
        yield ConfigProblem(
            "source.failover.admin_password_file",
            "source.failover.admin_password_file is set but admin_user_file is not: expected both or none",
        )
    if source.tls.mode.startswith("verify") and source.tls.ca is None:
        yield ConfigProblem(
            "source.tls.mode",
            f"source.tls.mode is {source.tls.mode}: expected source.tls.ca, the file of the CA to verify against",
        )


def _standby_conflicts(source: SourceSettings) -> Iterator[ConfigProblem]:
    standby = source.standby
    if not standby.endpoints:
        if standby != StandbySettings():
            yield ConfigProblem(
                "source.standby.endpoints", "source.standby.endpoints: missing; expected the source of the standby"
            )
        return
    if source.failover.mode == "off":
        yield ConfigProblem(
            "source.standby",
            "source.standby is set, but source.failover.mode is off: expected manual or automatic, the mode that "
            "applies after the takeover",
        )
    if shared := [str(endpoint) for endpoint in standby.endpoints if endpoint in source.servers]:
        yield ConfigProblem(
            "source.standby.endpoints",
            f"source.standby.endpoints has {', '.join(shared)}, which is also one of the cluster's own servers: "
            "expected only a source that Kingbus must not change",
        )
    if not standby.user and standby.user_file is None:
        yield ConfigProblem(
            "source.standby.user",
            "source.standby.user: missing; expected the replication user's name at that source, or a file with it in "
            "source.standby.user_file",
        )
    if standby.tls.mode.startswith("verify") and standby.tls.ca is None:
        yield ConfigProblem(
            "source.standby.tls.mode",
            f"source.standby.tls.mode is {standby.tls.mode}: expected source.standby.tls.ca, the file of the CA to "
            "verify against",
        )


def _start_conflicts(source: SourceSettings) -> Iterator[ConfigProblem]:
    if source.flavor == "mariadb" and MYSQL_GTID_SET.fullmatch(source.start):
        yield ConfigProblem(
            "source.start",
            "source.start is a MySQL GTID set, but source.flavor is mariadb: expected a position such as 0-1-5",
        )
    if source.flavor == "mysql" and MARIADB_POSITION.fullmatch(source.start):
        yield ConfigProblem(
            "source.start",
            "source.start is a MariaDB GTID position, but source.flavor is mysql: expected a set such as uuid:1-5",
        )


def _certificate_conflicts(config: Config) -> Iterator[ConfigProblem]:
    sections: dict[str, SourceTls | ServeTls | AdminTls | RaftTls] = {
        "source.tls": config.source.tls,
        "source.standby.tls": config.source.standby.tls,
        "serve.tls": config.serve.tls,
        "admin.tls": config.admin.tls,
        "raft.tls": config.raft.tls,
    }
    for path, tls in sections.items():
        if (tls.cert is None) != (tls.key is None):
            given, missing = ("cert", "key") if tls.key is None else ("key", "cert")
            yield ConfigProblem(
                f"{path}.{given}", f"{path}.{given} is set but {path}.{missing} is not: expected both or none"
            )
    if (config.raft.tls.cert is None) != (config.raft.tls.ca is None):
        yield ConfigProblem("raft.tls", "raft.tls: expected ca, cert and key together, or none of them")


def _storage_conflicts(storage: StorageSettings) -> Iterator[ConfigProblem]:
    if storage.retention.max_bytes is not None and storage.retention.max_bytes < storage.segment_bytes:
        yield ConfigProblem(
            "storage.retention.max_bytes",
            f"storage.retention.max_bytes ({storage.retention.max_bytes}) is smaller than storage.segment_bytes "
            f"({storage.segment_bytes}): expected room for at least one segment",
        )


def _port_conflicts(config: Config) -> Iterator[ConfigProblem]:
    listeners = {
        "serve.listen": config.serve.listen,
        "admin.listen": config.admin.listen,
        "raft.listen": config.raft.listen,
    }
    seen: dict[Address, str] = {}
    for path, listen in listeners.items():
        if listen is None:
            continue
        if listen.port and listen in seen:  # with port 0, the system chooses a free one for each
            yield ConfigProblem(
                seen[listen], f"{seen[listen]} and {path} are both {listen}: expected two different ports"
            )
        seen.setdefault(listen, path)


def _raft_address_conflicts(raft: RaftSettings) -> Iterator[ConfigProblem]:
    if raft.listen is not None and raft.advertise is None and raft.listen.host in _WILDCARD_HOSTS:
        yield ConfigProblem(
            "raft.listen",
            f"raft.listen is {raft.listen}, a wildcard address: expected raft.advertise, the address at which other "
            "nodes reach this one",
        )
    if raft.listen is None and (raft.peers or raft.join):
        yield ConfigProblem(
            "raft.peers",
            "raft.peers is set but raft.listen is not: expected the address on which to listen for other nodes",
        )
    if raft.listen is None and raft.advertise is not None:
        yield ConfigProblem(
            "raft.advertise",
            "raft.advertise is set but raft.listen is not: expected the address on which to listen for other nodes",
        )


def _token_conflicts(admin: AdminSettings) -> Iterator[ConfigProblem]:
    if admin.token_file is None and not admin.listen.is_loopback:
        yield ConfigProblem(
            "admin.listen",
            f"admin.listen is {admin.listen}, which other hosts can reach, but admin.token_file is not set: expected a "
            "token file, or a loopback address such as 127.0.0.1:8080",
        )
    if admin.read_token_file is not None and admin.token_file in (None, admin.read_token_file):
        yield ConfigProblem(
            "admin.read_token_file",
            "admin.read_token_file would restrict nobody: expected admin.token_file to name another file, with the "
            "token for commands",
        )


def _insecure_raft_problems(raft: RaftSettings) -> Iterator[ConfigProblem]:
    """Yield errors in Raft's TLS settings. Without TLS, any client can become leader and get the source's password."""
    if raft.insecure and raft.tls.cert is not None:
        yield ConfigProblem("raft.insecure", "raft.insecure is true, but raft.tls is set: expected one of them")
    if raft.listen is None or raft.insecure or raft.tls.cert is not None:
        return
    addresses = {"raft.listen": raft.listen, "raft.advertise": raft.advertise}
    exposed = [key for key, address in addresses.items() if address is not None and not address.is_loopback]
    if not exposed:
        return
    host = (raft.advertise or raft.listen).host
    if host in _WILDCARD_HOSTS:
        host = "THIS-HOST"
    settings = " and ".join(f"{key} is {addresses[key]}" for key in exposed)
    # The command stands on a line of its own, and is the same for every reader.
    create_certificates = Spelling().command(suggest("certs", host, "OTHER-HOST", "OTHER-HOST"))
    yield ConfigProblem(
        exposed[0],
        f"{settings}, which other hosts can reach, but raft.tls is not set: any client could pose as a "
        "node and become the leader. Create certificates once, for the hosts of all nodes:\n"
        f"  {create_certificates}\n"
        "Then copy each host's directory to that host, as `peer` beside this file, and add to `raft`:\n"
        "  tls: {ca: peer/ca.crt, cert: peer/tls.crt, key: peer/tls.key}\n"
        "On a trusted network, you can set `insecure: true` instead",
    )
