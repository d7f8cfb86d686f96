"""Imitates the upgrade script of Debian's mysql-server."""

import os
import re
from unittest import mock

from support.manual.documents import blocks

PAGE = "docs/reference/sources.md"
ACCOUNT = "'debian-sys-maint'@localhost"


def upgrade(server, *more):
    """Run the stopped server as the package's script does, with the variable that the manual gives to apt."""
    (variable,) = re.findall(r"(\w+)=(\w+) apt-get", "".join(blocks(PAGE, "## Upgrading a server's package")))
    script = server.directory / "upgrade.sql"
    plugin = "INSTALL PLUGIN auth_socket SONAME 'auth_socket.so'"
    account = f"ALTER USER {ACCOUNT} IDENTIFIED WITH auth_socket AS 'root'"
    script.write_text("".join(f"{line};\n" for line in ("USE mysql", plugin, account, *more, "SHUTDOWN")))
    with mock.patch.dict(os.environ, [variable]):
        server.run(f"--init-file={script}")
