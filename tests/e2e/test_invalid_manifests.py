"""Every validation rule of the CRD rejects `kubectl apply` with a message that says what to do."""

import json

import pytest
from support.kube.api import minimal_cluster, with_field
from support.kube.invalid_specs import INVALID_CREATES, INVALID_UPDATES

from e2e.helpers import KubectlError, Sandbox, default_storage_class, kubectl
from kingbus_operator.api.types import Json
from kingbus_operator.planning.observed import dig


def _refusal(stage: Sandbox, body: Json, path: str, value: object) -> str:
    wrong = with_field(with_field(body, path, value), "metadata.namespace", stage.namespace)
    with pytest.raises(KubectlError) as caught:
        kubectl("apply", "--dry-run=server", "-f", "-", text=json.dumps(wrong))
    return str(caught.value)


def test_invalid_manifest_is_rejected_with_advice(stage: Sandbox) -> None:
    for path, value, message in INVALID_CREATES:
        assert message in _refusal(stage, minimal_cluster(), path, value), (path, value)


def test_invalid_update_is_rejected_and_changes_nothing(stage: Sandbox) -> None:
    chosen = with_field(stage.manifest(), "spec.storage.storageClassName", default_storage_class())
    body = with_field(chosen, "spec.source.flavor", "MySQL")
    stage.apply(body)
    stage.wait_settled(3)
    stage.add_replica()

    with stage.load():
        for path, value, message in INVALID_UPDATES:
            assert message in _refusal(stage, body, path, value), (path, value)
    assert dig(stage.cluster(), "metadata", "generation") == 1
