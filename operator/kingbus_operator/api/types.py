"""The BinlogCluster model: the single definition of its fields, defaults, descriptions and validation rules.

``api/crd.py`` generates ``crds/binlogclusters.yaml`` from it, so the API server and the operator always agree. Names
are camelCase in Kubernetes and snake_case here. ``kubectl explain`` shows the descriptions. A class's ``RULES`` hold
the constraints that its fields cannot express, in CEL (Kubernetes documentation, "Common Expression Language").
"""

import hashlib
from dataclasses import dataclass
from enum import StrEnum
from typing import Annotated, ClassVar, Literal

from pydantic import BaseModel, ConfigDict, Field
from pydantic.alias_generators import to_camel
from pydantic.config import JsonDict

Json = dict[str, object]
"""A Kubernetes structure that is passed on unchanged."""

SIZE_PATTERN = r"^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$"
DURATION_PATTERN = r"^([0-9]+(s|m|h|d|w))+$"
SHORT_DURATION_PATTERN = r"^([0-9]+(ms|s|m|h|d|w))+$"
FRACTIONAL_DURATION_PATTERN = r"^([0-9]+(\.[0-9]+)?(ms|s|m|h))+$"
"""A duration that both a node and CEL's ``duration`` can read."""
NAME_PATTERN = r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$"
"""A valid Kubernetes object name."""
DNS_NAME_PATTERN = r"^(\*\.)?[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$"
RANGE_PATTERN = r"^([0-9]{1,3}(\.[0-9]{1,3}){3}/[0-9]{1,2}|[0-9a-fA-F:]+/[0-9]{1,3})$"
ARCHIVE_PATTERN = (
    r"^(((s3|az)://[a-z0-9][a-z0-9.-]{1,61}|gs://[a-z0-9][a-z0-9._-]{1,220})[a-z0-9](/[^\s?#]*)?|file:///[^\s?#]+)$"
)
"""The archive patterns match the node's own checks, so that no pod starts with a value that the node rejects."""
ADDRESS_PATTERN = r"^https?://[^\s@]+$"
REGION_PATTERN = r"^[a-z0-9-]{1,40}$"
SCHEDULE_PATTERN = (
    r"^(@(yearly|annually|monthly|weekly|daily|midnight|hourly)|[-0-9A-Za-z*?/,]+( +[-0-9A-Za-z*?/,]+){4})$"
)
HOST_PATTERN = r"^([a-zA-Z0-9_]([-a-zA-Z0-9_.]*[a-zA-Z0-9_])?\.?|[0-9a-fA-F]*:[0-9a-fA-F.]*:[0-9a-fA-F:.]*)$"
PUBLIC_KEY_PATTERN = r"^\s*(-----BEGIN PUBLIC KEY-----[\sA-Za-z0-9+/=]+-----END PUBLIC KEY-----[\s\x00]*)+$"
"""Public keys in PEM form, so that no private key is stored by mistake. MySQL ends its file with a NUL."""

_UUID = "[0-9a-fA-F]{8}-?([0-9a-fA-F]{4}-?){3}[0-9a-fA-F]{12}"
_GTIDS = rf"{_UUID}(\s*:\s*([a-zA-Z_][a-zA-Z0-9_]{{0,31}}|[0-9]+(\s*-\s*[0-9]+)?))+"
_POSITION = "[0-9]+-[0-9]+-[0-9]+"
START_PATTERN = rf"^\s*({_GTIDS}(\s*,\s*{_GTIDS})*|{_POSITION}(\s*,\s*{_POSITION})*)\s*$"
"""A GTID set as MySQL prints it, tags included, or a MariaDB position."""

_NOT_IN_NAMES = (
    r"""`.,;'"%?\[{(|\\^\x00-\x20\x7f-\xa0\xad"""
    "\u1680\u2000-\u200f\u2018\u2019\u201c\u201d\u2028-\u202f\u205f\u2060\u3000\ufeff"
)
_NAME_PART = f"(`([^`]|``)+`|[^{_NOT_IN_NAMES}]+)"
TABLE_PATTERN = rf"^{_NAME_PART}\.{_NAME_PART}$"
"""This pattern and the next accept only what a node does: one invalid filter would make it reject all users."""
_UINT32 = (
    "([0-9]{1,9}|[1-3][0-9]{9}|4[01][0-9]{8}|42[0-8][0-9]{7}|429[0-3][0-9]{6}|4294[0-8][0-9]{5}|42949[0-5][0-9]{4}"
    "|429496[0-6][0-9]{3}|4294967[01][0-9]{2}|42949672[0-8][0-9]|429496729[0-5])"
)
GTID_PATTERN = (
    "^([0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}(:[a-zA-Z_][a-zA-Z0-9_]{0,31})?:"
    f"|{_UINT32}-{_UINT32}-)[1-9][0-9]{{0,17}}$"
)

Size = Annotated[str, Field(pattern=SIZE_PATTERN, max_length=24)]
Duration = Annotated[str, Field(pattern=DURATION_PATTERN, max_length=24)]
ShortDuration = Annotated[str, Field(pattern=SHORT_DURATION_PATTERN, max_length=24)]
FractionalDuration = Annotated[str, Field(pattern=FRACTIONAL_DURATION_PATTERN, max_length=24)]
Name = Annotated[str, Field(min_length=1, max_length=253, pattern=NAME_PATTERN)]
SecretKey = Annotated[str, Field(min_length=1, max_length=253, pattern=r"^[-._a-zA-Z0-9]+$")]
PublicKey = Annotated[str, Field(max_length=4096, pattern=PUBLIC_KEY_PATTERN)]
TablePattern = Annotated[str, Field(pattern=TABLE_PATTERN, max_length=300)]
Gtid = Annotated[str, Field(pattern=GTID_PATTERN, max_length=100)]
Strings = Annotated[dict[str, str], Field(max_length=64)]
Affinity = Annotated[Json, Field(json_schema_extra={"x-pods": "V1Affinity"})]
"""This type and the next ones take their schemas from ``pods.json``, which ``scripts/pod-schema`` generates."""
NetworkPolicyPeer = Annotated[Json, Field(json_schema_extra={"x-pods": "V1NetworkPolicyPeer"})]
PodSecurityContext = Annotated[Json, Field(json_schema_extra={"x-pods": "V1PodSecurityContext"})]
PodSpec = Annotated[Json, Field(json_schema_extra={"x-pods": "V1PodSpec"})]
Resources = Annotated[Json, Field(json_schema_extra={"x-pods": "V1ResourceRequirements"})]
SecurityContext = Annotated[Json, Field(json_schema_extra={"x-pods": "V1SecurityContext"})]
Toleration = Annotated[Json, Field(json_schema_extra={"x-pods": "V1Toleration"})]
TopologySpread = Annotated[Json, Field(json_schema_extra={"x-pods": "V1TopologySpreadConstraint"})]


@dataclass(frozen=True, slots=True)
class Rule:
    """A CEL validation rule, its error message, and the field that the error is reported on."""

    rule: str
    message: str
    field: str | None = None


_KEEP_UNKNOWN: JsonDict = {"x-kubernetes-preserve-unknown-fields": True}
"""Lets a rule refuse a misspelt field, which the API server would otherwise drop unless the client asks it not to."""
_KEEP_NULL: JsonDict = {"nullable": True}  # likewise, for a list whose items are commented out
_NO_RESERVED_KEYS = "{}.all(k, !k.startsWith('kingbus.io/'))"
_NO_OPERATOR_LABELS = (
    "{}.all(k, !k.startsWith('kingbus.io/') && !(k in ['app.kubernetes.io/name', 'app.kubernetes.io/instance', "
    "'app.kubernetes.io/component', 'app.kubernetes.io/part-of', 'app.kubernetes.io/managed-by']))"
)
_OPERATOR_LABEL = (
    "a label that belongs to the operator (kingbus.io/*, or name, instance, component, part-of or managed-by of "
    "app.kubernetes.io)"
)
_DAY = "(Mon|Tue|Wed|Thu|Fri|Sat|Sun)"
_TIME = "([01][0-9]|2[0-3]):[0-5][0-9]"
WINDOW_PATTERN = f"^({_DAY}(,{_DAY})* )?{_TIME}-{_TIME}$"


class Model(BaseModel):
    """Base of the immutable, camelCase models. The API server drops or rejects unknown fields."""

    model_config = ConfigDict(alias_generator=to_camel, populate_by_name=True, frozen=True, extra="ignore")
    RULES: ClassVar[tuple[Rule, ...]] = ()


