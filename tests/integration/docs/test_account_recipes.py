"""The manual's account for MariaDB can log in, and its password is in no binlog, which replica users can read."""

import re

import pytest
from support.manual.documents import statements

from kingbus_node.demo.servers.instance import connect

BY_HAND = "docs/reference/cdc.md", "## Privileges on the source"
USER, PASSWORD = "cdc", "password-at-source"


@pytest.mark.parametrize("release", ["mariadb-10.11", pytest.param("mariadb-11.8", marks=pytest.mark.long)])
def test_mariadb_recipes_keep_passwords_out_of_the_binlog(pool, release):
    source = pool.server(release)
    (recipe,) = (block for block in statements(*BY_HAND) if "IDENTIFIED BY PASSWORD" in block[0])
    source.sql(*recipe)
    connect(source.port, user=USER, password=PASSWORD).close()
    source.sql("CREATE USER control IDENTIFIED BY 'logged-as-typed'")

    logged = b"".join(file.read_bytes() for file in source.directory.rglob("binlog.0*")).decode("latin1")
    assert "logged-as-typed" in logged
    assert re.findall(r"CREATE USER (\w+) IDENTIFIED BY PASSWORD '\*", logged) == [USER]
    assert PASSWORD not in logged
