"""A change of an account's password on a source and its replica, for each way in which servers store passwords."""

import contextlib
from collections.abc import Iterator

import pytest
from support.clients.constant_logins import accepts, denied_logins, log_denied_logins
from support.errors import refused

from kingbus_node.binlog.constants import Flavor
from kingbus_node.dbserver.dba.errors import Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.facts.credentials import read_credentials
from kingbus_node.demo.servers.instance import Server, text
from kingbus_node.demo.servers.replication import Upstream, executed_gtids, replicate, wait_caught_up
from kingbus_node.jobs.changes.passwords.accounts import AccountChange, PasswordRejectedError
from kingbus_node.jobs.changes.prepare.server_plan import ServerPlan
from kingbus_node.jobs.recovery.rewind.new_copy import adopt_source_passwords
from kingbus_node.util.addresses import Address

OLD, NEW = b"Old-password-1", "N3w 'pass\\word\u00e9".encode()
PLUGINS = {
    "mysql-8.4": ("caching_sha2_password", "sha256_password"),
    "mariadb-10.11": ("mysql_native_password", "ed25519"),
    "mysql-8.0": ("mysql_native_password", "caching_sha2_password"),
    "mysql-9.7": ("caching_sha2_password", "sha256_password"),
    "mariadb-11.8": ("ed25519", "mysql_native_password"),
}
UNLOGGED = "SET sql_log_bin = 0"


class Pair:
    def __init__(self, pool, release: str) -> None:
        self.plugins = PLUGINS.get(release, ())
        self.source, self.replica = self.servers = pool.server(release), pool.server(release)
        self.is_mariadb = self.source.flavor is Flavor.MARIADB
        for server in self.servers:
            log_denied_logins(server)
            if self.is_mariadb:
                server.sql("INSTALL SONAME 'auth_ed25519'")
        replicate(self.replica, Upstream(self.source.port))

    def create(self, server: Server, name: str, plugin: str, password: bytes = OLD, rest: str = "") -> None:
        """Create an account on one server, as `source prepare` does for failover."""
        how = "USING PASSWORD('{}')" if self.is_mariadb else "BY '{}'"
        server.sql(UNLOGGED, f"CREATE USER {name} IDENTIFIED WITH {plugin} {how.format(password.decode())} {rest}")

    @contextlib.contextmanager
    def change(self, user: str, *servers: Server, new: bytes = NEW, dba: str = "root") -> Iterator[AccountChange]:
        with contextlib.ExitStack() as stack:
            sessions = [DbaSession(Login(dba), address(one), job=Job.ATTACH) for one in servers or self.servers]
            plans = [ServerPlan(stack.enter_context(contextlib.closing(session))) for session in sessions]
            change = AccountChange(plans, user, OLD, new, has_failover=False, shares_accounts=True)
            change.check()
            yield change

    def rotate(self, user: str, *servers: Server) -> None:
        """Take each step twice, as after a kill, and check that no login has failed."""
        logs = [server.log for server in self.servers]
        denied = denied_logins(*logs)
        with self.change(user, *servers) as change:
            for _ in range(2):
                change.accept_both()
                assert all(accepts(address(one), user, both) for one in servers or self.servers for both in (OLD, NEW))
            for _ in range(2):
                change.discard_old()
        assert denied_logins(*logs) == denied
        for server in servers or self.servers:
            assert [accepts(address(server), user, password) for password in (OLD, NEW)] == [False, True]
        assert denied_logins(*logs) != denied

    def check_replica(self) -> None:
        wait_caught_up(self.source, self.replica)
        if self.is_mariadb:
            assert f"-{self.replica.server_id}-" not in text(self.replica.value("SELECT @@gtid_binlog_state"))
        else:
            assert executed_gtids(self.replica) == executed_gtids(self.source)
        logged = b"".join(file.read_bytes() for one in self.servers for file in one.directory.rglob("binlog.0*"))
        assert b"ALTER USER" in logged
        assert OLD not in logged
        assert NEW[:4] not in logged


