"""How the operator builds its observation from the API server's objects."""

from collections.abc import Mapping
from dataclasses import replace

import pytest
from unit.operator.fake_api import NOW, observe_objects, secret
from unit.operator.model import NAME, desired

from kingbus_operator.api.types import Archive, Json
from kingbus_operator.build.certificates import host_names, renew
from kingbus_operator.build.common import Names, selector
from kingbus_operator.shell.observe import pod_view


def test_deleted_tls_secret_is_reissued_by_same_ca() -> None:
    """Deleting the Secret asks for a new certificate. Replicas must still be able to verify the cluster."""
    hosts = host_names(Names(NAME, "default"), "cluster.local")
    first = renew(None, "orders.default", hosts, NOW)
    seen = observe_objects({("Secret", f"{NAME}-ca"): secret(first.ca_secret)})

    again = renew(seen.certificates, "orders.default", hosts, NOW)
    assert again.ca_secret == first.ca_secret
    assert again.tls_secret["ca.crt"] == first.tls_secret["ca.crt"]
    assert again.tls_secret["tls.key"] != first.tls_secret["tls.key"]


def test_source_public_key_is_detected_in_secret() -> None:
    account = {"username": "repl", "password": "pw"}
    for texts, there in ((account, False), ({**account, "publicKey": "-----BEGIN"}, True)):
        assert observe_objects({("Secret", "orders-source"): secret(texts)}).observed.source_key is there


def test_missing_archive_secrets_and_keys_are_reported() -> None:
    archive = Archive.model_validate(
        {
            "url": "s3://binlogs/orders",
            "credentialsSecretRef": {"name": "account"},
            "encryption": {"keySecretRef": {"name": "keys"}},
            "tls": {"secretRef": {"name": "ca"}},
        }
    )
    cluster = desired().cluster
    cluster = replace(cluster, spec=cluster.spec.model_copy(update={"archive": archive}))

    def problems(held: Mapping[str, Json]) -> set[str]:
        found = observe_objects({("Secret", name): body for name, body in held.items()}, cluster).observed.problems
        return {problem.code for problem in found if problem.code.startswith("Archive")}

    assert problems({"keys": secret({"key": "x"}), "ca": secret({"tls.crt": "x"})}) == {
        "ArchiveCredentialsSecretMissing",
        "ArchiveEncryptionKeyMissing",
        "ArchiveTlsKeyMissing",
    }
    complete = {"keys": {"keys": "x"}, "account": {"credentials": "[default]"}, "ca": {"ca.crt": "x"}}
    assert not problems({name: secret(texts) for name, texts in complete.items()})


def test_claim_phase_age_owner_and_cluster_id_are_parsed() -> None:
    ours, gone = {"kind": "StatefulSet", "uid": "present"}, {"kind": "StatefulSet", "uid": "former"}
    annotations = {"kingbus.io/cluster-id": "a-cluster", "kingbus.io/disk": "4711"}
    bodies: list[Json] = [
        {"creationTimestamp": "2025-12-31T23:59:59Z", "ownerReferences": [gone]},
        {"creationTimestamp": "2026-01-01T00:00:00Z", "ownerReferences": [ours], "annotations": annotations},
        {"creationTimestamp": "2026-01-01T00:00:01Z", "resourceVersion": "7", "labels": selector(NAME)},
    ]
    held: dict[tuple[str, str], Json] = {("StatefulSet", NAME): {"metadata": {"uid": "present"}}}
    for ordinal, (metadata, phase) in enumerate(zip(bodies, ("Lost", "Bound", "Pending"), strict=True)):
        claim = f"data-{NAME}-{ordinal}"
        held["PersistentVolumeClaim", claim] = {"metadata": {"name": claim, **metadata}, "status": {"phase": phase}}
    cluster = replace(desired().cluster, created="2026-01-01T00:00:00Z", cluster_id="written")

    seen = observe_objects(held, cluster).observed

    assert seen.cluster_id == "written"
    assert [(claim.bound, claim.lost) for claim in seen.claims] == [(True, True), (True, False), (False, False)]
    assert [claim.fresh for claim in seen.claims] == [False, True, True]
    assert [claim.owner_deleted for claim in seen.claims] == [True, False, False]
    assert [(claim.cluster, claim.bootstrap_on) for claim in seen.claims] == [("", ""), ("a-cluster", "4711"), ("", "")]