class SecretRef(Model):
    """A Secret in the cluster's namespace."""

    name: Name = Field(description="Name of the Secret.")


class AccountRef(SecretRef):
    """A Secret with a database account. With any field but ``name``, pods get only the account's own keys."""

    RULES = (
        Rule(
            "!has(self.username) || !has(self.usernameKey)",
            "username and usernameKey exclude each other: remove one of them",
            "usernameKey",
        ),
    )

    username: str | None = Field(
        default=None,
        min_length=1,
        max_length=80,
        pattern=r"^\S([^\r\n]*\S)?$",
        description="The account's name, for a Secret that holds only its password.",
    )
    username_key: SecretKey | None = Field(
        default=None, description="The Secret's key with the account's name. Default: username."
    )
    password_key: SecretKey | None = Field(
        default=None,
        description="The Secret's key with the password. Default: password. With this field, username or usernameKey, "
        "pods get none of the Secret's other passwords.",
    )

    @property
    def names_keys(self) -> bool:
        """Whether the reference selects an account from the Secret, rather than the whole Secret."""
        return (self.username, self.username_key, self.password_key) != (None, None, None)

    @property
    def keys(self) -> dict[str, str]:
        """The keys that the Secret must have, by the names of their files in a pod."""
        username = {"username": self.username_key or "username"} if self.username is None else {}
        return username | {"password": self.password_key or "password"}


class CaRef(SecretRef):
    """A Secret with a CA certificate."""

    ca_key: SecretKey | None = Field(
        default=None,
        description="The Secret's key with the CA certificate. Pods then get no other key, and use no client "
        "certificate. Set it, if only to ca.crt, for a Secret that holds a server's private key.",
    )


class IssuerRef(Model):
    """A cert-manager issuer."""

    name: Name = Field(description="Name of the Issuer or ClusterIssuer.")
    kind: Literal["Issuer", "ClusterIssuer"] = Field(default="Issuer", description="Issuer or ClusterIssuer.")
    group: str = Field(default="cert-manager.io", max_length=253, description="API group of the issuer.")


class Endpoint(Model):
    """An address of the source."""

    RULES = (
        Rule(
            r"!self.host.matches('\\.\\.|[^.:]{64}')",
            "host is not a valid host name: each part between dots must have 1 to 63 characters",
            "host",
        ),
        Rule(
            "!self.host.matches('^[^:]+:[0-9]+$')", "host must not include a port: set the field port instead", "host"
        ),
    )

    host: str = Field(
        min_length=1, max_length=253, pattern=HOST_PATTERN, description="Host name or IP address, without a port."
    )
    port: int = Field(default=3306, ge=1, le=65535, description="TCP port.")


class Candidate(Endpoint):
    """A server that is the source, or can become it."""

    priority: int | None = Field(
        default=None,
        ge=-1000,
        le=1000,
        description="With failover: of the servers that are equally up to date, the one with the highest priority is "
        "promoted. Default: 0.",
    )
    manual_only: bool | None = Field(
        default=None,
        description="With failover: promote this server only if `kingbus source promote` names it.",
    )


class TlsMode(StrEnum):
    """The modes of MySQL's ``--ssl-mode``."""

    DISABLED = "Disabled"
    PREFERRED = "Preferred"
    REQUIRED = "Required"
    VERIFY_CA = "VerifyCA"
    VERIFY_IDENTITY = "VerifyIdentity"


class SourceTls(Model):
    """TLS settings for the connection to the source."""

    RULES = (
        Rule(
            "!(self.mode in ['VerifyCA', 'VerifyIdentity']) || has(self.secretRef)",
            "modes VerifyCA and VerifyIdentity need a CA certificate: set secretRef to a Secret with the key ca.crt",
            "secretRef",
        ),
        Rule(
            "self.mode != 'Disabled' || !has(self.secretRef)",
            "secretRef is given but mode is Disabled: choose another mode, or remove secretRef",
            "mode",
        ),
        Rule(
            "!has(self.secretRef) || !has(self.secretRef.caKey) || self.mode in ['VerifyCA', 'VerifyIdentity']",
            "secretRef.caKey is given but this mode verifies no certificate: set mode to VerifyCA or VerifyIdentity",
            "mode",
        ),
    )

    mode: TlsMode = Field(
        default=TlsMode.PREFERRED,
        description="Disabled, Preferred, Required, VerifyCA or VerifyIdentity, with the meanings of MySQL's "
        "--ssl-mode.",
    )
    secret_ref: CaRef | None = Field(
        default=None,
        description="Secret with ca.crt to verify the source, and optionally a client certificate in tls.crt and "
        "tls.key. Only VerifyCA and VerifyIdentity require ca.crt.",
    )


class StartFrom(StrEnum):
    """The kind of position at which a new cluster starts to replicate."""

    EARLIEST = "Earliest"
    CURRENT = "Current"
    GTID_SET = "GtidSet"
    POSITION = "Position"


class Start(Model):
    """The position at which a new cluster starts to replicate."""

    RULES = (
        Rule(
            "(self.from == 'GtidSet') == has(self.gtidSet)",
            "from GtidSet needs gtidSet, and gtidSet needs from GtidSet: set both, or only from Earliest or Current",
            "gtidSet",
        ),
        Rule(
            f"!has(self.gtidSet) || self.gtidSet.matches(r'{START_PATTERN}')",
            "start.gtidSet is not a GTID set: write it as MySQL prints it (uuid:1-5,...), or as a MariaDB position "
            "such as 0-1-5",
            "gtidSet",
        ),
        Rule(
            "(self.from == 'Position') == has(self.position)",
            "from Position needs position, and position needs from Position: set both",
            "position",
        ),
    )

    from_: StartFrom = Field(
        default=StartFrom.EARLIEST,
        alias="from",
        description="Earliest: the source's oldest binlog. Current: its current position. GtidSet: every transaction "
        "that is not in gtidSet. Position: the binlog file that position names.",
    )
    gtid_set: str | None = Field(
        default=None,
        min_length=1,
        max_length=65536,
        description="A MySQL GTID set (uuid:1-5,...) or a MariaDB GTID position (0-1-5,...). Requires from: GtidSet.",
    )
    position: str | None = Field(
        default=None,
        pattern=r"^[^\s/:]+\.[0-9]{1,18}:[0-9]{1,19}$",
        max_length=512,
        description="FILE:POSITION, such as binlog.000042:157. Requires from: Position.",
    )


class Flavor(StrEnum):
    """The source's server type."""

    AUTO = "Auto"
    MYSQL = "MySQL"
    MARIADB = "MariaDB"


class Acknowledge(StrEnum):
    """When a cluster without failover acknowledges semi-synchronous commits."""

    AUTO = "Auto"
    ALWAYS = "Always"


class Compression(StrEnum):
    """A compression algorithm for the connection to the source, as MySQL names it."""

    ZLIB = "zlib"
    ZSTD = "zstd"
    UNCOMPRESSED = "uncompressed"


class FailoverMode(StrEnum):
    """The way in which a promotion is started."""

    OFF = "Off"
    MANUAL = "Manual"
    AUTOMATIC = "Automatic"


class Rejoin(StrEnum):
    """The former sources that become replicas without a command."""

    MANUAL = "Manual"
    CLEAN = "Clean"
    REWIND = "Rewind"


class AutoFill(Model):
    """Settings of the Job that fills an empty server."""

    credentials_secret_ref: AccountRef = Field(
        description="Secret with the keys username and password of an administrator, such as root. The login must work "
        "on the source and on a new, empty server. Only the Job gets it, and the nodes do not."
    )
    tool_image: str = Field(
        min_length=1,
        max_length=512,
        pattern=r"^\S+$",
        description="An image with the mysql or mariadb client, which loads a dump. Use the image of your servers.",
    )
    user: str = Field(
        default="repl",
        max_length=80,
        pattern=r"^[a-zA-Z0-9_-][-a-zA-Z0-9_.]*$",
        description="The user with which a filled server replicates from the cluster: a key of access.usersSecretRef.",
    )
    resources: Resources | None = Field(
        default=None,
        description="Resource requests and limits of the Job's containers. Default: 100m CPU and 256Mi requested.",
    )


class RollingUpdate(Model):
    """The StatefulSet of the database servers, if the operator is to restart their pods for an update."""

    stateful_set: str = Field(
        min_length=1,
        max_length=253,
        pattern=r"^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$",
        description="Its name, in the cluster's namespace. Its updateStrategy must be OnDelete.",
    )
    template_digest: str | None = Field(
        default=None,
        max_length=64,
        description="The update waits until the StatefulSet's pod template has the label kingbus.io/template with this "
        "value. If you change both with the template, tools such as Helm wait for the update.",
    )


