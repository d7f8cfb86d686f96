"""The CustomResourceDefinition, generated from the model.

``kingbus-operator crd`` prints it, and ``make crds`` writes it to ``crds/binlogclusters.yaml``.

The schema is structural (Kubernetes documentation, "Specifying a structural schema"): pydantic's JSON Schema without
references, titles and nulls. A section that contains defaults has a default itself, so that the API server fills them
in. That default is written out in full, because rules are validated against defaults as written.
"""

import json
from collections.abc import Mapping
from functools import cache
from importlib.resources import files
from typing import get_args

import yaml
from pydantic import BaseModel
from pydantic.fields import FieldInfo

from kingbus_operator.api import GROUP, KIND, PLURAL, VERSION
from kingbus_operator.api.status import Status
from kingbus_operator.api.types import NAME_RULES, Json, Model, Rule, Spec

_COLUMNS = (
    ("Ready", "string", ".status.ready", "Ready pods out of the desired number", 0),
    ("Leader", "string", ".status.leader", "The leader's pod", 0),
    ("Source", "string", ".status.source.state", "State of the connection to the source", 0),
    ("Lag", "number", ".status.source.lagSeconds", "Seconds behind the source", 0),
    ("Replicas", "integer", ".status.connectedReplicas", "Connected replicas", 0),
    ("Recoverable", "date", ".status.lastRecoverableTime", "Age of the latest recoverable time in the archive", 0),
    ("Age", "date", ".metadata.creationTimestamp", "Time since creation", 0),
    ("Verdict", "string", ".status.verdict", "Health summary", 0),
    ("Endpoint", "string", ".status.source.endpoint", "The source's address", 0),
    ("Image", "string", ".status.currentImage", "The image that the pods run", 1),
    ("Backup", "date", ".status.lastBackup.time", "Age of the newest backup in the archive", 1),
    ("Phase", "string", ".status.phase", "The cluster's phase", 1),
    ("Failover", "number", ".status.source.failoverSeconds", "Seconds that a failover would take now", 1),
)
_SCHEMA_KEYWORDS = (
    "type",
    "format",
    "pattern",
    "enum",
    "minimum",
    "maximum",
    "minLength",
    "maxLength",
    "minItems",
    "maxItems",
    "nullable",
)


def definition() -> Json:
    columns = []
    for name, kind, path, description, priority in _COLUMNS:
        column: Json = {"name": name, "type": kind, "jsonPath": path, "description": description}
        columns.append(column | ({"priority": priority} if priority else {}))
    schema: Json = {
        "type": "object",
        "description": "A Raft cluster of binlog servers: a replica to one source, a source to many replicas.",
        "required": ["spec"],
        "properties": {
            "apiVersion": {"type": "string", "description": "Version of this schema."},
            "kind": {"type": "string", "description": "The kind of the object."},
            "metadata": {"type": "object"},
            "spec": schema_of(Spec),
            # Without this default, kstatus would call a resource finished before any operator has seen it.
            "status": schema_of(Status) | {"default": {"observedGeneration": -1}},
        },
        "x-kubernetes-validations": [_rule(rule) for rule in NAME_RULES],
    }
    version: Json = {
        "name": VERSION,
        "served": True,
        "storage": True,
        "additionalPrinterColumns": columns,
        "subresources": {
            "status": {},
            "scale": {
                "specReplicasPath": ".spec.replicas",
                "statusReplicasPath": ".status.replicas",
                "labelSelectorPath": ".status.selector",
            },
        },
        "schema": {"openAPIV3Schema": schema},
    }
    return {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {
            "name": f"{PLURAL}.{GROUP}",
            "labels": {"app.kubernetes.io/name": "kingbus", "app.kubernetes.io/component": "operator"},
        },
        "spec": {
            "group": GROUP,
            "names": {
                "kind": KIND,
                "listKind": f"{KIND}List",
                "plural": PLURAL,
                "singular": KIND.lower(),
                "shortNames": ["blc"],
                "categories": ["all"],
            },
            "scope": "Namespaced",
            "versions": [version],
        },
    }


def schema_of(model: type[BaseModel]) -> Json:
    """Return a model's structural schema, with its descriptions, defaults, limits and rules."""
    document = model.model_json_schema(by_alias=True)
    return _object(model, document, document.get("$defs", {}))


