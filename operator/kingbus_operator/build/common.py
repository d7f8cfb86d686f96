"""Inputs, names, labels and object metadata that all builders share."""

import hashlib
import json
from collections.abc import Mapping
from dataclasses import dataclass, field

from kingbus_node.util.read_token import read_token_secret
from kingbus_operator.api import API_VERSION, KIND
from kingbus_operator.api.types import Cluster, Json

MANAGER = "kingbus-operator"
"""The field manager of server-side apply, and the value of app.kubernetes.io/managed-by."""
OPERATOR_NAMESPACE = "kingbus-system"  # where the manifests install the operator by default

POD_NAME_LABEL = "statefulset.kubernetes.io/pod-name"
ROLE_LABEL = "kingbus.io/role"
CLUSTER_LABEL = "kingbus.io/cluster"
"""Pod label: whether the pod's data belongs to the recorded cluster. If not, it gets no replica traffic."""
OWN, OTHER = "own", "other"
"""Values of CLUSTER_LABEL. Pods are created with OWN, so that they serve while no operator runs."""
CLUSTER_VARIABLE = "KINGBUS_CLUSTER_ID"
"""Environment variable with the id of the pod's cluster. The node refuses to lead a cluster with another id."""
TERM_ANNOTATION = "kingbus.io/term"
"""On the leader Service: the Raft term of the leader that its selector names."""
CLUSTER_ANNOTATION = "kingbus.io/cluster-id"
"""On claims: the id of the cluster that the volume belongs to, which identifies retained volumes."""
REMOVED_ANNOTATION = "kingbus.io/removed"
"""On claims of removed members, to allow deletion. The value is the claim's uid, which a restored copy lacks."""
INCARNATION_ANNOTATION = "kingbus.io/disk"
"""On the first claim, until bootstrap is complete: the incarnation (data directory id) chosen for the bootstrap."""
TEMPLATE_ANNOTATION = "kingbus.io/template"
"""On pods: the digest of the pod template that they were created from, or have reached by reloading their file."""
RESTART_ANNOTATION = "kingbus.io/restart"
"""On pods: the same digest without the settings that nodes reload."""
REFRESH_ANNOTATION = "kingbus.io/refreshed"
"""On pods: the time of a change whose only purpose is that the kubelet refreshes the pod's files."""
RELEASE_ANNOTATION = "kingbus.io/release"
"""On pods: the image of the operator release that created them, whichever image they run."""
SPEC_ANNOTATION = "kingbus.io/asked"
"""On pods: a digest of the spec fields that affect them. If it is unchanged, the user did not cause a new template."""
REPLACE_ANNOTATION = "kingbus.io/replace"
"""On claims: an administrator sets it to "true" to replace the volume with an empty one."""
PODS_ANNOTATION = "kingbus.io/pods"
"""On EndpointSlices: in JSON, the fields that the leader adds to an endpoint, by the IP address of a database's pod."""
RESTARTED_ANNOTATION = "kubectl.kubernetes.io/restartedAt"
"""On the pod template: set by ``kubectl rollout restart``."""
CONFIG_ANNOTATION = "kingbus.io/config"
"""On pods: a digest of the configuration that they were started with."""

ANY_ADDRESS = "0.0.0.0"
"""The wildcard listen address. Clusters whose primary IP family is IPv6 use ``[::]`` instead."""
MYSQL_PORT = 3306
RAFT_PORT = 7401
ADMIN_PORT = 8080

DATA_DIR = "/var/lib/kingbus"
CONFIG_DIR = "/etc/kingbus"
USER_ID = 10001  # user and group of the image
SECRET_MODE = 0o440


@dataclass(frozen=True, slots=True)
class Certificates:
    """The PEM data that the operator's CA issued for a cluster; see ``build/certificates.py``."""

    ca_secret: Mapping[str, str] = field(repr=False)
    tls_secret: Mapping[str, str] = field(repr=False)


@dataclass(frozen=True, slots=True)
class Inputs:
    cluster: Cluster
    image: str  # default for ``spec.image``
    replicas: int
    """The number of pods for now. While scaling, it differs from ``spec.replicas``."""
    certificates: Certificates
    admin_token: str = field(repr=False)
    claim_size: str | None = None  # size in the existing StatefulSet's claim template, which is immutable
    optional_kinds: frozenset[str] = field(default_factory=frozenset)
    """The optional kinds that the API server supports. Objects of the others are not created."""
    source_certificate: bool = False  # whether the Secret of ``source.tls`` has a client certificate
    source_key: bool = False
    """Whether the Secret of ``source.credentialsSecretRef`` has the source's public key."""
    query_as_disabled: frozenset[str] = frozenset()
    """Users whose ``queryAs`` is left out of the users file, because nodes would reject it."""
    dotted_users: frozenset[str] = frozenset()  # users whose password has the key ``.<name>``
    lost_filters: frozenset[str] = frozenset()  # users that were meant to have a filter, or more of one
    cluster_domain: str = "cluster.local"
    listen_host: str = ANY_ADDRESS
    operator_namespace: str = OPERATOR_NAMESPACE
    cluster_id: str = ""  # id of the pods' cluster; empty before bootstrap
    read_name_taken: bool = False  # whether another application has a Service or EndpointSlice ``<name>-read``
    read_token: str = field(default="", repr=False)  # an empty one grants nothing
    read_token_name_taken: bool = False  # whether another application has a Secret ``<name>-read-token``
    one_pod_per_host: bool = False  # whether ``spread: Required`` is in effect
    standby_certificate: bool = False  # whether the Secret of ``source.standby.tls`` has a client certificate
    is_isolated: bool = False  # whether another NetworkPolicy limits the nodes' ingress
    is_standby: bool = False  # whether the cluster is one now. The spec may keep the section after the takeover

    @property
    def names(self) -> Names:
        return Names(self.cluster.name, self.cluster.namespace)

    @property
    def routed_services(self) -> list[str]:
        """The names of the Services that lead to database servers, and whose EndpointSlices the leader fills in."""
        if not self.cluster.spec.source.is_routed:
            return []
        return [self.names.source] if self.read_name_taken else [self.names.source, self.names.read]


