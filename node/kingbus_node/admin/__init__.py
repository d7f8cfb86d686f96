"""The admin HTTP API, for the status page, probes, Prometheus and the CLI. It sees the node through `views.Node`."""

from __future__ import annotations