class Failover(Model):
    """Settings for switchover and failover of the source."""

    RULES = (
        Rule(
            "!has(self.stalledAfter) || self.stalledAfter.matches('[1-9][0-9mhdw]|[5-9]s')",
            "source.failover.stalledAfter must be at least 5s",
            "stalledAfter",
        ),
        Rule(
            "!has(self.hostDownAfter) || duration(self.hostDownAfter) >= duration('2s')",
            "source.failover.hostDownAfter must be at least 2s",
            "hostDownAfter",
        ),
        Rule(
            "!has(self.maxReadLag) || self.maxReadLag.matches('[1-9]')",
            "source.failover.maxReadLag must be at least 1s",
            "maxReadLag",
        ),
        Rule(
            "!has(self.compareEvery) || self.compareEvery.matches('[1-9]')",
            "source.failover.compareEvery must be at least 1s",
            "compareEvery",
        ),
        Rule(
            "!has(oldSelf.revision) || (has(self.revision) && self.revision > oldSelf.revision) || "
            "(has(self.readReplicas) ? has(oldSelf.readReplicas) && self.readReplicas == oldSelf.readReplicas "
            ": !has(oldSelf.readReplicas))",
            "this would undo `kubectl kingbus candidates`: copy source.failover from `kubectl get blc -o yaml`. To "
            "change readReplicas, also raise failover.revision",
            "readReplicas",
        ),
    )

    mode: FailoverMode = Field(
        default=FailoverMode.OFF,
        description="Off: no promotion. Manual: promote with `kingbus source promote`. Automatic: also fail over when "
        'the source is unreachable or its commits stand still. Write "Off" in quotes, or YAML reads it as a boolean.',
    )
    candidates: list[Candidate] = Field(
        default_factory=list,
        max_length=15,
        description="Servers that can be promoted to source. They replicate from this cluster. Changes restart no pod.",
    )
    read_replicas: list[Endpoint] | None = Field(
        default=None,
        max_length=15,
        description="Servers that are managed like candidates and take reads, but are never promoted.",
    )
    max_read_lag: Duration | None = Field(
        default=None,
        description="How far a replica may be behind the log before it leaves the Service <name>-read. Default: 10s.",
    )
    read_from_source: bool | None = Field(
        default=None,
        description="Whether the Service <name>-read leads to the source while no replica takes reads. Default: true.",
    )
    revision: int | None = Field(
        default=None,
        ge=1,
        description="Raised by `kubectl kingbus candidates`. While it is set, the lists of servers can "
        "change only together with a higher number, so that an outdated manifest is refused.",
    )
    after: Duration = Field(
        default="10s", description="How long the source must be unreachable before automatic failover starts."
    )
    crashed_after: ShortDuration | None = Field(
        default=None,
        description="How long to wait instead if the source's process has crashed, such as 1s or 500ms. Default: the "
        "value of after.",
    )
    host_down_after: FractionalDuration | None = Field(
        default=None,
        description="How long to wait instead if the source's host sends no packet at all, such as 2.5s: at least 2s. "
        "Default: only after and stalledAfter apply.",
    )
    stalled_after: Duration | None = Field(
        default=None,
        description="How long commits may stand still, or a MariaDB source may be silent, before automatic failover "
        "starts: at least 5s. Default: 30s.",
    )
    rejoin: Rejoin = Field(
        default=Rejoin.MANUAL,
        description="Manual: a former source waits for `kingbus source rejoin`. Clean: it rejoins if it has no errant "
        "transactions. Rewind: otherwise it is rewound, with the grants of `source prepare --rejoin rewind`.",
    )
    purge_binlogs: Size | None = Field(
        default=None,
        description="Purge the oldest binlogs of each listed server that has more than this size of them, such as 2Gi, "
        "once the cluster has their transactions. Default: no purge. Ignored with mode Off.",
    )
    compare_every: Duration | None = Field(
        default=None,
        description="How often the leader compares the rows of each candidate with the source's. Default: 7d.",
    )
    accept_differences: list[Annotated[str, Field(min_length=1, max_length=400)]] | None = Field(
        default=None,
        max_length=200,
        description="The names of the settings and objects in which a server may differ from the source, and still "
        "replace it. The leader does not give these settings the source's values. Changes restart no pod.",
    )
    auto_fill: AutoFill | None = Field(
        default=None,
        description="Fill each listed server that is empty, and make it a replica. A server that has data is never "
        "changed. It needs tls.mode VerifyIdentity, or getPublicKey. Ignored with mode Off.",
    )
    rolling_update: RollingUpdate | None = Field(
        default=None,
        description="Restart the servers' pods when their StatefulSet changes: the replicas first and the source last, "
        "each only if writes can go on without it. Ignored with mode Off.",
    )
    keep_keys: bool | None = Field(
        default=None,
        description="Set by `kubectl kingbus candidates` when it adds a public key. Removing one of source.publicKeys "
        "then needs a higher revision too.",
    )
    keep_service: bool | None = Field(
        default=None,
        description="With mode Off: the Service <name>-source goes on leading to the source, which the leader polls "
        "but does not change. Set by `kubectl kingbus failover off`, so that no pod restarts.",
    )
    admin_secret_ref: AccountRef | None = Field(
        default=None,
        description="Secret with the keys username and password of the admin account, which fences and promotes "
        "servers. Default: credentialsSecretRef.",
    )


class Donor(Endpoint):
    """A server that is copied, and the account for that."""

    credentials_secret_ref: AccountRef = Field(
        description="Secret with the keys username and password of an account with the privileges for a dump."
    )


class Standby(Model):
    """A source that belongs to someone else, and that the cluster only reads until it takes over."""

    RULES = (
        Rule(
            "size(self.endpoints) > 0",
            "source.standby.endpoints is empty: name at least one host of that source",
            "endpoints",
        ),
    )

    endpoints: list[Endpoint] = Field(
        max_length=8, description="Addresses of that source, tried in order. A change restarts no pod."
    )
    credentials_secret_ref: AccountRef = Field(
        description="Secret with the keys username and password of your account there, which has the privileges to "
        "replicate and to dump. Kingbus changes nothing on that server."
    )
    tls: SourceTls = Field(default=SourceTls(), description="TLS settings for the connection to that source.")
    public_keys: list[PublicKey] = Field(
        default_factory=list,
        max_length=8,
        description="That source's RSA public keys (MySQL's public_key.pem), which authenticate it without a verified "
        "certificate.",
    )
    get_public_key: bool = Field(
        default=False,
        description="Send the password to any server behind these endpoints. Use it with tls.mode VerifyCA, or on a "
        "trusted network.",
    )
    take_over: bool = Field(
        default=False,
        description="Take over as soon as that source is read-only. Setting it back undoes nothing.",
    )
    copy_from: Donor | None = Field(
        default=None,
        description="The server that failover.autoFill copies if the endpoints lead to another Kingbus cluster, which "
        "has no tables. The TLS settings of this section apply to it too.",
    )


