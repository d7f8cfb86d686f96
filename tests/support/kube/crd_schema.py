"""Compares two versions of the CRD's schema, to find what the newer one no longer accepts."""

import re
from collections.abc import Iterator

from support.manifests import Object, mapping, mappings, strings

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