def address(server: Server) -> Address:
    return Address("127.0.0.1", server.port)


def plugins(server: Server, user: str) -> dict[str, list[str]]:
    with contextlib.closing(Login("root").connect(address(server))) as connection:
        return {one.host: [method.plugin for method in one.methods] for one in read_credentials(connection, user)}


@pytest.fixture(
    scope="module",
    params=[*list(PLUGINS)[:2], *(pytest.param(one, marks=pytest.mark.long) for one in list(PLUGINS)[2:])],
)
def pair(request, module_pool) -> Iterator[Pair]:
    pair = Pair(module_pool, request.param)
    yield pair
    for server in pair.servers:
        server.stop()


def test_account_keeps_its_plugin_options_and_grants(pair: Pair):
    for user, plugin in zip(("first", "second"), pair.plugins, strict=True):
        for server in pair.servers:
            pair.create(server, user, plugin, rest="WITH MAX_USER_CONNECTIONS 7 PASSWORD EXPIRE NEVER")
            pair.create(server, f"{user}@'10.1.%'", plugin, rest="REQUIRE X509")
            pair.create(server, f"{user}@'10.2.%'", plugin, b"Other-password-1")
            server.sql(UNLOGGED, f"GRANT PROCESS ON *.* TO {user}")
        others = (
            "SELECT Host, plugin, ssl_type, max_user_connections, Process_priv, "
            f"IF(Host = '10.2.%', authentication_string, '') FROM mysql.user WHERE User = '{user}' ORDER BY Host"
        )
        before = [server.sql(others) for server in pair.servers]
        pair.rotate(user)
        assert [server.sql(others) for server in pair.servers] == before
        with contextlib.closing(Login("root").connect(address(pair.replica))) as connection:
            changed = {one.host for one in read_credentials(connection, user) if one.method_for(NEW)}
        assert changed == {"%", "10.1.%"}
    pair.check_replica()


def test_unknown_replica_without_the_account_or_with_another_plugin_goes_on(pair: Pair):
    for user in ("lacking", "differing"):
        pair.create(pair.source, user, pair.plugins[0])
    pair.create(pair.replica, "differing", pair.plugins[1])
    for user in ("lacking", "differing"):
        pair.rotate(user, pair.source)
    pair.check_replica()
    assert plugins(pair.replica, "lacking") == {}
    assert accepts(address(pair.replica), "differing", NEW)


def test_candidate_with_another_plugin_keeps_it(pair: Pair):
    for server, plugin in zip(pair.servers, pair.plugins, strict=True):
        pair.create(server, "mixed", plugin)
    before = executed_gtids(pair.source)
    pair.rotate("mixed")
    assert [plugins(server, "mixed") for server in pair.servers] == [{"%": [plugin]} for plugin in pair.plugins]
    assert executed_gtids(pair.source) == before


def test_stopped_read_only_candidate_that_missed_a_change_gets_the_password(pair: Pair):
    pair.create(pair.source, "missed", pair.plugins[0])
    pair.create(pair.replica, "missed", pair.plugins[0], b"Older-password-1")
    read_only = "read_only" if pair.is_mariadb else "super_read_only"
    pair.replica.sql("STOP REPLICA", f"SET GLOBAL {read_only} = 1")
    try:
        pair.rotate("missed")
        assert text(pair.replica.value(f"SELECT @@{read_only}")) in ("1", "ON")
    finally:
        pair.replica.sql("START REPLICA", "SET GLOBAL read_only = 0")
    pair.check_replica()
    assert [accepts(address(pair.replica), "missed", one) for one in (b"Older-password-1", NEW)] == [False, True]