class Source(Model):
    """The server that the cluster replicates from."""

    RULES = (
        Rule(
            "!has(oldSelf.failover.revision) || "
            "(has(self.failover.revision) && self.failover.revision > oldSelf.failover.revision) || "
            "(self.endpoints == oldSelf.endpoints && self.failover.candidates == oldSelf.failover.candidates)",
            "this would undo `kubectl kingbus candidates`: copy source.endpoints, source.failover and "
            "source.publicKeys from `kubectl get blc -o yaml`. To change the servers, also raise failover.revision",
            "failover",
        ),
        Rule(
            "!has(oldSelf.failover.keepKeys) || !oldSelf.failover.keepKeys || !has(oldSelf.failover.revision) || "
            "(has(self.failover.revision) && self.failover.revision > oldSelf.failover.revision) || "
            "!has(oldSelf.publicKeys) || oldSelf.publicKeys.all(key, has(self.publicKeys) && key in self.publicKeys)",
            "this would undo `kubectl kingbus candidates`: copy source.failover and source.publicKeys from "
            "`kubectl get blc -o yaml`. To remove a key, also raise failover.revision",
            "failover",
        ),
        Rule(
            "!has(oldSelf.failover.keepService) || oldSelf.failover.mode != 'Off' || self.failover.mode == 'Off' || "
            "!has(oldSelf.failover.revision) || "
            "(has(self.failover.revision) && self.failover.revision > oldSelf.failover.revision)",
            "this would undo `kubectl kingbus failover off`: copy spec.source from `kubectl get blc -o yaml`. To turn "
            "failover on again, run `kubectl kingbus candidates add`, or also raise failover.revision",
            "failover",
        ),
        Rule(
            "self.failover.mode == 'Off' || size(self.endpoints) == 1",
            "with failover, source.endpoints must name exactly one server: keep the current source there, and move "
            "the others to failover.candidates",
            "endpoints",
        ),
        Rule(
            "!has(self.failover.autoFill) || self.tls.mode == 'VerifyIdentity' || self.getPublicKey",
            "source.failover.autoFill must verify a new server, whose public key is not known yet: give the servers "
            "certificates from a CA and set source.tls.mode to VerifyIdentity. On a trusted network, set getPublicKey",
            "failover",
        ),
        Rule(
            "!has(self.standby) || self.failover.mode != 'Off'",
            "source.standby needs source.failover.mode Manual or Automatic, which applies after the takeover",
            "standby",
        ),
        Rule(
            "!has(self.standby) || self.standby.endpoints.all(e, "
            "!self.endpoints.exists(o, o.host == e.host && o.port == e.port) && "
            "!(has(self.failover.candidates) && "
            "self.failover.candidates.exists(o, o.host == e.host && o.port == e.port)) && "
            "!(has(self.failover.readReplicas) && "
            "self.failover.readReplicas.exists(o, o.host == e.host && o.port == e.port)))",
            "source.standby.endpoints names one of the cluster's own servers: list only those in source.endpoints and "
            "source.failover, and the other source only in source.standby",
            "standby",
        ),
        Rule(
            "self.failover.mode == 'Off' || self.semiSync",
            "source.failover needs source.semiSync, without which a failover can lose commits: set it to true",
            "semiSync",
        ),
        Rule(
            "size(self.endpoints) > 0", "source.endpoints is empty: name at least one host of the source", "endpoints"
        ),
        Rule(
            "self.endpoints.all(e, self.endpoints.exists_one(o, o.host == e.host && o.port == e.port))",
            "source.endpoints names the same host and port twice: remove one of them",
            "endpoints",
        ),
        Rule(
            "size(self.compression) > 0",
            "source.compression is empty: list the allowed algorithms, or remove it for no compression",
            "compression",
        ),
        Rule(
            "self.compression.all(c, self.compression.exists_one(o, o == c))",
            "source.compression has a duplicate: name each once, the preferred first",
            "compression",
        ),
        Rule(
            "!has(self.start.gtidSet) || self.flavor == 'Auto' || "
            "(self.flavor == 'MySQL') == self.start.gtidSet.contains(':')",
            "source.start.gtidSet does not match source.flavor: write uuid:1-5 for MySQL, 0-1-5 for MariaDB",
            "start",
        ),
        Rule(
            "self.start == oldSelf.start",
            "source.start cannot change after creation: create a new BinlogCluster to start from another position",
            "start",
        ),
        Rule(
            "self.flavor == oldSelf.flavor || oldSelf.flavor == 'Auto' || self.flavor == 'Auto'",
            "source.flavor cannot change between MySQL and MariaDB, whose binlogs are incompatible: create a new "
            "BinlogCluster",
            "flavor",
        ),
    )

    endpoints: list[Candidate] = Field(
        max_length=16,
        description="Addresses of the source, tried in order. After a change, the cluster switches only if the new "
        "source has every transaction that the cluster has. With failover, a change never moves the source, and the "
        "current source must stay listed here or in failover.candidates.",
    )
    credentials_secret_ref: AccountRef = Field(
        description="Secret with the keys username and password of the replication account, which needs REPLICATION "
        "SLAVE and REPLICATION CLIENT. Changes apply at the next connection, without a restart. The optional key "
        "publicKey (MySQL's public_key.pem) authenticates the source without a verified certificate."
    )
    public_keys: list[PublicKey] = Field(
        default_factory=list,
        max_length=32,
        description="The RSA public keys (MySQL's public_key.pem) of all servers that the endpoints can lead to. They "
        "replace the Secret's publicKey.",
    )
    get_public_key: bool = Field(
        default=False,
        description="Send the password to any server behind the endpoints, as MySQL's GET_SOURCE_PUBLIC_KEY does. Use "
        "it with tls.mode VerifyCA, or on a trusted network.",
    )
    tls: SourceTls = Field(default=SourceTls(), description="TLS settings for the connection to the source.")
    flavor: Flavor = Field(default=Flavor.AUTO, description="MySQL, MariaDB, or Auto to detect the server type.")
    semi_sync: bool = Field(
        default=True,
        description="Acknowledge each transaction once a quorum has it on disk, if the source has semi-synchronous "
        "replication enabled.",
    )
    acknowledge: Acknowledge = Field(
        default=Acknowledge.AUTO,
        description="Auto: stop acknowledging once the source has enough other semi-synchronous replicas, because "
        "another system's failover may rely on them. Always: acknowledge beside them. Ignored with failover. A change "
        "restarts the pods.",
    )
    server_id: int | None = Field(
        default=None,
        ge=1,
        le=4294967295,
        description="The server id with which the cluster connects to the source. It must be unique among the "
        "source's replicas. Default: derived from this object's uid.",
    )
    compression: list[Compression] = Field(
        default=[Compression.UNCOMPRESSED],
        max_length=3,
        description="Allowed compression algorithms for the connection to the source, in order of preference: zstd "
        "(MySQL only), zlib, uncompressed. Unless the list has uncompressed, a source that supports none of them is "
        "refused.",
    )
    start: Start = Field(default=Start(), description="Where a new cluster starts to replicate. Immutable.")
    failover: Failover = Field(
        default=Failover(),
        description="Switchover and failover of the source. The Service <name>-source points to the current source, "
        "and is deleted with the cluster.",
    )
    standby: Standby | None = Field(
        default=None,
        description="Makes a new cluster a standby of another source. The other fields then describe its own servers, "
        "which start empty. It can be removed after the takeover.",
    )

    @property
    def has_failover(self) -> bool:
        """Return whether failover is enabled, so that the cluster decides which server is the source."""
        return self.failover.mode is not FailoverMode.OFF

    @property
    def auto_fill(self) -> AutoFill | None:
        """Return the settings with which empty servers are filled, if that is to happen."""
        return self.failover.auto_fill if self.has_failover else None

    @property
    def rolling_update(self) -> RollingUpdate | None:
        """Return the StatefulSet whose pods the operator restarts, if it is to do that."""
        return self.failover.rolling_update if self.has_failover else None

    @property
    def servers(self) -> list[Endpoint]:
        """Return all listed servers."""
        return [*self.endpoints, *self.failover.candidates, *(self.failover.read_replicas or ())]

    @property
    def is_routed(self) -> bool:
        """Return whether the leader polls the source, and points the source's Service at it."""
        return self.has_failover or bool(self.failover.keep_service)

    @property
    def trusts_by_address(self) -> bool:
        """Return whether nodes trust a server because their own configuration file lists its address."""
        return self.get_public_key or self.tls.mode is TlsMode.VERIFY_IDENTITY


class AccessTls(Model):
    """The server certificate that is presented to replicas."""

    RULES = (
        Rule(
            "!(has(self.secretRef) && has(self.issuerRef))",
            "secretRef and issuerRef exclude each other: remove one of them",
            "issuerRef",
        ),
        Rule(
            "!has(self.secretRef) || !has(self.dnsNames) || size(self.dnsNames) == 0",
            "dnsNames apply only to a generated certificate, not to the one in secretRef: remove one of the two",
            "dnsNames",
        ),
    )

    secret_ref: SecretRef | None = Field(
        default=None, description="Secret of type kubernetes.io/tls with tls.crt and tls.key."
    )
    issuer_ref: IssuerRef | None = Field(default=None, description="The cert-manager issuer of the certificate.")
    require: bool = Field(default=False, description="Refuse replicas that do not use TLS.")
    dns_names: list[Annotated[str, Field(max_length=253, pattern=DNS_NAME_PATTERN)]] = Field(
        default_factory=list,
        max_length=32,
        description="Additional DNS names for the certificate, such as that of a load balancer. The first label may "
        "be *.",
    )


class Privilege(StrEnum):
    """A privilege, as GRANT names it."""

    REPLICATION_SLAVE = "REPLICATION SLAVE"
    REPLICATION_CLIENT = "REPLICATION CLIENT"
    REPLICATION_MASTER_ADMIN = "REPLICATION MASTER ADMIN"
    SLAVE_MONITOR = "SLAVE MONITOR"
    PROCESS = "PROCESS"
    CONNECTION_ADMIN = "CONNECTION ADMIN"
    BINLOG_ADMIN = "BINLOG ADMIN"


