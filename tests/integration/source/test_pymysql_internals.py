"""`dbserver.client.connection` overrides private methods of PyMySQL, which any release may rename or stop calling.

A lost override fails silently, and one of them keeps the password from unverified servers. To move to another release,
change its version in pyproject.toml, run `make lock`, and run these tests with those in `tests/security`.
"""

import importlib.metadata
import inspect
import re
import tomllib
from contextlib import closing

import pytest
from pymysql.connections import Connection
from support.paths import ROOT

from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.client.connection import ServerConnection, _Client
from kingbus_node.util.addresses import Address
from kingbus_node.util.wakeup import Wakeup

OVERRIDES = ("_request_authentication", "_process_auth", "_write_bytes", "_read_bytes")
USED_METHODS = ("_execute_command", "_force_close", "_get_auth_plugin_handler", "_read_packet")
USED_ATTRIBUTES = (
    "_auth_plugin_name",
    "_current_timeout",
    "_read_timeout",
    "_rfile",
    "_sock",
    "_ssl_required",
    "_write_timeout",
)


def test_only_the_tested_release_can_be_installed():
    requirements = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]["node"]
    assert f"PyMySQL=={importlib.metadata.version('PyMySQL')}" in [re.sub(r"\[.*\]", "", one) for one in requirements]


def private_names(kind):
    return set(re.findall(r"(?:\bdef |\bself\.|\bsuper\(\)\.)(_[a-z]\w*)", inspect.getsource(kind)))


def test_private_names_shared_with_pymysql_are_exactly_the_known_ones():
    assert private_names(_Client) & private_names(Connection) == {*OVERRIDES, *USED_METHODS, *USED_ATTRIBUTES}


@pytest.mark.parametrize("name", OVERRIDES)
def test_override_takes_the_same_arguments(name):
    ours, theirs = (inspect.signature(vars(kind)[name]).parameters.values() for kind in (_Client, Connection))
    assert [(one.kind, one.default) for one in ours] == [(one.kind, one.default) for one in theirs]


def test_login_with_a_plugin_switch_calls_every_override(pool, monkeypatch):
    source = pool.server("mariadb-10.11")
    source.sql("INSTALL SONAME 'auth_ed25519'", "CREATE USER switched IDENTIFIED VIA ed25519 USING PASSWORD('secret')")
    password = pool.directory / "password"
    password.write_text("secret")
    called = set()

    def record_calls(name):
        override = vars(_Client)[name]
        monkeypatch.setattr(_Client, name, lambda *arguments: called.add(name) or override(*arguments))

    for name in OVERRIDES:
        record_calls(name)
    endpoint = Address("127.0.0.1", source.port)
    settings = SourceSettings(endpoints=(endpoint,), user="switched", password_file=password)
    with closing(ServerConnection.open(endpoint, settings, Wakeup())) as connection:
        assert connection.query("SELECT CURRENT_USER()") == (("switched@%",),)
    assert called == set(OVERRIDES)
