"""The DBA's option file gives our own connection and the servers' client programs the same login and TLS checks."""

import getpass
import re
import subprocess
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest
from support.clusters.certificates import Authority
from support.commands import KINGBUS, run
from support.testbeds.fixtures import Pool

from kingbus_node.binlog.constants import Flavor
from kingbus_node.dbserver.dba.login import ClientProgram, Login
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.errors import Refused, ServerError
from kingbus_node.dbserver.facts.gtids import read_gtids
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


@pytest.mark.long(but="mariadb-10.11")
@pytest.mark.parametrize("release", ["mariadb-10.11", "mariadb-11.8", "mysql-8.0", "mysql-8.4"])
def test_root_that_logs_in_only_by_socket_gets_a_remedy_that_works(pool: Pool, tmp_path, release) -> None:
    server = pool.server(release)
    address, file = Address("127.0.0.1", server.port), tmp_path / "my.cnf"

    def by_socket(sql: str) -> None:
        client = server.binaries.dump.with_name(str(server.flavor))
        run(client, "--no-defaults", "--socket=server.sock", "--user=root", "-e", sql, cwd=server.data)

    def refusal(options: str) -> str:
        file.write_text(f"[client]\n{options}")
        with pytest.raises(Refused) as refused:
            Login.read(file).connect(address)
        return str(refused.value)

    plugin = f"WITH auth_socket AS '{getpass.getuser()}'"
    if server.flavor is Flavor.MARIADB:
        plugin = f"VIA mysql_native_password USING 'invalid' OR unix_socket AS '{getpass.getuser()}'"
        server.sql("CREATE USER root@localhost", "GRANT ALL ON *.* TO root@localhost WITH GRANT OPTION")
    else:
        server.sql("INSTALL PLUGIN auth_socket SONAME 'auth_socket.so'")
    with closing(Login("root").connect(address)) as connection:
        gtids = read_gtids(connection).executed
    assert "socket" not in refusal("user=root\npassword=mistyped")

    # The test servers resolve no names, so root@127.0.0.1 stands for root@localhost.
    by_socket(f"SET sql_log_bin = 0; ALTER USER root@'127.0.0.1' IDENTIFIED {plugin}")
    assert re.search("error 1698.* only by socket", refusal("user=root\npassword=guessed"))
    by_socket("SET sql_log_bin = 0; DROP USER root@'127.0.0.1'")  # as from another host
    assert "only by socket" in refusal("user=root")
    with pytest.raises(Refused) as of_pod:  # as through a port-forward
        replace(Login.read(file), route=lambda _: address).connect(Address("mysql-0.mysql", 3306))
    assert "socket" not in str(of_pod.value).replace(str(file), "")
    by_socket("SET sql_log_bin = 0; DROP USER repl; FLUSH PRIVILEGES")  # no account is left for that host
    assert re.search("error 1130.* only by socket", refusal("user=root\npassword=guessed"))

    printed = run(
        *KINGBUS, "source", "prepare", str(address), "--defaults-file", file, cwd=tmp_path, check=False
    ).stderr
    remedy = re.search(r"\n(SET .*;)\nThen put (\S+) and (\S+) in the (\S+) group of (.*)", printed)
    assert remedy, printed
    sql, user, password, group, path = (part.replace("PASSWORD", "chosen-1") for part in remedy.groups())
    by_socket(sql)
    Path(path).write_text(f"{group}\n{user}\n{password}\n")

    with closing(DbaSession(Login.read(file), address, job=~Job(0))) as session:  # fit for every job
        assert read_gtids(session).executed == gtids