MAX_QUERY_USERS = 10
"""Limit on users with ``queryAs``. The chart's admission policy checks their Secrets one by one, and its cost budget
allows 28 permission checks in all.
"""


class PasswordRef(SecretRef):
    """A Secret with a password."""

    key: SecretKey | None = Field(default=None, description="The Secret's key with the password. Default: password.")


class QueryAs(Model):
    """The source account under which a user's queries run."""

    user: str = Field(
        min_length=1,
        max_length=80,
        description="Name of the account on the source. It must not be the replication account or the failover admin "
        "account.",
    )
    password_secret_ref: PasswordRef = Field(
        description="Secret with the account's password. It may be usersSecretRef, with a key that begins with a dot. "
        "Changes to the Secret apply without a restart."
    )

    @property
    def password_key(self) -> str:
        return self.password_secret_ref.key or "password"


def _only_known_fields(*names: str) -> str:
    """Return a rule that an object has no other fields, and none that is null. Its schema needs `_KEEP_UNKNOWN`."""
    return "size(dyn(self)) == " + " + ".join(f"(has(self.{name}) ? 1 : 0)" for name in names)


class Tables(Model):
    """A table filter."""

    model_config = ConfigDict(extra="forbid", json_schema_extra=_KEEP_UNKNOWN)
    RULES = (
        Rule(
            _only_known_fields("include", "exclude", "skipGtids", "viewsAndTriggers", "trustStatements"),
            "tables has an empty or unknown field: expected include, exclude, skipGtids, viewsAndTriggers and "
            "trustStatements",
        ),
        Rule(
            "has(self.include) || has(self.exclude)",
            'tables needs include or exclude, as in {include: ["shop.*"]}: list the patterns, or remove tables',
        ),
    )

    include: list[TablePattern] | None = Field(
        default=None,
        min_length=1,
        max_length=1000,
        json_schema_extra=_KEEP_NULL,
        description="Patterns DATABASE.TABLE of the tables that the user receives. The only wildcard is *. Default: "
        "all tables.",
    )
    exclude: list[TablePattern] | None = Field(
        default=None,
        min_length=1,
        max_length=1000,
        json_schema_extra=_KEEP_NULL,
        description="Patterns of the tables that the user does not receive, even if include matches them.",
    )
    skip_gtids: list[Gtid] | None = Field(
        default=None,
        max_length=1000,
        description="Transactions that cannot be filtered and are to be sent empty: one GTID each, as the error that "
        "stopped the dump gives it.",
    )
    views_and_triggers: bool | None = Field(
        default=None,
        json_schema_extra=_KEEP_NULL,
        description="Whether the user receives views and triggers. With false, none can stop its replica by needing a "
        "withheld object. Default: true.",
    )
    trust_statements: bool | None = Field(
        default=None,
        description="Judge changes in statement format by the tables that their text names, instead of stopping the "
        "dump. Set it only if no trigger, view, stored function or MERGE table links an allowed table to a hidden one. "
        "Default: false.",
    )


class User(Model):
    """Settings for a user whose password is in the users Secret."""

    model_config = ConfigDict(json_schema_extra=_KEEP_UNKNOWN)
    RULES = (
        Rule(
            _only_known_fields(
                "name", "privileges", "requireTls", "queryAs", "tables", "uncompressEvents", "keepTableIds"
            ),
            "a user has an empty or unknown field: expected name, privileges, requireTls, queryAs, tables, "
            "uncompressEvents and keepTableIds",
        ),
    )

    name: str = Field(
        max_length=80,
        pattern=r"^[a-zA-Z0-9_-][-a-zA-Z0-9_.]*$",
        description="The user name, which is also its key in usersSecretRef.",
    )
    privileges: list[Privilege] = Field(
        default=[Privilege.REPLICATION_SLAVE, Privilege.REPLICATION_CLIENT],
        max_length=16,
        description="The user's privileges, as GRANT names them. Default: those that a replica needs.",
    )
    require_tls: bool = Field(default=False, description="Refuse this user's connections unless they use TLS.")
    query_as: QueryAs | None = Field(
        default=None,
        json_schema_extra={"nullable": False},  # the API server drops a null, which the rule would refuse
        description="Pass this user's queries through to the source under this account, so that a CDC tool needs no "
        "other host. Off by default. Adding or removing it, or naming another Secret, restarts the pods, unless the "
        "password is in usersSecretRef.",
    )
    tables: Tables | None = Field(
        default=None,
        description="Send this user only the changes to these tables. Put its password under the key .<name> of "
        "usersSecretRef, with a leading dot: unlike the key <name>, that never works without the filter.",
    )
    uncompress_events: bool = Field(
        default=False, description="Send this user compressed transactions and events as ordinary events."
    )
    # The CRD has no default for it: the API server would store that in every user, and an earlier CRD refuses it.
    keep_table_ids: bool | None = Field(
        default=None,
        json_schema_extra={"nullable": False},
        description="Send the source's own table ids, even after a change of source. Only for programs that copy "
        "binlog files byte for byte: a reader that caches table ids can report rows under the wrong table. "
        "Default: false.",
    )


class Access(Model):
    """Users and TLS settings for replicas."""

    RULES = (
        Rule(
            "!has(self.users) || size(self.users) == 0 || has(self.usersSecretRef)",
            "access.users needs a Secret with the users' passwords: name it in access.usersSecretRef",
            "users",
        ),
        Rule(
            f"!has(self.users) || size(self.users.filter(u, has(u.queryAs))) <= {MAX_QUERY_USERS}",
            f"at most {MAX_QUERY_USERS} of access.users may have queryAs: let several tools share a user",
            "users",
        ),
        Rule(
            "!has(self.users) || !has(self.usersSecretRef) || "
            "self.users.all(u, !has(u.queryAs) || "
            "(has(u.queryAs.passwordSecretRef.key) && u.queryAs.passwordSecretRef.key.matches('^[.][^.]')) || "
            "u.queryAs.passwordSecretRef.name != self.usersSecretRef.name)",
            "queryAs.passwordSecretRef must not be access.usersSecretRef, in which every key is a user, unless its key "
            "begins with a dot: choose such a key, or put the password in a Secret of its own",
            "users",
        ),
        Rule(
            "!has(oldSelf.revision) || (has(self.revision) && self.revision > oldSelf.revision) || "
            "(has(self.users) && has(oldSelf.users) && self.users == oldSelf.users) || "
            "((!has(self.users) || size(self.users) == 0) && (!has(oldSelf.users) || size(oldSelf.users) == 0))",
            "this would undo `kubectl kingbus users`: copy spec.access from `kubectl get blc -o yaml`. To change the "
            "users, also raise access.revision",
            "users",
        ),
    )

    users_secret_ref: SecretRef | None = Field(
        default=None,
        description="Secret with one key per user name, whose value is the password. Without it, no client can log "
        "in. Changes apply without a restart, and keep existing connections.",
    )
    users: list[User] = Field(
        default_factory=list,
        max_length=100,
        description="Settings for the users in usersSecretRef. A user that is not listed here can read all tables.",
        json_schema_extra={"x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"]},
    )
    revision: int | None = Field(
        default=None,
        ge=1,
        description="Raised by `kubectl kingbus users`. While it is set, the users can change only "
        "together with a higher number, so that an outdated manifest is refused.",
    )
    tls: AccessTls = Field(
        default=AccessTls(),
        description="The server certificate for replicas. By default the operator's CA issues it, and its ca.crt is "
        "in the Secret <name>-tls.",
    )
    server_id: int | None = Field(
        default=None,
        ge=1,
        le=4294967295,
        description="The server id that replicas see. It must differ from theirs. Default: derived from this object's "
        "uid.",
    )

    @property
    def query_accounts(self) -> dict[str, QueryAs]:
        """Return ``queryAs`` of each user that has it, sorted by user name."""
        return {user.name: user.query_as for user in sorted(self.users, key=lambda user: user.name) if user.query_as}

    @property
    def mounted_query_accounts(self) -> dict[str, QueryAs]:
        """Return the `query_accounts` whose password is not in the users Secret, and so needs a mount of its own."""
        users = self.users_secret_ref and self.users_secret_ref.name
        return {name: one for name, one in self.query_accounts.items() if one.password_secret_ref.name != users}


