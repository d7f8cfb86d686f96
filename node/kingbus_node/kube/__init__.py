"""The node's Kubernetes integration. It needs no Kubernetes package, and works while the operator is down."""

from __future__ import annotations
