"""Unusual values in a BinlogCluster are either rejected with a helpful message, or work."""

import re
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from pathlib import Path

import yaml
from support.kube.api import Namespace, minimal_cluster, with_field

from kingbus_node.config.loader import ConfigError, parse
from kingbus_operator.api.types import Cluster, Json
from kingbus_operator.build.certificates import host_names, renew
from kingbus_operator.build.common import Inputs, Names
from kingbus_operator.build.configmap import FILE
from kingbus_operator.build.objects import objects
from kingbus_operator.kube.client import Api, ApiError
from kingbus_operator.planning.difference import differences, with_digest
from kingbus_operator.planning.observed import dig

_SOURCE: Json = {"endpoints": [{"host": "a"}], "credentialsSecretRef": {"name": "s"}}
_UUID = "3E11FA47-71CA-11E1-9E33-C80AA9429562"

UNUSUAL_VALUES: dict[str, Sequence[object]] = {
    "metadata.name": ["a" * 40, "a-0", "a--b"],
    "spec.replicas": [3.0],
    "spec.operatorClass": ["Mine and yours", "x" * 64],
    "spec.storage.size": ["1.5Gi", "99999999999999Pi", "1.0001Gi", "1048576.5k", "0000050Gi"],
    "spec.storage.storageClassName": ["Fast SSD"],
    "spec.storage": [{"size": "1Gi", "retention": {"maxBytes": "1023Mi"}}],
    "spec.storage.retention": [
        {"maxAge": "99999999999999999999w"}, {"maxAge": "0s1s"}, {"maxAge": "1s"}, {"maxAge": None},
    ],
    "spec.source.endpoints": [
        [{"host": host}]
        for host in (
            "a..b", "300.300.1.1", ":::", "fe80::1%eth0", "db.example.", "_my_db", "orders", "1::2::3", "a-.b",
            "x" * 64,
        )
    ] + [[{"host": "A"}, {"host": "a"}]],
    "spec.source.credentialsSecretRef": [
        {"name": name} for name in ("Orders_Source", "..", "../../kube-system/secrets/x", " ", "a..b", "-a")
    ],
    "spec.source.serverId": [4294967295],
    "spec.access.serverId": [1],
    "spec.source.start": [
        {"from": "GtidSet", "gtidSet": gtids}
        for gtids in (
            f"{_UUID}:5-1", f"{_UUID}:0", f"{_UUID}:1-99999999999999999999999", f"{_UUID[:8]}{_UUID[9:]}:1",
            f"{_UUID}:tag", f"{_UUID}:1-2:tag", "0-1-5,0-2-6", "0-99999999999-5", "99999999999-1-5",
            "0-1-99999999999999999999999",
        )
    ],
    "spec.source.compression": [["zstd"]],
    "spec.source": [{**_SOURCE, "flavor": "MariaDB", "compression": ["zstd"]}],
    "spec.image": ["my image:1", "Kingbus:1", " kingbus:1", ""],
    "spec.resources": [
        {"requests": {"cpu": "lots"}}, {"requests": {"memory": "2Gi"}, "limits": {"memory": "1Gi"}}, {"cpu": "1"},
        {"limits": {"memory": "10Mi"}}, {"limits": {"cpu": 1, "memory": "1024Mi"}}, {"limits": {"cpu": 0.5}},
    ],
    "spec.nodeSelector": [{"a": "b c"}, {"a/b/c": "x"}],
    "spec.affinity": [{"nodeAffinity": {"x": [1]}}, {}],
    "spec.tolerations": [[{"operator": "Maybe"}], [{"key": "a", "operator": "Exists", "value": "x"}]],
    "spec.topologySpreadConstraints": [
        [{"maxSkew": 0}], [], [{"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule"}],
    ],
    "spec.podAnnotations": [{"a b": "c"}, {"kingbus.io/template": "x", "kingbus.io/config": "y"}],
    "spec.podLabels": [{"team": "a b"}, {"controller-revision-hash": "x"}, {"x": "y" * 64}],
    "spec.services": [
        {"leader": {"annotations": {"kingbus.io/term": "999999999"}}},
        {"leader": {"annotations": {"kingbus.io/applied": "x"}}},
        {"replicas": {"annotations": {"a b": "x"}}},
    ],
    "spec.services.leader": [
        {"type": "LoadBalancer", "port": 3307, "nodePort": 30306, "loadBalancerClass": "example.com/internal",
         "loadBalancerSourceRanges": ["10.0.0.0/8"], "externalTrafficPolicy": "Local", "ipFamilyPolicy": "SingleStack"},
        {"nodePort": 30307}, {"type": "NodePort", "nodePort": 5}, {"loadBalancerSourceRanges": ["10.0.0.0/8"]},
        {"type": "LoadBalancer", "loadBalancerSourceRanges": ["10.0.0.0/33"]}, {"ipFamilyPolicy": "RequireDualStack"},
        {"type": "LoadBalancer", "loadBalancerClass": "not valid"},
    ],
    "spec.access.users": [
        [{"name": "cdc", "requireTls": True}, {"name": "ops", "privileges": []}], [{"name": "a"}, {"name": "a"}],
        [{"name": "../x"}], [{"name": "a", "privileges": ["EVERYTHING"]}],
    ],
    "spec.access": [{"users": [{"name": "a"}]}, {"tls": {"dnsNames": ["*.db.example", "a..b"]}}],
    "spec.access.tls.dnsNames": [["binlog.example"], ["*.db.example", "db.example"]],
    "spec.storage.accessMode": ["ReadWriteOncePod", "ReadWriteMany"],
    "spec.updates": [
        {"approval": "Manual", "windows": ["Sat,Sun 22:00-04:00", "02:00-05:00"]}, {"windows": ["25:00-26:00"]},
        {"windows": ["Saturday"]},
    ],
    "spec.podSecurityContext": [{"runAsNonRoot": True}, {}, {"runAsUser": "x"}],
    "spec.securityContext": [{"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}, {"what": 1}],
    "spec.podTemplate": [
        {"spec": {
            "initContainers": [{"name": "a", "image": "b"}],
            "hostAliases": [{"ip": "10.0.0.1", "hostnames": ["x"]}],
            "containers": [
                {"name": "kingbus", "env": [{"name": "TZ", "value": "UTC"}]}, {"name": "b", "image": "c"},
            ],
        }},
        {"spec": "x"}, {"spec": {"containers": ["x", {"name": ["y"]}, None]}}, {"spec": {"what": 1}},
        {"a": {"b": None}},
    ],
    "spec.priorityClassName": ["Not Valid"],
    "spec.access.tls": [{"issuerRef": {"name": "x", "group": ""}}],
    "spec.imagePullSecrets": [[{"name": "a"}, {"name": "a"}]],
}  # fmt: skip

FIRST_IS_VALID = {
    "metadata.name", "spec.storage.size", "spec.source.serverId", "spec.source.compression", "spec.services.leader",
    "spec.access.tls.dnsNames", "spec.storage.accessMode", "spec.updates", "spec.podSecurityContext",
    "spec.securityContext", "spec.podTemplate",
}  # fmt: skip
"""The fields whose first unusual value must be accepted."""

# The API server's own phrases, and the imperatives in the messages of the CRD's rules.
_ADVICE = (
    r"should |must |may not |supported values|Required value|Duplicate value|unknown field|: (set|write|name|remove) "
)


async def faults(api: Api, body: Json) -> list[str]:
    """Return the problems with a manifest that the API server has accepted."""
    cluster = Cluster.parse(body)
    names = Names(cluster.name, cluster.namespace)
    certificates = renew(None, cluster.name, host_names(names, "cluster.local"), datetime.now(UTC))
    made = objects(Inputs(cluster, "kingbus:1", cluster.spec.replicas, certificates, "a-token"))
    found = []
    for manifest in map(with_digest, made):
        kind = manifest["kind"]
        try:
            live = await api.apply(manifest)
        except ApiError as error:
            # The operator copies the API server's message into the status, so it must name the field.
            if not (error.rejected and any(word in error.message for word in ("spec", "metadata", "quantities must"))):
                found.append(f"{kind} is refused, which helps nobody: {error}")
        else:
            found += [f"{kind} is never as it should be: {path}" for path in differences(manifest, live)]
    config = next(dig(manifest, "data", FILE) for manifest in made if manifest["kind"] == "ConfigMap")
    pod = names.pod(0)
    environment = {"KINGBUS_NODE__NAME": pod, "KINGBUS_RAFT__ADVERTISE": names.address(pod)}
    try:
        parse(yaml.safe_load(str(config)), Path("/etc/kingbus"), environment)
    except ConfigError as error:
        found.append(f"no node would start: {error}")
    return found


def manifests(namespace: str) -> Iterator[tuple[str, object, Json]]:
    """Yield the field, the value and a complete manifest for each unusual value."""
    for number, (field, values) in enumerate(UNUSUAL_VALUES.items()):
        for second, value in enumerate(values):
            body = with_field(
                with_field(minimal_cluster(f"c{number}-{second}x"), "metadata.namespace", namespace), field, value
            )
            yield field, value, body


def gives_advice(error: ApiError, field: str) -> bool:
    """Return whether a refusal names the field, and then says what it expects."""
    name = field.rpartition(".")[2]
    return error.status in (400, 422) and re.search(rf"\b{name}\b.*({_ADVICE})", error.message) is not None


def test_unusual_values_are_rejected_with_advice_or_work(namespace: Namespace) -> None:
    async def scenario(api: Api) -> list[str]:
        problems = []
        for field, value, body in manifests(namespace.name):
            what = f"{field} = {value!r:.80}"
            try:
                accepted = await api.create(body)
            except ApiError as error:
                print(f"{what}: {error.message}")
                if field in FIRST_IS_VALID and value is UNUSUAL_VALUES[field][0]:
                    problems.append(f"{what}: valid, but refused: {error}")
                elif not gives_advice(error, field):
                    problems.append(f"{what}: refused without advice: {error}")
            else:
                problems += [f"{what}: {fault}" for fault in await faults(api, accepted)]
        return problems

    problems = namespace.run(scenario)
    assert not problems, "\n".join(problems)