class Retention(Model):
    """Limits beyond which binlogs are purged."""

    RULES = (
        Rule(
            "!has(self.maxAge) || self.maxAge.matches('[1-9]')",
            "storage.retention.maxAge must not be zero: set for example 7d, or leave it out",
            "maxAge",
        ),
        Rule(
            "!has(self.maxBytes) || !quantity(self.maxBytes).isLessThan(quantity('256Mi'))",
            "storage.retention.maxBytes is smaller than two log segments: set at least 256Mi",
            "maxBytes",
        ),
    )

    max_age: Duration | None = Field(
        default="7d", description="Purge binlogs older than this: a number with s, m, h, d or w, such as 7d."
    )
    max_bytes: Size | None = Field(
        default=None,
        description="Purge the oldest binlogs when the log exceeds this size. Default: 80% of storage.size.",
    )
    keep_for_replicas: bool = Field(
        default=True, description="Keep binlogs that a connected replica still needs, as long as there is free space."
    )
    keep_for_replicas_for: Duration | None = Field(
        default=None, description="How long to keep binlogs for a disconnected replica, up to 30d. Default: 1d."
    )


class Reclaim(StrEnum):
    """The policy for volumes that are no longer needed."""

    RETAIN = "Retain"
    DELETE = "Delete"


class AccessMode(StrEnum):
    """The access mode of a PersistentVolumeClaim."""

    ONCE = "ReadWriteOnce"
    ONCE_POD = "ReadWriteOncePod"


class Storage(Model):
    """The volume of each pod."""

    RULES = (
        Rule(
            "quantity(self.size).compareTo(quantity(oldSelf.size)) >= 0",
            "storage.size cannot shrink: keep it, or create a new BinlogCluster with smaller volumes",
            "size",
        ),
        Rule(
            "has(self.storageClassName) == has(oldSelf.storageClassName) && "
            "(!has(self.storageClassName) || self.storageClassName == oldSelf.storageClassName)",
            "storage.storageClassName cannot change: restore the old value, or create a new BinlogCluster in the new "
            "class",
            "storageClassName",
        ),
        Rule(
            "self.accessMode == oldSelf.accessMode",
            "storage.accessMode cannot change: restore the old value, or create a new BinlogCluster",
            "accessMode",
        ),
        Rule(
            "!has(self.retention) || !has(self.retention.maxBytes) || !isQuantity(self.size) || "
            "quantity(self.retention.maxBytes).isLessThan(quantity(self.size))",
            "storage.retention.maxBytes must be less than storage.size: lower it (80% of the size is a good value), "
            "or raise storage.size",
            "retention",
        ),
        Rule("isQuantity(self.size)", "storage.size is not a valid quantity: write a size such as 50Gi", "size"),
        Rule(
            "!isQuantity(self.size) || !quantity(self.size).isLessThan(quantity('1Gi'))",
            "storage.size is too small for the log: set at least 1Gi",
            "size",
        ),
        Rule(
            "!isQuantity(self.size) || quantity(self.size).isLessThan(quantity('1Ei'))",
            "storage.size must be less than 1Ei: write a size such as 50Gi",
            "size",
        ),
    )

    size: Size = Field(
        description="Size of each pod's volume, such as 50Gi. It can grow if the storage class allows expansion."
    )
    storage_class_name: Name | None = Field(default=None, description="Storage class of the volumes. Immutable.")
    initial_storage_class_name: Name | None = Field(
        default=None,
        description="Like storageClassName, which overrides it. It may change, but an existing cluster keeps "
        "its class.",
    )
    access_mode: AccessMode = Field(
        default=AccessMode.ONCE,
        description="ReadWriteOnce, or ReadWriteOncePod if the storage supports it, which also keeps other pods on "
        "the same host from mounting the volume. Immutable.",
    )
    encrypted_volume: bool | None = Field(
        default=None,
        description="Your word that the storage class encrypts its volumes, as an encrypted binlog requires.",
    )
    retention: Retention = Field(default=Retention(), description="Limits beyond which binlogs are purged.")
    reclaim: Reclaim = Field(
        default=Reclaim.RETAIN,
        description="Retain keeps the volumes of a deleted cluster and of removed members. Delete deletes them.",
    )


class Encryption(Model):
    """Encryption of archive objects."""

    key_secret_ref: SecretRef = Field(
        description="Secret with the key keys, which holds one encryption key per line (openssl rand -hex 32). The "
        "last one encrypts, and all of them decrypt. An object cannot be read without its key. Changes apply without "
        "a restart."
    )


class ArchiveTls(Model):
    """TLS settings for the connection to the object store."""

    secret_ref: SecretRef = Field(
        description="Secret with the key ca.crt: PEM certificates of the CAs that verify the store. Pods mount no "
        "other key of this Secret."
    )


class Backups(Model):
    """Scheduled backups of the database."""

    RULES = (
        Rule(
            "!(has(self.dumpEvery) || has(self.maxRate)) || (has(self.method) && self.method == 'Clone')",
            "archive.backups.dumpEvery and maxRate are for clones: set method: Clone, or remove them",
            "method",
        ),
    )

    schedule: str = Field(
        max_length=200, pattern=SCHEDULE_PATTERN, description="A cron schedule in UTC, such as 0 3 * * * or @daily."
    )
    keep: int = Field(
        default=7,
        ge=1,
        le=10000,
        description="How many backups to keep, and for how many days the last one of the day. Others are deleted after "
        "each backup.",
    )
    method: Literal["Dump", "Clone"] | None = Field(
        default=None,
        description="Dump (the default) or Clone. A clone is much faster, but restores only through Kingbus and only "
        "into the same MySQL series, so set dumpEvery too.",
    )
    dump_every: Duration | None = Field(
        default=None,
        description="With method Clone, the job also takes a dump if the newest usable one is this old, such as 7d.",
    )
    max_rate: Size | None = Field(
        default=None,
        description="The most that a clone reads in a second, such as 100Mi. At least 1M. Default: no limit.",
    )
    max_blocking_time: Duration | None = Field(
        default=None,
        description="A backup stops if it blocks another session, such as an ALTER TABLE, for longer than this. The "
        "job starts it again after 5 minutes. At least 1s. Default: 10s.",
    )
    prune_binlogs: bool | None = Field(
        default=None,
        description="Also delete the archived binlogs that no kept backup and no reader needs. The job then gets the "
        "admin token, to ask the nodes for their readers.",
    )
    verify_candidates: bool | None = Field(
        default=None,
        description="After the backup, compare each failover candidate with the source. One that differs cannot be "
        "promoted, and fails the job. The job then gets the admin token, to record the results.",
    )
    connections: int | None = Field(
        default=None,
        ge=1,
        le=16,
        description="How many connections read the dump's snapshot. Default: 4.",
    )
    credentials_secret_ref: AccountRef = Field(
        description="Secret with the key my.cnf: a MySQL option file with the account that dumps, in a [client] "
        "section. Its other keys, such as a CA certificate, are files in /etc/kingbus/backup. With username, "
        "usernameKey or passwordKey, the job needs no my.cnf, and verifies the server as the nodes verify the source."
    )
    from_: Endpoint | None = Field(
        default=None,
        alias="from",
        description="The server to dump, such as a replica. Default: the Service <name>-source with failover, or "
        "else the first of source.endpoints.",
    )
    resources: Resources | None = Field(
        default=None,
        description="Resource requests and limits of a backup's containers. Default: 100m CPU and 256Mi requested.",
    )


class Archive(Model):
    """Binlogs in object storage."""

    RULES = (
        Rule(
            "!self.interval.matches('[dw]') && duration(self.interval) >= duration('1s') && "
            "duration(self.interval) <= duration('24h')",
            "archive.interval must be between 1s and 24h: set for example 10s",
            "interval",
        ),
    )

    url: str = Field(
        max_length=1000,
        pattern=ARCHIVE_PATTERN,
        description="s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX, used by this cluster only, or "
        "file:///DIRECTORY on a shared volume that podTemplate mounts. Before you change it, copy the archive to the "
        "new location.",
    )
    endpoint: str | None = Field(
        default=None,
        max_length=300,
        pattern=ADDRESS_PATTERN,
        description="URL of the store, such as https://minio.minio:9000 or https://ACCOUNT.blob.core.windows.net. "
        "Default: that of the cloud.",
    )
    region: str | None = Field(
        default=None,
        pattern=REGION_PATTERN,
        description="Region of an S3 bucket. Default: AWS_REGION in the pods' environment, or else us-east-1.",
    )
    tls: ArchiveTls | None = Field(
        default=None, description="The CA of a store with a private certificate. Default: the public CAs."
    )
    credentials_secret_ref: SecretRef | None = Field(
        default=None,
        description="Secret with the key credentials: an AWS credentials file with a [default] section, the JSON key "
        "of a Google service account, or an Azure connection string. Changes apply without a restart. Default: the "
        "pods' cloud role; see serviceAccountAnnotations.",
    )
    interval: Duration = Field(
        default="10s",
        description="How often new binlog data is uploaded. An upload starts earlier once 16 MiB are waiting.",
    )
    encryption: Encryption | None = Field(default=None, description="Encrypt archive objects. Off by default.")
    backups: Backups | None = Field(
        default=None,
        description="Store backups of the database in the archive, with the CronJob <name>-backup. Changes restart "
        "no pod.",
    )


