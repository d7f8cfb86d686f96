"""Where pass-through sessions connect."""

import pickle

import pytest

from kingbus_node.config.loader import parse
from kingbus_node.serve.passthrough.route import UnavailableError, current_route
from kingbus_node.store.metadata import Metadata

METADATA = {"source": {"identity": "server_id:1", "since_file": 3}}


def config(tmp_path, mode):
    (tmp_path / "admin").write_text("kb_admin\n")
    failover = {"mode": mode, "candidates": ["db2"], "admin_user_file": "admin", "admin_password_file": "admin"}
    source = {"endpoints": ["[::1]:3307"], "user": "kb", "public_key_file": "admin", "failover": failover}
    return parse({"source": source | {"tls": {"mode": "required"}}}, tmp_path, {})


def test_route_message_keeps_the_source_tls_and_key_settings(tmp_path):
    route = current_route(config(tmp_path, "manual"), Metadata(METADATA), writable=True)
    received = pickle.loads(pickle.dumps(route))  # noqa: S301 - as `util.control` sends it
    assert (received.destination, received.reserved_users) == (route.destination, ("kb", "kb_admin"))
    assert (received.settings.tls.mode, received.settings.public_key_file) == ("required", tmp_path / "admin")


def test_switch_to_the_same_server_changes_the_destination(tmp_path):
    before = current_route(config(tmp_path, "manual"), Metadata(METADATA), writable=True)
    switched = {"source": METADATA["source"] | {"since_file": 4}}
    assert (
        current_route(config(tmp_path, "manual"), Metadata(switched), writable=True).destination != before.destination
    )


def test_fenced_source_has_no_route(tmp_path):
    with pytest.raises(UnavailableError, match="fenced"):
        current_route(config(tmp_path, "manual"), Metadata(METADATA), writable=False)


def test_source_that_was_never_reached_has_no_route(tmp_path):
    with pytest.raises(UnavailableError, match="not reached its source"):
        current_route(config(tmp_path, "manual"), Metadata(), writable=True)
