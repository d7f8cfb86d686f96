"""Installing a plugin neither hangs a MySQL server nor loses one of its persisted settings."""

import re
import shlex
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from click.testing import CliRunner
from pymysql.constants import COMMAND
from support.workloads.repeating import repeating

from kingbus_node.cli import main
from kingbus_node.cli.job import WORK_LEFT
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.errors import QueryError
from kingbus_node.demo.waiting import wait_until
from kingbus_node.jobs.copies.plugins import (
    CLONE,
    SEMI_SYNC,
    Plugin,
    install_components,
    install_or_register,
    install_plugin,
    install_risk,
    loaded_plugins,
)
from kingbus_node.util.addresses import Address

VALIDATION = "file://component_validate_password"
RELEASES = ["mysql-8.4", *(pytest.param(name, marks=pytest.mark.long) for name in ("mysql-8.0", "mysql-9.7"))]

pytestmark = pytest.mark.usefixtures("in_home")


@pytest.fixture(scope="module", params=RELEASES)
def _server(module_pool, request):
    options = {"innodb-io-capacity": "200", "innodb-io-capacity-max": "2000"}
    return module_pool.server(request.param, options)


@pytest.fixture
def server(_server):
    """Return a server without the plugins, and with two settings whose order matters and is not alphabetical."""
    _server.sql("RESET PERSIST", "SET GLOBAL read_only = OFF", "SET GLOBAL innodb_lock_wait_timeout = 50")
    with log_in(_server) as session:
        for name in loaded_plugins(session) & {CLONE.name, SEMI_SYNC.name}:
            uninstall(_server, name)
    _server.sql(
        "SET PERSIST innodb_io_capacity_max = 9000",
        "SET PERSIST innodb_io_capacity = 5000, PERSIST innodb_max_dirty_pages_pct = 50.5",
        "SET PERSIST_ONLY innodb_lock_wait_timeout = 7, PERSIST_ONLY innodb_read_io_threads = 3",
    )
    return _server


def log_in(server):
    return closing(DbaSession(Login("root"), Address("127.0.0.1", server.port), job=Job.FILL))


def persisted(server):
    return dict(server.sql("SELECT * FROM performance_schema.persisted_variables"))


def has_plugin(server, name):
    return bool(server.sql(f"SELECT 1 FROM information_schema.PLUGINS WHERE PLUGIN_NAME = '{name}'"))


def uninstall(server, name):
    server.sql(f"UNINSTALL PLUGIN {name}")
    wait_until(lambda: not has_plugin(server, name), 60, "the plugin to be unloaded")


def kingbus(line, code=0):
    result = CliRunner().invoke(main, shlex.split(line), catch_exceptions=False)
    assert result.exit_code == code, result.output
    return result.output


def install_and_die(server, send):
    """Pass the batch that installs to `send`, and end there."""
    with log_in(server) as session:

        def run(*batch):
            if len(batch) > 1:
                send(session, batch)
                raise SystemExit

        session.run = run
        session.value = lambda sql: "" if "RELEASE_LOCK" in sql else DbaSession.value(session, sql)
        with pytest.raises(SystemExit):
            install_plugin(session, CLONE)


def test_install_applies_only_the_settings_of_the_new_plugin_and_keeps_all(server):
    command = f"source install-plugin 127.0.0.1:{server.port} clone"
    assert "innodb_read_io_threads" not in kingbus(f"{command} --dry-run")
    kingbus(command)
    server.sql("SET PERSIST clone_max_concurrency = 3")
    uninstall(server, CLONE.name)
    server.sql("SET GLOBAL super_read_only = ON")
    before = persisted(server)
    assert '"installed"' in kingbus(f"{command} -o json")
    assert '"unchanged"' in kingbus(f"{command} -o json")
    assert persisted(server) == before
    values = server.sql("SELECT @@GLOBAL.innodb_lock_wait_timeout, @@clone_max_concurrency, @@super_read_only")
    assert values[0] == (50, 3, 1)


def test_failed_install_restores_the_settings(server):
    before = persisted(server)
    with log_in(server) as session, pytest.raises(QueryError):
        install_plugin(session, Plugin("absent", "absent.so"))
    assert persisted(server) == before


def test_server_finishes_the_batch_of_a_killed_command(server):
    def send(session, batch):
        client = session.connection._client
        client._execute_command(COMMAND.COM_QUERY, "; ".join(batch))
        client._force_close()

    before = persisted(server)
    install_and_die(server, send)
    wait_until(lambda: has_plugin(server, CLONE.name) and persisted(server) == before, 30, "the batch to end")


def test_next_run_restores_the_settings_in_their_order_after_a_crash(server):
    def send(session, batch):
        install = next(index for index, statement in enumerate(batch) if statement.startswith("INSTALL"))
        session.connection.run(batch[: install + 1])

    before = persisted(server)
    install_and_die(server, send)
    server.kill()
    server.start()
    assert server.value("SELECT @@innodb_io_capacity") == 200
    server.sql("SET PERSIST innodb_lock_wait_timeout = 9")
    kingbus(f"source install-plugin 127.0.0.1:{server.port} clone")
    assert persisted(server) == before | {"innodb_lock_wait_timeout": "9"}
    assert server.value("SELECT @@innodb_io_capacity") == 5000


def test_prepare_changes_nothing_without_a_safe_way_and_its_advice_works(server, pool):
    server.sql("SET PERSIST_ONLY report_password = 'own'")
    before = persisted(server)
    source = pool.server("mysql-8.4")
    output = kingbus(f"source prepare 127.0.0.1:{source.port} --candidate 127.0.0.1:{server.port}", WORK_LEFT)
    assert '"plugin-load-add = semisync_source.so"' in output
    assert not Path("cluster/kingbus.yaml").exists()
    assert not source.sql("SELECT 1 FROM mysql.user WHERE User LIKE 'kingbus%'")
    (advice,) = re.findall("`kingbus (source install-plugin .*)`", output)
    kingbus(advice.removesuffix("--accept-hang-risk"), WORK_LEFT)
    assert not has_plugin(server, SEMI_SYNC.name)
    kingbus(advice)
    assert has_plugin(server, SEMI_SYNC.name)
    assert persisted(server) == before


@pytest.mark.parametrize(
    "statement", ["SET GLOBAL innodb_io_capacity = 300", "SET PERSIST_ONLY innodb_tmpdir = REPEAT('x', 1000)"]
)
def test_settings_that_could_not_be_restored_exactly_are_a_risk(server, statement):
    with log_in(server) as session:
        assert not install_risk(session, CLONE)
        server.sql(statement)
        assert install_risk(session, CLONE)


@pytest.mark.long
def test_fill_without_a_safe_way_leaves_plugins_and_components_to_the_next_start(server):
    server.sql("SET PERSIST_ONLY report_password = 'own'", "SET GLOBAL innodb_flush_log_at_trx_commit = 1")
    with log_in(server) as session:
        install_or_register(session, SEMI_SYNC)
        install_components(session, [VALIDATION])
    assert not has_plugin(server, SEMI_SYNC.name)
    server.kill()
    server.start()
    assert has_plugin(server, SEMI_SYNC.name)
    server.sql("SELECT @@validate_password.length", f"UNINSTALL COMPONENT '{VALIDATION}'")


@pytest.mark.long
def test_installs_during_logins_do_not_hang_the_server(server):
    with log_in(server) as session, ExitStack() as clients:
        for _ in range(4):
            clients.enter_context(repeating(lambda: server.sql("SELECT 1"), 0.005))
        for _ in range(30):
            install_plugin(session, CLONE)
            uninstall(server, CLONE.name)