class FromArchive(Model):
    """The archive to bootstrap from."""

    name: str | None = Field(
        default=None,
        pattern=r"^[A-Za-z0-9-]{1,64}$",
        description="The archive to use if archive.url holds those of several clusters. The condition Degraded lists "
        "them.",
    )


class Bootstrap(Model):
    """Settings for creating the cluster."""

    archive: FromArchive | None = Field(
        default=None,
        description="Bootstrap from the binlogs at archive.url, with the same file names, positions and GTIDs. Use "
        "this when all volumes of the original cluster are lost.",
    )
    continue_archive: bool | None = Field(
        default=None,
        description="If archive.url already holds binlogs, bootstrap from them, and route applications to no server "
        "until you have restored the database or chosen to start a new history. This keeps an empty database from "
        "replacing a lost one. Off by default.",
    )


class ServiceType(StrEnum):
    """A Kubernetes Service type."""

    CLUSTER_IP = "ClusterIP"
    NODE_PORT = "NodePort"
    LOAD_BALANCER = "LoadBalancer"


class ServiceTemplate(Model):
    """Settings of a Service."""

    RULES = (
        Rule(
            f"!has(self.annotations) || {_NO_RESERVED_KEYS.format('self.annotations')}",
            "annotations must not use the reserved prefix kingbus.io/: use names of your own",
            "annotations",
        ),
        Rule(
            f"!has(self.labels) || {_NO_OPERATOR_LABELS.format('self.labels')}",
            f"labels sets {_OPERATOR_LABEL}: use names of your own",
            "labels",
        ),
        Rule(
            "self.type != 'ClusterIP' || (!has(self.nodePort) && !has(self.externalTrafficPolicy))",
            "nodePort and externalTrafficPolicy do not apply to type ClusterIP: set type to NodePort or LoadBalancer, "
            "or remove them",
            "type",
        ),
        Rule(
            "self.type == 'LoadBalancer' || (!has(self.loadBalancerClass) && !has(self.loadBalancerSourceRanges))",
            "loadBalancerClass and loadBalancerSourceRanges are for a load balancer: set type to LoadBalancer, or "
            "remove them",
            "type",
        ),
    )

    type: ServiceType = Field(default=ServiceType.CLUSTER_IP, description="ClusterIP, NodePort or LoadBalancer.")
    annotations: Strings | None = Field(default=None, description="Annotations of the Service.")
    labels: Strings | None = Field(default=None, description="Additional labels of the Service.")
    port: int = Field(default=3306, ge=1, le=65535, description="The port that clients connect to.")
    node_port: int | None = Field(
        default=None, ge=1, le=65535, description="The node port. By default Kubernetes chooses one."
    )
    external_traffic_policy: Literal["Cluster", "Local"] | None = Field(
        default=None,
        description="Cluster (the default): every host forwards connections. Local: only hosts with a pod do, which "
        "preserves the client's address.",
    )
    load_balancer_class: str | None = Field(
        default=None, min_length=1, max_length=316, description="The load balancer implementation. Immutable."
    )
    load_balancer_source_ranges: list[Annotated[str, Field(max_length=43, pattern=RANGE_PATTERN)]] | None = Field(
        default=None,
        max_length=64,
        description="Address ranges that may connect to the load balancer, such as 10.0.0.0/8.",
    )
    ip_family_policy: Literal["SingleStack", "PreferDualStack", "RequireDualStack"] | None = Field(
        default=None, description="Whether the Service is single-stack or dual-stack (IPv4 and IPv6)."
    )


class Services(Model):
    """The Services for replicas and for applications."""

    leader: ServiceTemplate = Field(
        default=ServiceTemplate(), description="The Service <name>, which selects the leader."
    )
    replicas: ServiceTemplate = Field(
        default=ServiceTemplate(), description="The Service <name>-replicas, which selects every ready pod."
    )
    source: ServiceTemplate | None = Field(
        default=None, description="With failover: the Service <name>-source, which leads to the source."
    )
    read: ServiceTemplate | None = Field(
        default=None, description="With failover: the Service <name>-read, which leads to the replicas that take reads."
    )


class NetworkPolicyMode(StrEnum):
    """Whom the cluster's NetworkPolicy admits to the MySQL and admin ports."""

    AUTO = "Auto"
    OPEN = "Open"
    RESTRICTED = "Restricted"
    DISABLED = "Disabled"


class NetworkPolicy(Model):
    """The NetworkPolicy of the nodes."""

    RULES = (
        Rule(
            "self.mode == 'Restricted' || !has(self.from) || size(self.from) == 0",
            "from applies only to mode Restricted: set that mode, or remove from",
            "mode",
        ),
    )

    mode: NetworkPolicyMode = Field(
        default=NetworkPolicyMode.AUTO,
        description="Open: everyone may reach the MySQL and admin ports, even in a namespace that denies by default. "
        "Restricted: only the nodes, the operator, the cluster's jobs and the peers in from may. Auto: like Restricted "
        "if another NetworkPolicy selects the nodes, and otherwise like Open. Disabled: the operator deletes its "
        "policy.",
    )
    from_: list[NetworkPolicyPeer] = Field(
        default_factory=list,
        alias="from",
        max_length=64,
        description="The peers that mode Restricted also admits, as in a NetworkPolicy. Name the replicas, the source "
        "and its candidates, other readers, and Prometheus.",
    )
    ambient: bool = Field(
        default=False,
        description="Also admit the same clients to port 15008, the tunnel of Istio's ambient mode. It leads to every "
        "port, so only the nodes' certificates, or an AuthorizationPolicy of yours, then guard the Raft port.",
    )


class Monitoring(Model):
    """Objects for the Prometheus operator, created if its CRDs are installed."""

    RULES = (
        Rule(
            f"!has(self.labels) || {_NO_OPERATOR_LABELS.format('self.labels')}",
            f"monitoring.labels sets {_OPERATOR_LABEL}: let Prometheus select by another label",
            "labels",
        ),
    )

    pod_monitor: bool = Field(default=True, description="Create a PodMonitor.")
    prometheus_rule: bool = Field(default=True, description="Create a PrometheusRule with the alerts.")
    labels: Strings | None = Field(
        default=None,
        description="Labels of both objects, by which your Prometheus selects them. A default kube-prometheus-stack "
        "ignores them without the label release, whose value is the name of its Helm release.",
    )


class PodMetadata(Model):
    """Additional pod metadata."""

    labels: Strings | None = Field(default=None, description="Additional labels.")
    annotations: Strings | None = Field(default=None, description="Additional annotations.")


class PodTemplate(Model):
    """Additions to the pod template."""

    metadata: PodMetadata | None = Field(default=None, description="Additional labels and annotations.")
    spec: PodSpec | None = Field(default=None, description="Additions to the pod spec.")


class Approval(StrEnum):
    """The approval that an update needs."""

    AUTOMATIC = "Automatic"
    MANUAL = "Manual"


class Updates(Model):
    """The schedule for pod restarts that no spec change caused, mainly those after an operator upgrade."""

    approval: Approval = Field(
        default=Approval.AUTOMATIC,
        description="With Manual, each update waits until the annotation kingbus.io/approved-update names it. The "
        "condition Progressing shows the command.",
    )
    windows: list[Annotated[str, Field(max_length=40, pattern=WINDOW_PATTERN)]] = Field(
        default_factory=list,
        max_length=32,
        description="Times at which an update may start, in UTC, such as 02:00-05:00, or Sat,Sun 22:00-04:00 (which "
        "ends on the next day). Default: any time.",
    )


class Spread(StrEnum):
    """Whether the pods must run on different hosts."""

    PREFERRED = "Preferred"
    REQUIRED = "Required"


