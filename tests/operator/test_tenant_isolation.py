"""Admission policies stop a tenant who may create BinlogClusters from gaining other rights through the operator."""

import pytest
from kubernetes.aio.client import Configuration
from support.kube.api import Namespace, eventually, minimal_cluster, wait_allowed, with_field
from support.kube.control_plane import ControlPlane
from support.kube.operator_account import operator_account

from kingbus_operator.api.types import MAX_QUERY_USERS, Json
from kingbus_operator.kube.client import Api, ApiError
from kingbus_operator.kube.resources import path
from kingbus_operator.planning.observed import dig

_RBAC = "rbac.authorization.k8s.io"
_TENANT_SECRETS = ["orders-source", "orders-replicas", "mine"]
"""The Secrets that `minimal_cluster` names, and one more."""


@pytest.fixture
def tenant(plane: ControlPlane, namespace: Namespace) -> Configuration:
    """Install the operator's manifests, and return an account that has rights on BinlogClusters only."""

    async def scenario(api: Api) -> Configuration:
        await operator_account(plane)
        await api.create({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": meta(namespace)})
        await grant(api, namespace, {"apiGroups": ["kingbus.io"], "resources": ["binlogclusters"], "verbs": ["*"]})
        subject = {"kind": "ServiceAccount", "name": "tenant", "namespace": namespace.name}
        binding: Json = {"apiVersion": f"{_RBAC}/v1", "kind": "RoleBinding", "metadata": meta(namespace)}
        role = {"apiGroup": _RBAC, "kind": "Role", "name": "tenant"}
        await api.create({**binding, "roleRef": role, "subjects": [subject]})
        request: Json = {"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {}}
        made = await api._call("POST", path("ServiceAccount", namespace.name, "tenant", "token"), {}, request)
        return plane.as_token(str(dig(made, "status", "token")))

    return namespace.run(scenario)


def meta(namespace: Namespace) -> Json:
    return {"name": "tenant", "namespace": namespace.name}


async def grant(api: Api, namespace: Namespace, *rules: Json) -> None:
    """Replace the tenant's RBAC rules."""
    role: Json = {"apiVersion": f"{_RBAC}/v1", "kind": "Role", "metadata": meta(namespace), "rules": list(rules)}
    await api.apply(role, manager="a-person")


async def refusal(api: Api, body: Json) -> str:
    """Apply the manifest as a dry run. Return the API server's error message, or "" if it is accepted."""
    where = path(str(body["kind"]), str(dig(body, "metadata", "namespace")), str(dig(body, "metadata", "name")))
    query = {"fieldManager": "tenant", "force": "true", "dryRun": "All"}
    message: str | None = None

    async def answered() -> bool:
        nonlocal message
        try:
            await api._call("PATCH", where, query, body, "application/apply-patch+yaml")
        except ApiError as error:
            message = error.message if error.status else None  # a busy machine may take too long
        else:
            message = ""
        return message is not None

    await eventually(answered)
    assert message is not None
    return message


def test_referencing_secret_requires_permission_to_get_it(tenant: Configuration, namespace: Namespace) -> None:
    mine = with_field(minimal_cluster(), "metadata.namespace", namespace.name)
    theirs = with_field(mine, "metadata.name", "theirs")
    elsewhere = with_field(theirs, "spec.source.endpoints", [{"host": "mine.example", "port": 3306}])

    async def scenario(api: Api) -> None:
        await wait_allowed(api, ("BinlogCluster", namespace.name, "orders"))
        message = ""

        async def enforced() -> bool:  # a new policy takes effect after a short delay
            nonlocal message
            message = await refusal(api, mine)
            return "this change requires permission to get Secret orders-source," in message

        await eventually(enforced)
        async with Api(namespace.plane.admin) as admin:
            await admin.apply(theirs, manager="a-person")
            assert "to get Secret" in await refusal(api, elsewhere)
            assert "to get Secret" in await refusal(api, with_field(theirs, "spec.image", "mine.example/any:1"))
            assert "to get Secret" in await refusal(api, with_field(theirs, "spec.source.getPublicKey", True))
            assert not await refusal(api, with_field(theirs, "spec.replicas", 5)), "which shows him nothing"
            own_secrets = with_field(theirs, "spec.source.credentialsSecretRef.name", "mine")
            own_secrets = with_field(own_secrets, "spec.access.usersSecretRef.name", "mine")
            reads: Json = {
                "apiGroups": [""],
                "resources": ["secrets"],
                "resourceNames": _TENANT_SECRETS,
                "verbs": ["get"],
            }
            clusters: Json = {"apiGroups": ["kingbus.io"], "resources": ["binlogclusters"], "verbs": ["*"]}
            await grant(admin, namespace, clusters, reads)

        assert "theirs-admin" in await refusal(api, own_secrets), "he would log in to what is there"
        elsewhere_too = with_field(theirs, "spec.archive", {"url": "s3://mine/all"})
        assert "theirs-admin" in await refusal(api, elsewhere_too), "he would get all of it there"
        secret = {"url": "s3://mine/all", "credentialsSecretRef": {"name": "theirs"}}
        assert "Secret theirs," in await refusal(api, with_field(mine, "spec.archive", secret))
        ca = {"url": "s3://mine/all", "tls": {"secretRef": {"name": "theirs"}}}
        assert "Secret theirs," in await refusal(api, with_field(mine, "spec.archive", ca))
        dumps = {"schedule": "@daily", "credentialsSecretRef": {"name": "theirs"}}
        dumping = with_field(mine, "spec.archive", {"url": "s3://mine/all", "backups": dumps})
        assert "Secret theirs," in await refusal(api, dumping)
        administrator = {"mode": "Manual", "candidates": [{"host": "mine"}], "adminSecretRef": {"name": "theirs"}}
        assert "Secret theirs," in await refusal(api, with_field(mine, "spec.source.failover", administrator))
        fill = {"autoFill": {"credentialsSecretRef": {"name": "theirs"}, "toolImage": "mysql"}}
        filling = with_field(with_field(mine, "spec.source.getPublicKey", value=True), "spec.source.failover", fill)
        assert "Secret theirs," in await refusal(api, filling)
        old = {"endpoints": [{"host": "old"}], "credentialsSecretRef": {"name": "mine"}}
        theirs_ref = {"name": "theirs"}
        for fields in (
            {"credentialsSecretRef": theirs_ref},
            {"tls": {"secretRef": theirs_ref}},
            {"copyFrom": {"host": "donor", "credentialsSecretRef": theirs_ref}},
        ):
            standby = with_field(mine, "spec.source.standby", old | fields)
            assert "Secret theirs," in await refusal(api, with_field(standby, "spec.source.failover.mode", "Manual"))
        certified = with_field(mine, "spec.access.tls", {"issuerRef": {"name": "any"}})
        most = with_field(mine, "spec.access.tls", {"secretRef": {"name": "mine"}})
        most = with_field(most, "spec.source.tls", {"mode": "VerifyCA", "secretRef": {"name": "mine"}})

        async def taken() -> bool:
            return not await refusal(api, mine) and not await refusal(api, elsewhere)

        await eventually(taken)
        assert "orders-certificate" in await refusal(api, certified), "it may be there already"
        assert not await refusal(api, most), "with all four"
        own = with_field(theirs, "spec.image", "mine.example/any:1")
        assert "theirs-tls" in await refusal(api, own), "which his image would see"

    namespace.run(scenario, tenant)


def test_query_as_needs_get_on_each_of_its_secrets(tenant: Configuration, namespace: Namespace) -> None:
    """Names every other Secret too, to show that all the checks fit in the policy's cost budget."""
    mine: Json = {"name": "mine"}
    fields: Json = {
        "metadata.namespace": namespace.name,
        "spec.source.tls": {"mode": "VerifyCA", "secretRef": mine},
        "spec.source.failover": {"adminSecretRef": {"name": "orders-source"}},
        "spec.source.failover.autoFill": {"credentialsSecretRef": mine, "toolImage": "mysql"},
        "spec.source.getPublicKey": True,
        "spec.access.tls": {"secretRef": mine},
        "spec.archive": {
            "url": "s3://mine/all",
            "credentialsSecretRef": mine,
            "tls": {"secretRef": mine},
            "encryption": {"keySecretRef": mine},
            "backups": {"schedule": "@daily", "credentialsSecretRef": mine},
        },
    }
    cluster = minimal_cluster()
    for field, value in fields.items():
        cluster = with_field(cluster, field, value)

    def naming(forbidden: int | None) -> Json:
        secrets = [{"name": "theirs"} if number == forbidden else mine for number in range(MAX_QUERY_USERS)]
        users = [{"name": f"u{n}", "queryAs": {"user": "cdc", "passwordSecretRef": s}} for n, s in enumerate(secrets)]
        return with_field(cluster, "spec.access.users", [{"name": "reader"}, *users])

    async def scenario(api: Api) -> None:
        async with Api(namespace.plane.admin) as admin:
            reads: Json = {
                "apiGroups": [""],
                "resources": ["secrets"],
                "resourceNames": _TENANT_SECRETS,
                "verbs": ["get"],
            }
            clusters: Json = {"apiGroups": ["kingbus.io"], "resources": ["binlogclusters"], "verbs": ["*"]}
            await grant(admin, namespace, clusters, reads)

        async def enforced() -> bool:
            return "Secret theirs," in await refusal(api, naming(0))

        await eventually(enforced)
        for number in range(MAX_QUERY_USERS):
            assert "Secret theirs," in await refusal(api, naming(number))
        assert await refusal(api, naming(None)) == ""
        assert await refusal(api, cluster) == ""

    namespace.run(scenario, tenant)


@pytest.mark.parametrize(
    "said",
    [
        {"imagePullSecrets": [{"name": "somebodys"}]},
        {"podTemplate": {"spec": {"hostNetwork": True}}},
        {"securityContext": {"privileged": True}},
        {"podSecurityContext": {}},
        {"serviceAccountAnnotations": {"eks.amazonaws.com/role-arn": "somebodys"}},
    ],
)
def test_privileged_pod_settings_require_permission_to_create_pods(
    tenant: Configuration, namespace: Namespace, said: Json
) -> None:
    mine = with_field(minimal_cluster(), "metadata.namespace", namespace.name)
    (field, value), *_ = said.items()
    secrets: Json = {"apiGroups": [""], "resources": ["secrets"], "verbs": ["get"]}
    clusters: Json = {"apiGroups": ["kingbus.io"], "resources": ["binlogclusters"], "verbs": ["*"]}

    async def scenario(api: Api) -> None:
        async with Api(namespace.plane.admin) as admin:
            await grant(admin, namespace, clusters, secrets)
            await wait_allowed(
                api, ("BinlogCluster", namespace.name, "orders"), ("Secret", namespace.name, "orders-tls")
            )
            said = ""

            async def enforced() -> bool:
                nonlocal said
                said = await refusal(api, with_field(mine, f"spec.{field}", value))
                return "requires permission to create pods" in said

            await eventually(enforced)
            assert not await refusal(api, mine)
            await admin.apply(with_field(mine, f"spec.{field}", value), manager="a-person")
            kept = with_field(mine, f"spec.{field}", value)
            assert not await refusal(api, with_field(kept, "spec.replicas", 5))
            assert "create pods" in await refusal(api, with_field(kept, "spec.image", "mine.example/any:1"))
            pods: Json = {"apiGroups": [""], "resources": ["pods"], "verbs": ["create"]}
            await grant(admin, namespace, clusters, secrets, pods)

            async def allowed() -> bool:
                return not await refusal(api, with_field(kept, "spec.image", "mine.example/any:1"))

            await eventually(allowed)

    namespace.run(scenario, tenant)


def test_rolling_update_requires_permission_to_delete_pods(tenant: Configuration, namespace: Namespace) -> None:
    mine = with_field(minimal_cluster(), "metadata.namespace", namespace.name)
    secrets: Json = {"apiGroups": [""], "resources": ["secrets"], "verbs": ["get"]}
    clusters: Json = {"apiGroups": ["kingbus.io"], "resources": ["binlogclusters"], "verbs": ["*"]}

    def updating(name: str, digest: str = "1") -> Json:
        return with_field(
            mine, "spec.source.failover", {"rollingUpdate": {"statefulSet": name, "templateDigest": digest}}
        )

    async def scenario(api: Api) -> None:
        async def is_refused() -> bool:
            return "requires permission to delete pods" in await refusal(api, updating("other"))

        async def is_allowed() -> bool:
            return not await refusal(api, updating("other"))

        async with Api(namespace.plane.admin) as admin:
            await grant(admin, namespace, clusters, secrets)
            await wait_allowed(
                api, ("BinlogCluster", namespace.name, "orders"), ("Secret", namespace.name, "orders-tls")
            )
            await eventually(is_refused)
            await admin.apply(updating("mysql"), manager="a-person")
            assert not await refusal(api, updating("mysql", digest="2"))
            assert await is_refused()
            await grant(
                admin, namespace, clusters, secrets, {"apiGroups": [""], "resources": ["pods"], "verbs": ["delete"]}
            )
            await eventually(is_allowed)

    namespace.run(scenario, tenant)


def test_oversized_spec_is_rejected_and_unknown_nesting_is_pruned(namespace: Namespace) -> None:
    mine = namespace.scoped(minimal_cluster())
    term: Json = {"matchExpressions": [{"key": "zone", "operator": "In", "values": ["a", "b"]}]}

    def among(terms: list[Json]) -> Json:
        return {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}}}

    many = among([{}] * 200_000)

    async def scenario(api: Api) -> None:
        await operator_account(namespace.plane)
        for much in (with_field(mine, "spec.affinity", many), with_field(mine, "spec.podTemplate.spec.affinity", many)):
            message = ""

            async def refused(body: Json = much) -> bool:
                nonlocal message
                message = await refusal(api, body)
                return bool(message)

            await eventually(refused)
            assert "put long texts into ConfigMaps" in message or "cost" in message
        assert not await refusal(api, with_field(mine, "spec.affinity", among([term] * 5)))
        deep: object = []
        for _ in range(100):
            deep = [deep]
        made = await api.create(with_field(mine, "spec.affinity", {"x": deep, "podAffinity": {"x": deep}}))
        assert dig(made, "spec", "affinity") == {"podAffinity": {}}

    namespace.run(scenario)
