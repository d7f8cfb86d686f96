"""The manual's accounts for MariaDB can log in, and their passwords are in no binlog, which replica users can read."""

from __future__ import annotations

import re

import pytest
from support.servers.documents import statements

from kingbus_node.demo.servers.instance import connect

RECIPES = (
    ("docs/quickstart.md", "## One node", "kingbus", "reads-the-source"),
    ("docs/failover.md", "## Set it up", "kingbus_admin", "opens-and-closes"),
    ("docs/cdc.md", "## Accounts", "cdc", "password-at-source"),
)


@pytest.mark.parametrize("release", ["mariadb-10.11", pytest.param("mariadb-11.8", marks=pytest.mark.long)])
def test_mariadb_recipes_keep_passwords_out_of_the_binlog(pool, release):
    source = pool.server(release)
    for page, heading, user, password in RECIPES:
        (recipe,) = (block for block in statements(page, heading) if "IDENTIFIED BY PASSWORD" in block[0])
        source.sql(*recipe)
        connect(source.port, user=user, password=password).close()
    source.sql("CREATE USER control IDENTIFIED BY 'logged-as-typed'")

    logged = b"".join(file.read_bytes() for file in source.directory.rglob("binlog.0*")).decode("latin1")
    assert "logged-as-typed" in logged
    assert re.findall(r"CREATE USER (\w+) IDENTIFIED BY PASSWORD '\*", logged) == [user for _, _, user, _ in RECIPES]
    assert [password for *_, password in RECIPES if password in logged] == []