def claim(metadata: Json, **spec: object) -> Json:
    """Return a bound claim that was created at the same time as the BinlogCluster."""
    result = "2026-01-01T00:00:00Z"
    body: Json = {"name": f"data-{NAME}-0", "uid": "0a1b-2c3d", "creationTimestamp": result, **metadata}
    return {"metadata": body, "spec": spec, "status": {"phase": "Bound"}}


@pytest.mark.parametrize(
    ("spec", "young"),
    [
        ({"volumeName": "pvc-0a1b-2c3d"}, True),
        ({"volumeName": "pvc-of-a-former-claim"}, False),
        ({"volumeName": "pvc-0a1b-2c3d", "dataSource": {"kind": "VolumeSnapshot", "name": "yesterday"}}, False),
    ],
)
def test_new_claim_is_fresh_only_with_newly_provisioned_volume(spec: Json, young: bool) -> None:
    """A dynamically provisioned volume is named after the uid of its claim."""
    cluster = replace(desired().cluster, created="2026-01-01T00:00:00Z")
    held = {("PersistentVolumeClaim", f"data-{NAME}-0"): claim({}, **spec)}
    assert [one.fresh for one in observe_objects(held, cluster).observed.claims] == [young]


@pytest.mark.parametrize(
    ("metadata", "theirs"),
    [
        ({}, False),
        ({"labels": {**selector(NAME), "team": "data"}}, False),
        ({"labels": {"app.kubernetes.io/name": "mysql"}}, True),
        ({"ownerReferences": [{"kind": "Cluster", "uid": "7"}]}, True),
    ],
)
def test_claim_is_foreign_only_with_foreign_labels_or_owner(metadata: Json, theirs: bool) -> None:
    """A StatefulSet uses a claim by name, whatever its labels. Users create claims, and other charts leave some."""
    seen = observe_objects({("PersistentVolumeClaim", f"data-{NAME}-0"): claim(metadata)}).observed
    assert (len(seen.claims), len(seen.foreign_claims)) == ((0, 1) if theirs else (1, 0))


def test_pod_long_past_deletion_timestamp_is_overdue() -> None:
    ends = {"2025-12-31T23:58:00Z": True, "2026-01-01T00:00:30Z": False}
    bodies: list[Json] = [{"metadata": {"name": f"{NAME}-0", "deletionTimestamp": end}} for end in ends]
    assert [pod_view(body, 0, NOW).overdue for body in bodies] == list(ends.values())


@pytest.mark.parametrize(
    ("status", "has_run"),
    [
        ({}, False),
        ({"state": {"waiting": {"reason": "ContainerCreating"}}}, False),
        ({"state": {"running": {"startedAt": "2026-01-01T00:00:00Z"}}}, True),
        ({"state": {"waiting": {"reason": "CrashLoopBackOff"}}, "lastState": {"terminated": {"exitCode": 1}}}, True),
    ],
)
def test_has_run_is_derived_from_container_status(status: Json, has_run: bool) -> None:
    body: Json = {"metadata": {"name": f"{NAME}-0"}, "status": {"containerStatuses": [{"name": "kingbus", **status}]}}
    assert pod_view(body, 0, NOW).has_run is has_run


def test_claim_of_deleted_cluster_is_detected_through_statefulset() -> None:
    """After ``kubectl replace --force``, the garbage collector has not yet deleted the old StatefulSet."""
    name = f"data-{NAME}-0"
    owner: Json = {"kind": "BinlogCluster", "name": NAME, "uid": "former", "controller": True}
    claim: Json = {"name": name, "ownerReferences": [{"kind": "StatefulSet", "name": NAME, "uid": "set"}]}
    held: dict[tuple[str, str], Json] = {
        ("StatefulSet", NAME): {"metadata": {"name": NAME, "uid": "set", "ownerReferences": [owner]}},
        ("PersistentVolumeClaim", name): {"metadata": claim},
    }
    assert [one.owner_deleted for one in observe_objects(held).observed.claims] == [True]
    owner["uid"] = desired().cluster.uid
    assert [one.owner_deleted for one in observe_objects(held).observed.claims] == [False]