@dataclass(frozen=True, slots=True)
class Names:
    cluster: str
    namespace: str

    @property
    def nodes(self) -> str:
        """The name of the headless Service, which gives each pod a DNS name."""
        return f"{self.cluster}-nodes"

    @property
    def replicas(self) -> str:
        return f"{self.cluster}-replicas"

    @property
    def source(self) -> str:
        """The Service, and its EndpointSlice, by which applications reach the source."""
        return f"{self.cluster}-source"

    @property
    def read(self) -> str:
        """The Service, and its EndpointSlice, by which applications reach the replicas that take reads."""
        return f"{self.cluster}-read"

    @property
    def config(self) -> str:
        return f"{self.cluster}-config"

    @property
    def backup(self) -> str:
        """The name of the CronJob that takes backups."""
        return f"{self.cluster}-backup"

    @property
    def fill(self) -> str:
        """The name of the Job that fills an empty server."""
        return f"{self.cluster}-fill"

    @property
    def ca_secret(self) -> str:
        """The name of the Secret with the CA's private keys; no pod mounts it."""
        return f"{self.cluster}-ca"

    @property
    def tls_secret(self) -> str:
        """The name of the Secret with the pods' ca.crt, tls.crt and tls.key."""
        return f"{self.cluster}-tls"

    @property
    def access_tls_secret(self) -> str:
        """The name of the Secret in which cert-manager puts the certificate that replicas see."""
        return f"{self.cluster}-certificate"  # a cluster called NAME-access has NAME-access-tls

    @property
    def admin_secret(self) -> str:
        return f"{self.cluster}-admin"

    @property
    def read_token_secret(self) -> str:
        return read_token_secret(self.cluster)

    def pod(self, ordinal: int) -> str:
        return f"{self.cluster}-{ordinal}"

    def host(self, pod: str) -> str:
        return f"{pod}.{self.nodes}.{self.namespace}.svc"

    def address(self, pod: str) -> str:
        return f"{self.host(pod)}:{RAFT_PORT}"


def selector(name: str) -> dict[str, str]:
    """Return the labels that select exactly the pods of a cluster."""
    return {
        "app.kubernetes.io/name": "kingbus",
        "app.kubernetes.io/instance": name,
        "app.kubernetes.io/component": "node",
    }


def labels(name: str) -> dict[str, str]:
    """Return Kubernetes' recommended labels, which every object gets."""
    return {**selector(name), "app.kubernetes.io/part-of": "kingbus", "app.kubernetes.io/managed-by": MANAGER}


def owner(cluster: Cluster) -> Json:
    return {"apiVersion": API_VERSION, "kind": KIND, "name": cluster.name, "uid": cluster.uid}


def manifest(
    inputs: Inputs,
    api_version: str,
    kind: str,
    name: str,
    *,
    annotations: Mapping[str, str] | None = None,
    **body: object,
) -> Json:
    """Build an object in the cluster's namespace, owned by the BinlogCluster."""
    cluster = inputs.cluster
    metadata: Json = {
        "name": name,
        "namespace": cluster.namespace,
        "labels": labels(cluster.name),
        "ownerReferences": [{**owner(cluster), "controller": True, "blockOwnerDeletion": True}],
    }
    if annotations:
        metadata["annotations"] = dict(annotations)
    return {"apiVersion": api_version, "kind": kind, "metadata": metadata, **body}


def with_metadata(body: Json, **fields: object) -> Json:
    """Return a shallow copy of an object, with these fields of its metadata replaced."""
    metadata = body["metadata"]
    assert isinstance(metadata, dict)
    return {**body, "metadata": metadata | fields}


def secret_volume(volume: str, name: str, *, optional: bool = False, only: Mapping[str, str] | None = None) -> Json:
    """Build the volume of a Secret. `only`: the keys to mount, by the names of their files."""
    source: Json = {"secretName": name, "defaultMode": SECRET_MODE}
    if only is not None:
        source["items"] = [{"key": key, "path": path} for path, key in only.items()]
    return {"name": volume, "secret": source | ({"optional": True} if optional else {})}


def digest(value: object) -> str:
    return hashlib.sha256(json.dumps(value, sort_keys=True).encode()).hexdigest()[:16]
