"""Prometheus's exporter for MySQL, unpacked from Debian's package."""

from pathlib import Path

from support.tools import unpacked


def ensure() -> Path:
    """Return the path of the exporter, fetching it on first use. Raises ToolMissing."""
    return unpacked("mysqld-exporter", (), ("prometheus-mysqld-exporter",)) / "usr/bin/prometheus-mysqld-exporter"
