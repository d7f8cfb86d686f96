"""Accounts for backups, with exactly the privileges that the manual grants."""

import re
from pathlib import Path

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import Server

_MANUAL = Path(__file__).parents[3] / "docs/reference/backups.md"
_OPTIONAL = ("PROCESS", "REPLICATION SLAVE", "BINLOG ADMIN")


def create_backup_account(server: Server, user: str = "backup", *, clone: bool = False, minimal: bool = False) -> None:
    """Create the account. A `minimal` one lacks the optional privileges, like those made for earlier releases."""
    title = "Clones of MySQL" if clone else f"Dumps of {'MariaDB' if server.flavor is Flavor.MARIADB else 'MySQL'}"
    (listed,) = re.findall(rf"-- {title}.*\nGRANT ([A-Z_,\s]+?)\s+ON ", _MANUAL.read_text())
    left_out = {*(_OPTIONAL if minimal else ()), *(["XA_RECOVER_ADMIN"] if server.binaries.release.is_mysql_5 else [])}
    privileges = [name for name in re.split(r",\s+", listed) if name not in left_out]
    server.sql(f"CREATE USER {user}", f"GRANT {', '.join(privileges)} ON *.* TO {user}")
