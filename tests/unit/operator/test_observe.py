"""What the operator makes of what the API server answers."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

import pytest
from unit.operator.fake_api import NOW, observe_objects, secret
from unit.operator.model import NAME, desired

from kingbus_operator.api.types import Archive, Json
from kingbus_operator.build.certificates import host_names, renew
from kingbus_operator.build.common import Names, selector
from kingbus_operator.shell.observe import pod_view


def test_a_deleted_secret_of_the_pods_is_made_again_by_the_same_ca() -> None:
    """Who deletes it wants another certificate, not that no replica can verify the cluster any more."""
    hosts = host_names(Names(NAME, "default"), "cluster.local")
    first = renew(None, "orders.default", hosts, NOW)
    seen = observe_objects({("Secret", f"{NAME}-ca"): secret(first.ca_secret)})

    again = renew(seen.certificates, "orders.default", hosts, NOW)
    assert again.ca_secret == first.ca_secret
    assert again.tls_secret["ca.crt"] == first.tls_secret["ca.crt"]
    assert again.tls_secret["tls.key"] != first.tls_secret["tls.key"]


def test_the_source_s_public_key_may_be_in_its_secret() -> None:
    account = {"username": "repl", "password": "pw"}
    for texts, there in ((account, False), ({**account, "publicKey": "-----BEGIN"}, True)):
        assert observe_objects({("Secret", "orders-source"): secret(texts)}).observed.source_key is there


def test_the_secrets_of_an_archive_are_looked_at() -> None:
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
        return {problem.reason for problem in found if problem.reason.startswith("Archive")}

    assert problems({"keys": secret({"key": "x"}), "ca": secret({"tls.crt": "x"})}) == {
        "ArchiveCredentialsSecretMissing",
        "ArchiveEncryptionKeyMissing",
        "ArchiveTlsKeyMissing",
    }
    complete = {"keys": {"keys": "x"}, "account": {"credentials": "[default]"}, "ca": {"ca.crt": "x"}}
    assert not problems({name: secret(texts) for name, texts in complete.items()})


def test_a_claim_tells_whose_volume_it_is() -> None:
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
    """As young as the BinlogCluster."""
    made = "2026-01-01T00:00:00Z"
    body: Json = {"name": f"data-{NAME}-0", "uid": "0a1b-2c3d", "creationTimestamp": made, **metadata}
    return {"metadata": body, "spec": spec, "status": {"phase": "Bound"}}


@pytest.mark.parametrize(
    ("spec", "young"),
    [
        ({"volumeName": "pvc-0a1b-2c3d"}, True),
        ({"volumeName": "pvc-of-a-former-claim"}, False),
        ({"volumeName": "pvc-0a1b-2c3d", "dataSource": {"kind": "VolumeSnapshot", "name": "yesterday"}}, False),
    ],
)
def test_a_new_claim_may_have_an_old_volume(spec: Json, young: bool) -> None:
    """What a provisioner makes for a claim is named after the claim's uid."""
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
def test_a_claim_of_the_right_name_is_ours_unless_it_says_something_else(metadata: Json, theirs: bool) -> None:
    """The StatefulSet takes it whatever its labels are: people make claims by hand, and other charts leave some."""
    seen = observe_objects({("PersistentVolumeClaim", f"data-{NAME}-0"): claim(metadata)}).observed
    assert (len(seen.claims), len(seen.foreign_claims)) == ((0, 1) if theirs else (1, 0))


def test_a_pod_that_should_have_ended_long_ago_is_overdue() -> None:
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
def test_a_pod_tells_whether_it_has_ever_run(status: Json, has_run: bool) -> None:
    body: Json = {"metadata": {"name": f"{NAME}-0"}, "status": {"containerStatuses": [{"name": "kingbus", **status}]}}
    assert pod_view(body, 0, NOW).has_run is has_run


def test_a_volume_of_a_former_binlogcluster_is_known_while_its_statefulset_is_still_there() -> None:
    """Deleted and made again at once (``kubectl replace --force``): the garbage collector has not come yet."""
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
