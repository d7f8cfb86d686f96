"""This release accepts the manifests of the previous one (docs/reference/kubernetes.md#what-v1alpha1-promises).

`data/released-crd.yaml` is the previous release's CRD; scripts/release/README.md says when to replace it.
"""

import copy
from pathlib import Path

import pytest
import yaml
from scripts.release.build import changes
from support.kube.crd_schema import narrowed, spec
from support.manifests import Object, mapping, mappings

from kingbus_operator.api.crd import definition

RELEASED = yaml.safe_load((Path(__file__).parent / "data" / "released-crd.yaml").read_text())


def test_incompatible_crd_changes_are_listed_in_changelog() -> None:
    warning = changes().partition("### Before you upgrade")[2].partition("\n### ")[0]
    assert warning.strip()
    fields = {path.rpartition(".")[2] for path in narrowed(spec(RELEASED), spec(definition()))}
    undocumented = {name for name in fields if f"`{name}`" not in warning}
    assert undocumented == set(), "take it back, or name it in CHANGELOG.md under **Before you upgrade**"


@pytest.mark.parametrize(
    ("field", "keyword", "value", "less"),
    [
        ("spec.replicas", "type", "string", True),
        ("spec.image", "maxLength", 10, True),
        ("spec.image", "maxLength", 10_000, False),
        ("spec.source.endpoints", "minItems", 2, True),
        ("spec.source.endpoints", "minItems", 0, False),
        ("spec.source.flavor", "enum", ["MySQL"], True),
        ("spec.source.flavor", "enum", ["Auto", "MySQL", "MariaDB", "Other"], False),
        ("spec.source", "required", ["endpoints", "credentialsSecretRef", "semiSync"], False),  # it has a default
        ("spec.source", "required", ["endpoints", "credentialsSecretRef", "compression"], False),
        ("spec.storage", "required", ["size", "storageClassName"], True),
        ("spec.storage", "properties", {}, True),
        ("spec.source.semiSync", "default", False, True),
        ("spec.storage", "x-kubernetes-validations", [{"rule": "self.size != '1Gi'", "message": "too little"}], True),
    ],
)
def test_narrowed_field_is_detected(field: str, keyword: str, value: object, less: bool) -> None:
    new = copy.deepcopy(spec(RELEASED))
    changed = new
    for name in field.split(".")[1:]:
        changed = mapping(mapping(changed["properties"])[name])
    changed[keyword] = value
    assert bool(list(narrowed(spec(RELEASED), new))) is less


def test_new_field_with_its_own_rule_is_compatible() -> None:
    new = copy.deepcopy(spec(RELEASED))
    mapping(new["properties"])["colour"] = {"type": "string", "maxLength": 9}
    rule: Object = {"rule": "!has(self.colour) || self.paused", "message": "a paused cluster has no colour"}
    new["x-kubernetes-validations"] = [*mappings(new["x-kubernetes-validations"]), rule]
    assert not list(narrowed(spec(RELEASED), new))
