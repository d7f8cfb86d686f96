"""Real servers for tests: fixtures, proxies, workloads and comparisons.

The servers and node processes build on `kingbus_node.demo`; `make servers` fetches them.
"""

from __future__ import annotations
