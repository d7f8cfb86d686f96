"""The DBA's option file gives our own connection and the servers' client programs the same login and TLS checks."""

from __future__ import annotations

import subprocess
from contextlib import closing
from pathlib import Path

import pytest
from support.clusters.certificates import Authority
from support.servers.fixtures import Pool

from kingbus_node.dbserver.dba.login import ClientProgram, Login
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.util.addresses import Address

PASSWORD = "s3 #\"'\\x"
WHO = "SELECT CURRENT_USER()"


@pytest.mark.long(but="mariadb-10.11")
@pytest.mark.parametrize("release", ["mysql-8.4", "mariadb-10.11", "mariadb-11.8"])
def test_connection_and_client_program_use_the_files_login_and_tls(pool: Pool, tmp_path, monkeypatch, release) -> None:
    authority, other = Authority(tmp_path / "ca"), Authority(tmp_path / "other", "other CA")
    own, dba = authority.issue("127.0.0.1", ["127.0.0.1"]), authority.issue("dba", ["dba"])
    server = pool.server(release, {"ssl-ca": str(own.ca), "ssl-cert": str(own.cert), "ssl-key": str(own.key)})
    with closing(server.connect()) as connection:
        connection.query(f"CREATE USER dba@'%' IDENTIFIED BY {connection.escape(PASSWORD)} REQUIRE X509")
    address, file = Address("127.0.0.1", server.port), tmp_path / "my.cnf"
    monkeypatch.setenv("PATH", str(server.binaries.dump.parent), prepend=":")
    monkeypatch.setenv("MYSQL_PWD", "wrong")
    program = ClientProgram.find(str(server.flavor))

    def users(ca: Path, mode: str) -> tuple[str, str]:
        """Return the account that each way has logged in as, or '' if it was refused."""
        file.write_text(
            f'[client]\nuser=dba\npassword="s3 #\\"\'\\\\x"\nsocket={tmp_path}/none\nprotocol=socket\n'
            f"ssl-mode={mode}\nssl-ca={ca}\nssl-cert={dba.cert}\nssl-key={dba.key}\n"
        )
        login = Login.read(file)
        with login.start(program, address, ["-N", "-e", WHO], stdout=subprocess.PIPE) as client:
            assert "s3 #" not in " ".join(client.args)
            by_program = client.stdout.read().decode().strip()
        try:
            with closing(login.connect(address)) as connection:
                return connection.query(WHO)[0][0], by_program
        except ServerError:
            return "", by_program

    for mode in ("VERIFY_CA", "VERIFY_IDENTITY"):
        assert users(authority.ca, mode) == ("dba@%", "dba@%")
        assert users(other.ca, mode) == ("", "")
