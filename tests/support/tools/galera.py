"""The Galera library, unpacked from the Debian suite of a MariaDB server."""

from pathlib import Path

from kingbus_node.demo.servers.releases import RELEASES
from support.tools import unpacked


def ensure(release: str = "mariadb-10.11") -> Path:
    """Return the wsrep_provider for a release, fetching it on first use. The server's packages have all it needs."""
    root = unpacked("galera-4", ("libc6",), ("galera-4",), suite=RELEASES[release].suite)
    return next(path for path in sorted(root.glob("usr/lib/**/libgalera_smm.so")) if not path.is_symlink())