def _object(model: type[BaseModel], schema: Json, definitions: Mapping[str, Json]) -> Json:
    properties: Json = {}
    given = schema["properties"]
    assert isinstance(given, dict)
    for name, field in model.model_fields.items():
        alias = field.alias or name
        properties[alias] = _field(field, given[alias], definitions)
    result: Json = {"type": "object", "properties": properties}
    if schema.get("required"):
        result["required"] = schema["required"]
    result |= {key: value for key, value in schema.items() if key.startswith("x-kubernetes-")}
    rules = model.RULES if issubclass(model, Model) else ()
    if rules:
        result["x-kubernetes-validations"] = [_rule(rule) for rule in rules]
    return result


def _field(field: FieldInfo, schema: Json, definitions: Mapping[str, Json]) -> Json:
    result: Json = {"description": field.description} if field.description else {}
    nested = _nested_model(field.annotation)
    body = _value(schema, definitions, nested)
    result |= body
    if nested is not None and body["type"] == "object":
        if isinstance(field.default, BaseModel):
            result["default"] = field.default.model_dump(mode="json", by_alias=True, exclude_none=True)
    elif schema.get("default") is not None:
        result["default"] = schema["default"]
    if body["type"] == "object" and "default" not in result and not field.is_required():
        result.setdefault("nullable", True)  # server-side apply leaves null when all keys of a map are removed
    return result


class FlowMapping(dict[str, object]):
    """A mapping that is written in YAML's compact flow style."""


@cache
def _pod_schemas() -> dict[str, Json]:
    found: dict[str, Json] = json.loads(files(__package__).joinpath("pods.json").read_text())
    return found


def _value(schema: Json, definitions: Mapping[str, Json], nested: type[BaseModel] | None) -> Json:
    """Convert pydantic's schema of one value. `nested` is the model of that value or of its items, if there is one."""
    if "x-pods" in schema:
        given = _pod_schemas()[str(schema["x-pods"])]
        assert isinstance(given["properties"], dict)
        return {**given, "properties": FlowMapping(given["properties"])}
    if "anyOf" in schema:  # an optional field: null is treated as absent
        options = schema["anyOf"]
        assert isinstance(options, list)
        (only,) = [option for option in options if option.get("type") != "null"]
        outer = {k: v for k, v in schema.items() if k not in ("anyOf", "default", "title", "description")}
        return _value({**only, **outer}, definitions, nested)
    if "$ref" in schema:
        return _referenced_value(schema, definitions, nested)
    return _plain_value(schema, definitions, nested)


def _referenced_value(schema: Json, definitions: Mapping[str, Json], nested: type[BaseModel] | None) -> Json:
    """Write out the model or the enum to which a schema refers."""
    target = definitions[str(schema["$ref"]).removeprefix("#/$defs/")]
    if "properties" in target:
        assert nested is not None
        return _object(nested, target, definitions) | {k: v for k, v in schema.items() if k == "nullable"}
    return _value({**target, **{k: v for k, v in schema.items() if k != "$ref"}}, definitions, None)


def _plain_value(schema: Json, definitions: Mapping[str, Json], nested: type[BaseModel] | None) -> Json:
    """Convert the schema of a scalar, a list or a map."""
    result = {key: schema[key] for key in _SCHEMA_KEYWORDS if key in schema}
    result |= {key: value for key, value in schema.items() if key.startswith("x-kubernetes-")}
    if schema["type"] == "string" and "const" in schema:
        result["enum"] = [schema["const"]]
    if schema["type"] == "array":
        items = schema["items"]
        assert isinstance(items, dict)
        result["items"] = _value(items, definitions, nested)
    if schema["type"] == "integer":
        result["format"] = "int64"
    if schema["type"] == "object" and not result.get("x-kubernetes-preserve-unknown-fields"):
        result["additionalProperties"] = {"type": "string"}
        if "maxProperties" in schema:
            result["maxProperties"] = schema["maxProperties"]
    return result


def _nested_model(annotation: object) -> type[BaseModel] | None:
    if isinstance(annotation, type) and issubclass(annotation, BaseModel):
        return annotation
    return next((found for part in get_args(annotation) if (found := _nested_model(part)) is not None), None)


def _rule(rule: Rule) -> Json:
    result: Json = {"rule": rule.rule, "message": rule.message}
    return result | ({"fieldPath": f".{rule.field}"} if rule.field else {})


def text() -> str:
    head = "# Made by `make crds` from operator/kingbus_operator/api/types.py; do not edit.\n"
    return head + yaml.dump(definition(), Dumper=_NoAliasDumper, sort_keys=False, width=120, allow_unicode=True)


class _NoAliasDumper(yaml.SafeDumper):
    def ignore_aliases(self, data: object) -> bool:  # noqa: ARG002
        return True


_NoAliasDumper.add_representer(
    FlowMapping, lambda dumper, data: dumper.represent_mapping("tag:yaml.org,2002:map", data, True)
)
