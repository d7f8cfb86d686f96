"""Nodes answer with the source's system variables, and follow their changes."""

import json
from contextlib import closing
from types import SimpleNamespace

import pytest
from support.servers.switching import start_candidate, switch_to
from support.testbeds.chain import Chain

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER, connect
from kingbus_node.demo.waiting import wait_until
from kingbus_node.serve.sql.variable_tables import OWN
from kingbus_node.store.reader import LogReader
from kingbus_node.store.source_variables import stored_variables

SECRET = "a-secret-of-the-source"
OPTIONS = {"report-password": SECRET, "default-time-zone": "+09:00", "auto-increment-increment": 7}
NODE_VARIABLES = {variable.name for variable in OWN}
WITHHELD = {"datadir", "socket", "report_password"}


def query(server, statement):
    """Return the column types and the rows."""
    opened = connect(server.port, user=REPLICATION_USER, password=REPLICATION_PASSWORD)
    with closing(opened) as connection, connection.cursor() as cursor:
        cursor.execute(statement)
        return [column[1] for column in cursor.description], list(cursor.fetchall())


def value(server, name):
    return query(server, f"SELECT @@GLOBAL.{name}")[1][0][0]


def stored_metadata(node):
    with closing(LogReader(node.data / "log")) as reader:
        return reader.metadata()


def assert_same_variables(source, node):
    theirs, ours = (dict(query(server, "SHOW GLOBAL VARIABLES")[1]) for server in (source, node))
    assert ours.keys() - NODE_VARIABLES == theirs.keys() - NODE_VARIABLES
    assert ours.keys() >= theirs.keys()
    withheld = {name for name in theirs.keys() - NODE_VARIABLES if ours[name] != theirs[name]}
    assert {ours[name] for name in withheld} == {""}
    assert withheld >= WITHHELD
    assert len(withheld) < 45
    names = sorted(theirs.keys() - NODE_VARIABLES - withheld)
    select = "SELECT " + ", ".join(f"@@GLOBAL.{name}" for name in names)
    expected, found = (
        dict(zip(names, zip(types, row, strict=True), strict=True))
        for types, (row,) in (query(server, select) for server in (source, node))
    )
    assert found == expected
    theirs, ours = (dict(query(server, "SHOW SESSION VARIABLES")[1]) for server in (source, node))
    assert ours.keys() >= theirs.keys()


@pytest.fixture(scope="module", params=list(Flavor))
def chain(request, module_pool):
    chain = Chain.start(module_pool, request.param, options=OPTIONS)
    chain.wait_node()
    return chain


def test_node_has_every_variable_of_the_source_with_its_type(chain):
    assert_same_variables(chain.source, chain.node)


def test_log_holds_no_secrets_or_paths_and_stays_small(chain):
    metadata = stored_metadata(chain.node)
    decoded = repr(stored_variables(metadata))
    assert "'auto_increment_increment': 7" in decoded
    assert SECRET not in decoded
    assert "/" not in decoded
    assert len(json.dumps(dict(metadata))) < 10_000


@pytest.mark.long(but="mariadb")
def test_cluster_behind_a_cluster_has_the_sources_variables(chain):
    upstream = SimpleNamespace(port=chain.node.port, public_key=None)
    second = chain.pool.node(upstream, {"source": {"server_id": 7001}, "serve": {"server_id": 7002}})
    assert_same_variables(chain.source, second)
    second.stop()


@pytest.mark.long(but="mariadb")
def test_change_reaches_clients_and_status_and_is_logged_once(chain):
    node = chain.node
    before = node.status()
    assert before["source"]["warnings"] == []
    chain.source.sql("SET GLOBAL binlog_row_image = MINIMAL")
    wait_until(lambda: value(node, "binlog_row_image") == "MINIMAL", 30, "the node to have the new value")
    (warning,) = node.status()["source"]["warnings"]
    assert "binlog_row_image = MINIMAL" in warning
    assert warning in node.request("GET", "/v1/source")[1]["warnings"]
    assert node.status()["last_index"] == before["last_index"] + 1

    chain.source.sql("SET GLOBAL binlog_row_image = FULL")
    node.stop()
    node.start()
    wait_until(lambda: node.status()["source"]["warnings"] == [], 30, "the warning to go")


@pytest.mark.long(but="mariadb")
def test_source_switch_stores_the_variables_with_the_new_source(pool, flavor):
    chain = Chain.start(pool, flavor)
    second = start_candidate(chain)
    second.sql("SET GLOBAL auto_increment_offset = 3", "SET GLOBAL sql_select_limit = 100")
    assert value(chain.node, "auto_increment_offset") == 1
    switch_to(chain, second)
    variables = stored_variables(stored_metadata(chain.node)).global_values
    assert (variables["auto_increment_offset"], variables["time_zone"]) == (3, "SYSTEM")
