"""A node knows which connected replicas could not log in again, and tells the leader."""

import json
from types import SimpleNamespace

import pytest

from kingbus_node.cluster import rpc
from kingbus_node.serve import stale_logins, users
from kingbus_node.util.rotating import companions
from kingbus_node.wire.auth import native_hash, sha256_crypt


def native(password):
    return {"auth_string": f"*{native_hash(password).hex()}"}


def salted(salt):
    return {"auth_string": (b"$A$005$" + salt * 20 + sha256_crypt(b"old", salt * 20, 5000)).decode()}


OLD = {"password": "old"}


@pytest.fixture(autouse=True)
def _reload_at_once(monkeypatch):
    monkeypatch.setattr(users, "_CHECK_SECONDS", 0.0)


@pytest.mark.parametrize(
    ("before", "after", "cause"),
    [
        (OLD, OLD, None),
        (OLD, native(b"old"), None),
        (native(b"old"), OLD, None),
        (salted(b"a"), salted(b"a"), None),
        ({"password": ""}, {"password": ""}, None),
        (OLD, {"password": "new"}, "password"),
        (OLD, {"password": ""}, "password"),
        ({"password": ""}, OLD, "password"),
        (OLD, native(b"new"), "auth_string"),
        (salted(b"a"), salted(b"b"), "auth_string"),
        (OLD, {"password_file": "missing"}, "privilege"),
        (OLD, OLD | {"privileges": ["REPLICATION CLIENT"]}, "privilege"),
        (OLD, OLD | {"require_tls": True}, "tls"),
    ],
)
def test_login_is_judged_by_the_reloaded_user(tmp_path, before, after, cause):
    file = tmp_path / "users.yaml"
    file.write_text(json.dumps([{"user": "repl", **before}]))
    accounts = users.Users(tmp_path)
    credential = accounts.find("repl")
    file.write_text(json.dumps([{"user": "repl", **after}], indent=2))
    user = accounts.find("repl")
    assert user is not credential
    assert user.why_stale(credential, has_tls=False) == cause
    assert user.why_stale(credential, has_tls=True) == (None if cause == "tls" else cause)


def test_old_password_is_not_stale_until_the_rotation_discards_it(tmp_path):
    file = tmp_path / "repl"
    file.write_text("old")
    accounts, beside = users.Users(tmp_path), companions(file)
    credential = accounts.find("repl")
    for path, password in ((beside.new, "newer"), (beside.old, "old"), (file, "newer")):
        path.write_text(password)
        assert accounts.find("repl").why_stale(credential, has_tls=False) is None
    assert accounts.find("repl").has_replaced(credential)
    beside.old.unlink()
    assert accounts.find("repl").why_stale(credential, has_tls=False) == "password"


@pytest.fixture
def pair(monkeypatch):
    """Return a leader, a follower with the stale logins in `own`, and the requests that have passed between them."""
    handlers, sent, own = [], [], {}

    def call_leader(_cluster, _kind, request, _timeout):
        sent.append(request)
        return handlers[0](json.loads(json.dumps(request)))

    monkeypatch.setattr(rpc, "register", lambda _cluster, _kind, handler: handlers.append(handler))
    monkeypatch.setattr(rpc, "call_leader", call_leader)
    leader = stale_logins.StaleLogins(SimpleNamespace(address="n1", is_leader=True), lambda: {"db3": "tls"})
    follower = stale_logins.StaleLogins(SimpleNamespace(address="n2", is_leader=False), lambda: own)
    return SimpleNamespace(leader=leader, follower=follower, own=own, sent=sent)


def test_follower_reports_only_stale_logins_and_their_end(pair):
    pair.follower.report()
    pair.own["db2"] = "password"
    pair.follower.report()
    assert pair.leader.current() == {"db2": "password", "db3": "tls"}
    pair.own.clear()
    pair.follower.report()
    pair.follower.report()
    assert pair.leader.current() == {"db3": "tls"}
    assert pair.sent == [["n2", {"db2": "password"}], ["n2", {}]]


def test_report_of_a_silent_node_expires(pair, monkeypatch):
    pair.own["db2"] = "password"
    pair.follower.report()
    monkeypatch.setattr(stale_logins, "_LIFETIME", 0.0)
    assert "db2" not in pair.leader.current()


def test_report_that_an_earlier_release_refuses_reaches_the_next_leader(pair, monkeypatch):
    def refuse(*_arguments):
        raise rpc.UnsupportedRequestError

    pair.own["db2"] = "password"
    with monkeypatch.context() as patch:
        patch.setattr(rpc, "call_leader", refuse)
        pair.follower.report()
    pair.follower.report()
    assert "db2" in pair.leader.current()
