"""mariadb-backup and mbstream, unpacked from the Debian suite of the default MariaDB server."""

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.releases import RELEASES
from support.testbeds.chain import SOURCE
from support.tools import unpacked


def ensure() -> tuple[str, str]:
    """Return the shell commands that run the two programs, fetching them on first use."""
    root = unpacked("mariadb-backup", ("mariadb-backup",), suite=RELEASES[SOURCE[Flavor.MARIADB]].suite)
    loader = next(root.glob("lib/*/ld-linux*.so.*"))
    start = f"{loader} --library-path {loader.parent}:{root}/usr/lib/{loader.parent.name} {root}/usr/bin"
    return f"{start}/mariadb-backup", f"{start}/mbstream"
