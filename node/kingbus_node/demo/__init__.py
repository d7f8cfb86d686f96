"""Real MySQL and MariaDB servers that run privately on this machine, and the demo that uses them.

`demo.servers.packages` unpacks a server's Debian packages without installing them, `demo.servers.releases` lists and
locates the available releases, `demo.servers.instance` runs a server, `demo.servers.replication` makes one a replica of
another, and `demo.servers.compare` compares their rows. The integration tests use the same modules.
"""

from __future__ import annotations
