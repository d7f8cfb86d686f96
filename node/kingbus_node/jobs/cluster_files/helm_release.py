"""Recognizes a BinlogCluster that Helm owns, and says how to change it through the chart's values.

A command must not patch such a resource. The next upgrade would undo the change, or fail with half of its own applied.
"""

import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Final

from kingbus_node.util.suggestions import shell_words
lazy from kingbus_node.jobs.cluster_files.files import Document

_DATABASE_CHART: Final = "kingbus-mysql"


def is_database_chart(cluster: Document) -> bool:
    """Return whether the chart kingbus-mysql has created a BinlogCluster."""
    return bool((cluster["metadata"].get("labels") or {}).get("app.kubernetes.io/name") == _DATABASE_CHART)


@dataclass(frozen=True, slots=True)
class HelmRelease:
    """The owner of a BinlogCluster.

    :ivar name: None if another tool, such as Argo CD, has rendered the chart
    """

    cluster: str
    name: str | None
    namespace: str
    is_database_chart: bool

    @classmethod
    def of(cls, cluster: Document) -> HelmRelease | None:
        """Return the owner of a BinlogCluster, or None if commands may change it."""
        metadata = cluster["metadata"]
        annotations = metadata.get("annotations") or {}
        is_helms = (metadata.get("labels") or {}).get("app.kubernetes.io/managed-by") == "Helm"
        name = annotations.get("meta.helm.sh/release-name") if is_helms else None
        if name is None and not is_database_chart(cluster):
            return None
        namespace = annotations.get("meta.helm.sh/release-namespace", metadata["namespace"])
        return cls(metadata["name"], name, namespace, is_database_chart(cluster))

    def __str__(self) -> str:
        owner = f"the chart {_DATABASE_CHART}" if self.name is None else f"the Helm release {self.name}"
        return f"{self.cluster} belongs to {owner}"

    def set_values(self, values: Mapping[str, object]) -> str:
        """Return the instruction to set values of the database chart, which are given by their dotted paths."""
        if self.name is None:
            return f"set these values where you keep them: {', '.join(_assignments(values))}"
        options = (word for assignment in _assignments(values) for word in ("--set-json", assignment))
        words = self.name, f"deploy/helm/{_DATABASE_CHART}", "--namespace", self.namespace, "--reuse-values", *options
        command = f"helm upgrade {shell_words(*words)}"
        return f"run `{command}`, with the place of your chart if that differs, and put the same into your values file"

    def set_fields(self, fields: Mapping[str, object]) -> str:
        """Return the instruction to set fields of the spec, which are given by their dotted paths."""
        if self.is_database_chart:
            return self.set_values({f"kingbus.spec.{path}": value for path, value in fields.items()})
        return f"upgrade it with values that give the spec {', '.join(_assignments(fields))}"


def _assignments(values: Mapping[str, object]) -> list[str]:
    return [f"{path}={json.dumps(value, separators=(',', ':'))}" for path, value in values.items()]


def changed_fields(spec: Document, parts: Document) -> dict[str, object]:
    """Return the fields of `spec` that a chart must set to get these `parts` of it. None stands for a removed field."""
    fields = dict(_differences({name: spec.get(name, {}) for name in parts}, parts))
    if "source" in parts and _has_same_servers(spec["source"], parts["source"]):
        fields.pop("source.endpoints", None)
        fields.pop("source.failover.candidates", None)
    fields.pop("source.failover.keepKeys", None)
    # A revision protects a command's change from an outdated manifest. Only one that exists must still be raised.
    for path, section in (("source.failover", spec["source"].get("failover", {})), ("access", spec.get("access", {}))):
        revision = fields.pop(f"{path}.revision", None)
        if "revision" in section and any(field.startswith(path.partition(".")[0]) for field in fields):
            fields[f"{path}.revision"] = revision
    return fields


def _differences(old: Document, new: Document, prefix: str = "") -> Iterator[tuple[str, object]]:
    for key in {**old, **new}:
        before, after = old.get(key), new.get(key)
        if isinstance(before, dict) and isinstance(after, dict):
            yield from _differences(before, after, f"{prefix}{key}.")
        elif before != after:
            yield f"{prefix}{key}", after


def _has_same_servers(old: Document, new: Document) -> bool:
    """Return whether the lists differ at most in their order. With failover, that does not say which is the source."""

    def servers(source: Document) -> set[tuple[object, ...]]:
        entries = (*source["endpoints"], *source["failover"].get("candidates", ()))
        return {(one["host"], one["port"], one.get("priority", 0), bool(one.get("manualOnly"))) for one in entries}

    return bool(new["failover"]["mode"] != "Off" and servers(old) == servers(new))