@pytest.mark.long(but="mysql-8.4")
def test_password_policy_applies_to_the_new_password(pair: Pair):
    for server in pair.servers:
        pair.create(server, "checked", pair.plugins[0])
    if pair.is_mariadb:
        on, off = ["INSTALL SONAME 'simple_password_check'"], ["UNINSTALL SONAME 'simple_password_check'"]
    else:
        on = ["INSTALL COMPONENT 'file://component_validate_password'", "SET GLOBAL password_history = 3"]
        off = ["UNINSTALL COMPONENT 'file://component_validate_password'", "SET GLOBAL password_history = 0"]
    for server in pair.servers:
        server.sql(UNLOGGED, *on)
    try:
        accounts = pair.source.sql("SELECT User, Host, authentication_string FROM mysql.user ORDER BY 1, 2")
        with pair.change("checked", new=b"weak") as change, pytest.raises(PasswordRejectedError):
            change.accept_both()
        assert pair.source.sql("SELECT User, Host, authentication_string FROM mysql.user ORDER BY 1, 2") == accounts
        pair.rotate("checked")
        assert len(pair.source.sql("SELECT 1 FROM mysql.user")) == len(accounts)
        assert not pair.is_mariadb or text(pair.source.value("SELECT @@strict_password_validation")) in ("1", "ON")
        pair.check_replica()
    finally:
        for server in pair.servers:
            server.sql(UNLOGGED, *off)


@pytest.mark.long(but="mysql-8.4")
def test_check_refuses_a_wrong_file_and_a_weak_dba(pair: Pair):
    pair.create(pair.source, "changed", pair.plugins[0], b"By-hand-1")
    with refused(Reason.ACCOUNT), pair.change("changed", pair.source):
        pass

    pair.create(pair.source, "guarded", pair.plugins[0])
    monitor = "SLAVE MONITOR" if pair.is_mariadb else "REPLICATION CLIENT"
    pair.source.sql(UNLOGGED, "CREATE USER dba", f"GRANT SELECT, PROCESS, {monitor} ON *.* TO dba")
    with refused(Reason.PRIVILEGES, naming="lacks CREATE USER"), pair.change("guarded", pair.source, dba="dba"):
        pass
    pair.source.sql(UNLOGGED, "GRANT CREATE USER ON *.* TO dba")  # as on a managed service
    with pair.change("guarded", pair.source, dba="dba") as change:
        change.accept_both()
        change.discard_old()
    assert accepts(address(pair.source), "guarded", NEW)


def test_rebuilt_server_gets_the_passwords_that_the_source_has_now(pair: Pair):
    pair.create(pair.source, "rebuilt", pair.plugins[0])
    pair.create(pair.replica, "rebuilt", pair.plugins[0], b"In-the-backup-1")
    pair.replica.sql("STOP REPLICA")
    try:
        with pair.change("rebuilt", pair.source) as change:
            change.accept_both()
        with contextlib.closing(DbaSession(Login("root"), address(pair.replica), job=Job.FILL)) as session:
            adopt_source_passwords(session, session.login, address(pair.source), ["rebuilt"])
        valid = [accepts(address(pair.replica), "rebuilt", one) for one in (b"In-the-backup-1", OLD, NEW)]
        assert valid == [False, True, True]
    finally:
        pair.replica.sql("START REPLICA")
    pair.check_replica()


@pytest.mark.long
@pytest.mark.parametrize(("release", "plugin"), [("mysql-5.7", "mysql_native_password"), ("mariadb-11.8", "parsec")])
def test_server_with_one_password_changes_it_at_once(pool, release: str, plugin: str):
    pair = Pair(pool, release)
    for server in pair.servers:
        if pair.is_mariadb:
            server.sql("INSTALL SONAME 'auth_parsec'")
        pair.create(server, "single", plugin)
    with pair.change("single") as change:
        assert change.with_one_password() == change.servers
        change.accept_both()
        change.discard_old()
    for server in pair.servers:
        assert [accepts(address(server), "single", password) for password in (OLD, NEW)] == [False, True]
    pair.check_replica()
