"""This release accepts the manifests of the previous one (docs/reference/kubernetes.md#what-v1alpha1-promises).

`data/released-crd.yaml` is the previous release's CRD; scripts/release/README.md says when to replace it.
"""

from __future__ import annotations

import copy
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml
from scripts.release.build import changes
from support.manifests import Object, mapping, mappings, strings

from kingbus_operator.api.crd import definition

RELEASED = yaml.safe_load((Path(__file__).parent / "data" / "released-crd.yaml").read_text())
LOWER_BOUNDS = ("minimum", "minLength", "minItems", "minProperties")
UPPER_BOUNDS = ("maximum", "maxLength", "maxItems", "maxProperties")
FIXED = ("type", "format", "pattern", "x-kubernetes-list-type", "x-kubernetes-list-map-keys")


def spec(crd: Object) -> Object:
    """Return the schema of `spec` in v1alpha1, the served and stored version."""
    versions = {str(version["name"]): version for version in mappings(mapping(crd["spec"])["versions"])}
    assert versions["v1alpha1"]["served"]
    schema = mapping(mapping(versions["v1alpha1"]["schema"])["openAPIV3Schema"])
    return mapping(mapping(schema["properties"])["spec"])


def narrowed(old: Object, new: Object, path: str = "spec") -> Iterator[str]:
    """Yield the fields that were removed, retyped or made required, or have a new default, limit or rule."""
    before, now = mapping(old.get("properties", {})), mapping(new.get("properties", {}))
    if (
        any(key in new and new[key] != old.get(key) for key in FIXED)
        or any(key in new and _number(old.get(key, 0)) < _number(new[key]) for key in LOWER_BOUNDS)
        or any(key in new and (key not in old or _number(old[key]) > _number(new[key])) for key in UPPER_BOUNDS)
        or ("enum" in new and not ("enum" in old and set(strings(old["enum"])) <= set(strings(new["enum"]))))
        or ("default" in old and not before and new.get("default") != old["default"])
        or ("x-kubernetes-preserve-unknown-fields" in old and "x-kubernetes-preserve-unknown-fields" not in new)
    ):
        yield path
    for name in {*strings(new.get("required"))} - {*strings(old.get("required"))}:
        if "default" not in mapping(now[name]):
            yield f"{path}.{name}"
    released = [set(str(rule["rule"]).split(" || ")) for rule in mappings(old.get("x-kubernetes-validations"))]
    for rule in mappings(new.get("x-kubernetes-validations")):
        referenced = set(re.findall(r"\bself\.(\w+)", str(rule["rule"])))
        guards = set(re.findall(r"!has\([\w.]+\.(\w+)\) \|\|", str(rule["rule"])))
        # A rule about a new field, at this level or nested, does not affect manifests that lack the field.
        is_about_new = referenced & (set(now) - set(before)) or guards & (_fields(new) - _fields(old))
        # A released rule accepts at least as much when alternatives are added to it.
        is_known = any(alternatives <= set(str(rule["rule"]).split(" || ")) for alternatives in released)
        if not is_known and not is_about_new:
            yield path + str(rule.get("fieldPath", ""))
    for name, field in before.items():
        if name in now:
            yield from narrowed(mapping(field), mapping(now[name]), f"{path}.{name}")
        else:
            yield f"{path}.{name}"
    for inner in ("items", "additionalProperties"):
        if inner in old:
            yield from narrowed(mapping(old[inner]), mapping(new.get(inner, {"type": "nothing"})), path)


def _fields(schema: Object) -> set[str]:
    """Return the names of all fields in a schema, at any depth."""
    fields = mapping(schema.get("properties", {}))
    nested = [*fields.values(), *([schema["items"]] if "items" in schema else [])]
    return set(fields).union(*(_fields(mapping(one)) for one in nested))


def _number(value: object) -> float:
    assert isinstance(value, int | float)
    return value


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