class Spec(Model):
    """The desired state of a BinlogCluster."""

    RULES = (
        Rule(
            "self.replicas in [1, 3, 5, 7]",
            "replicas must be 1, 3, 5 or 7: an even number tolerates no more failures than the odd number below it",
            "replicas",
        ),
        Rule(
            "!has(self.source.failover.autoFill) || has(self.access.usersSecretRef)",
            "source.failover.autoFill needs a user with which a filled server replicates: set access.usersSecretRef",
            "access",
        ),
        Rule(
            "!has(self.source.serverId) || !has(self.access.serverId) || self.source.serverId != self.access.serverId",
            "source.serverId and access.serverId must differ: the source sees the first, and replicas see the second",
            "access",
        ),
        Rule(
            "!has(self.access.users) || self.access.users.all(u, !has(u.queryAs) || "
            "u.queryAs.passwordSecretRef.name != self.source.credentialsSecretRef.name && "
            "(!has(self.source.failover.adminSecretRef) || "
            "u.queryAs.passwordSecretRef.name != self.source.failover.adminSecretRef.name))",
            "queryAs must not use the Secret of the replication account or of the failover admin account: create a "
            "separate account on the source, with its own Secret",
            "access",
        ),
        Rule(
            "!has(self.bootstrap) || !has(self.bootstrap.archive) || has(self.archive)",
            "bootstrap.archive needs spec.archive: copy that section from the lost cluster",
            "bootstrap",
        ),
        Rule(
            "!has(self.podLabels) || self.podLabels.all(k, !k.startsWith('kingbus.io/') && "
            "!k.startsWith('app.kubernetes.io/') && !k.contains('statefulset.kubernetes.io/'))",
            "podLabels may not set labels of kingbus.io, app.kubernetes.io or statefulset.kubernetes.io, which select "
            "the cluster's pods: use names of your own",
            "podLabels",
        ),
        Rule(
            f"!has(self.podAnnotations) || {_NO_RESERVED_KEYS.format('self.podAnnotations')}",
            "podAnnotations must not use the reserved prefix kingbus.io/: use names of your own",
            "podAnnotations",
        ),
        Rule(
            f"!has(self.serviceAccountAnnotations) || {_NO_RESERVED_KEYS.format('self.serviceAccountAnnotations')}",
            "serviceAccountAnnotations must not use the reserved prefix kingbus.io/: use names of your own",
            "serviceAccountAnnotations",
        ),
    )

    replicas: int = Field(default=3, description="Number of nodes in the Raft cluster: 1, 3, 5 or 7.")
    image: str | None = Field(
        default=None,
        min_length=1,
        max_length=512,
        pattern=r"^\S+$",
        description="Container image; by default the operator's own.",
    )
    image_pull_policy: Literal["Always", "IfNotPresent", "Never"] | None = Field(
        default=None, description="Image pull policy. Default: that of Kubernetes."
    )
    image_pull_secrets: list[SecretRef] = Field(
        default_factory=list, max_length=16, description="Secrets to pull the image with."
    )
    source: Source = Field(description="The server that the cluster replicates from.")
    access: Access = Field(default=Access(), description="Users and TLS settings for replicas.")
    storage: Storage = Field(description="The volume of each pod.")
    archive: Archive | None = Field(
        default=None,
        description="Archive binlogs to object storage. They are purged from the volumes only after they are "
        "archived, and are then served from the archive.",
    )
    bootstrap: Bootstrap | None = Field(
        default=None,
        description="How to create the cluster. By default it starts with an empty log. Ignored once the cluster "
        "exists.",
    )
    services: Services = Field(default=Services(), description="The Services for replicas.")
    network_policy: NetworkPolicy = Field(default=NetworkPolicy(), description="Who may connect to the nodes.")
    monitoring: Monitoring = Field(default=Monitoring(), description="Objects for the Prometheus operator.")
    resources: Resources | None = Field(
        default=None,
        description="Resource requests and limits of the container. Default: requests for a lightly loaded node, and "
        "no limits.",
    )
    node_selector: Strings | None = Field(default=None, description="Labels of the nodes that pods may run on.")
    initial_node_selector: Strings | None = Field(
        default=None,
        description="Like nodeSelector, which overrides it. But if it is added or changed later, the pods only prefer "
        "such nodes, because their volumes may be tied to others.",
    )
    spread: Spread | None = Field(
        default=None,
        description="Required: no two pods share a host, and a pod waits until it has its own. In an existing "
        "cluster, that takes effect once its pods run on different hosts. Default: Preferred. A change restarts no "
        "running pod.",
    )
    affinity: Affinity | None = Field(
        default=None, description="Affinity of the pods; by default they prefer different nodes."
    )
    tolerations: list[Toleration] | None = Field(default=None, max_length=64, description="Tolerations of the pods.")
    topology_spread_constraints: list[TopologySpread] | None = Field(
        default=None,
        max_length=16,
        description="Topology spread constraints of the pods. labelSelector defaults to the cluster's pods.",
    )
    priority_class_name: Name | None = Field(default=None, description="Priority class of the pods.")
    pod_annotations: Strings | None = Field(default=None, description="Additional annotations of the pods.")
    pod_labels: Strings | None = Field(default=None, description="Additional labels of the pods.")
    service_account_annotations: Strings | None = Field(
        default=None,
        description="Annotations of the pods' ServiceAccount, such as eks.amazonaws.com/role-arn for a cloud role. "
        "Requires permission to create pods.",
    )
    pod_security_context: PodSecurityContext | None = Field(
        default=None,
        description="Replaces the pods' default securityContext, which sets user and group 10001. On platforms that "
        "choose them, such as OpenShift, use {runAsNonRoot: true}. Requires permission to create pods.",
    )
    security_context: SecurityContext | None = Field(
        default=None,
        description="Replaces the container's default securityContext. Requires permission to create pods.",
    )
    pod_template: PodTemplate | None = Field(
        default=None,
        description="Additions to the pods' metadata and spec, such as containers, volumes, and env and volumeMounts "
        "for the container kingbus. The operator's own settings take precedence. Requires permission to create pods.",
    )
    updates: Updates = Field(
        default=Updates(),
        description="When pods may be restarted without a spec change, mainly after an operator upgrade.",
    )
    operator_class: str | None = Field(
        default=None,
        max_length=63,
        description="The class of the operator that manages this cluster. Default: the operator that has no class.",
    )
    paused: bool = Field(
        default=False,
        description="If true, the operator only reports status and changes nothing. The nodes keep running and "
        "electing leaders.",
    )

    @property
    def backups(self) -> Backups | None:
        return None if self.archive is None else self.archive.backups


@dataclass(frozen=True, slots=True)
class Cluster:
    """A parsed BinlogCluster."""

    namespace: str
    name: str
    uid: str
    generation: int
    spec: Spec
    created: str = ""
    """The creation time, in RFC 3339, to the second."""
    cluster_id: str = ""
    """The value of ``status.clusterId``."""
    approved_update: str = ""
    """The value of the annotation kingbus.io/approved-update."""
    last_applied: str = ""
    """The manifest as ``kubectl apply`` was last given it, in JSON. Other tools do not record it."""
    stalled_reason: str = ""
    """The reason of the stored condition Stalled."""

    @property
    def server_ids(self) -> tuple[int, int]:
        """Return the server ids that the source and the replicas see. They must be unique per source."""
        derived = 10**9 + int(hashlib.sha256(self.uid.encode()).hexdigest()[:8], 16) % 10**9 * 2
        return self.spec.source.server_id or derived, self.spec.access.server_id or derived + 1

    @classmethod
    def parse(cls, body: Json) -> Cluster:
        """Parse an object from the API server. Raises pydantic.ValidationError if it does not match this CRD."""
        metadata = body["metadata"]
        status = body.get("status")
        assert isinstance(metadata, dict)
        annotations = metadata.get("annotations") or {}
        conditions = status.get("conditions", ()) if isinstance(status, dict) else ()
        return cls(
            namespace=str(metadata["namespace"]),
            name=str(metadata["name"]),
            uid=str(metadata.get("uid", "")),
            generation=int(metadata.get("generation", 1)),
            spec=Spec.model_validate(body.get("spec")),
            created=str(metadata.get("creationTimestamp", "")),
            cluster_id=str(status.get("clusterId", "")) if isinstance(status, dict) else "",
            approved_update=str(annotations.get("kingbus.io/approved-update", "")),
            last_applied=str(annotations.get("kubectl.kubernetes.io/last-applied-configuration", "")),
            stalled_reason=next((str(one.get("reason")) for one in conditions if one.get("type") == "Stalled"), ""),
        )


NAME_RULES = (
    Rule(
        "self.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$') && size(self.metadata.name) <= 40",
        "metadata.name must be at most 40 lower-case letters, digits and '-', start with a letter and end with a "
        "letter or digit, because Services and pods are named after it: choose another name",
    ),
)
