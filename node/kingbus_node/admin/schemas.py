"""Generates the JSON schemas of requests and responses, under their published names, for OpenAPI and the manual."""

from types import GenericAlias
from typing import Any, Final

from pydantic import ConfigDict, TypeAdapter
from pydantic.json_schema import GenerateJsonSchema

from kingbus_node.admin import bodies
from kingbus_node.api.binlogs import ArchiveStatus, BinlogPosition, PurgeResult, RepairResult
from kingbus_node.api.cluster import BootstrapResult, CopyProgress, Health, HistorySample
from kingbus_node.api.failover import PromotionResult
from kingbus_node.api.replicas import ReaderAtRisk

_PUBLISHED_NAMES: Final = {
    bodies.BootstrapRequest.__name__: "Birth",
    bodies.RepairRequest.__name__: "MendOrder",
    bodies.PurgeRequest.__name__: "PurgeOrder",
    bodies.RejoinRequest.__name__: "Readmission",
    ArchiveStatus.__name__: "Archived",
    CopyProgress.__name__: "Copying",
    BinlogPosition.__name__: "Found",
    BootstrapResult.__name__: "Founded",
    RepairResult.__name__: "Mended",
    HistorySample.__name__: "Moment",
    PurgeResult.__name__: "Purged",
    Health.__name__: "Verdict",
    ReaderAtRisk.__name__: "Losing",
    PromotionResult.__name__: "Promoted",
}
"""The schemas whose names differ from their classes'. Generated clients use the names, so they never change."""


class _SchemaGenerator(GenerateJsonSchema):
    """A generator of JSON schemas that refer to each other by their published names."""

    def normalize_name(self, name: str) -> str:
        return _PUBLISHED_NAMES.get(name) or super().normalize_name(name)


def json_schema(kind: type, reference: str) -> dict[str, Any]:
    """Return a type's schema, with the docstrings of its fields. `reference` is the template of each ``$ref``."""
    # pydantic takes no config for a dataclass itself, but passes that of a container on to it.
    list_type: Any = GenericAlias(list, kind)
    container: TypeAdapter[Any] = TypeAdapter(list_type, config=ConfigDict(use_attribute_docstrings=True))
    generated = container.json_schema(ref_template=reference, schema_generator=_SchemaGenerator)
    definitions = generated.get("$defs", {})
    for name, definition in definitions.items():
        definition["title"] = name
        for field in definition.get("properties", {}).values():
            if "description" in field:
                field["description"] = " ".join(field["description"].split())
    schema: dict[str, Any] = generated["items"]
    if "$ref" in schema:
        schema = definitions.pop(schema["$ref"].rpartition("/")[2])
    return schema | {"$defs": definitions}
