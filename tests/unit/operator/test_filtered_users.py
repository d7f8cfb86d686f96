"""`spec.access.users[].tables` and `uncompressEvents`: the users file, and that no pod serves a user unfiltered."""

import json
import re
from dataclasses import replace

import pytest
import yaml
from unit.operator.builders import inputs
from unit.operator.fake_api import observe_objects, secret
from unit.operator.model import desired

from kingbus_node.binlog.filtering.tables import TableFilter
from kingbus_node.serve.users import load_users
from kingbus_operator.api.types import GTID_PATTERN, TABLE_PATTERN
from kingbus_operator.build.configmap import USERS, users_file
from kingbus_operator.build.statefulset import pod_template
from kingbus_operator.planning.actions import Apply
from kingbus_operator.planning.plan import plan
from kingbus_operator.shell.observe import secret_values

READER = {"name": "reader"}
CDC = {
    "name": "cdc",
    "tables": {"include": ["*.orders"], "exclude": ["`a: b`.*"], "skipGtids": ["0-1-5"]},
    "uncompressEvents": True,
}
COPIER = {"name": "copier", "keepTableIds": True}


def with_users(*users, **changes):
    return inputs(access={"usersSecretRef": {"name": "orders-replicas"}, "users": list(users)}, **changes)


def reconcile(wanted, passwords, pods=()):
    """Return the users file that the operator writes, and the reasons of the problems that it reports."""
    objects = {
        ("Secret", "orders-source"): secret({"username": "repl", "password": "x"}),
        ("Secret", "orders-replicas"): secret(passwords),
        **{("Pod", f"orders-{n}"): {"metadata": {"name": f"orders-{n}"}, "spec": s} for n, s in enumerate(pods)},
    }
    observed = observe_objects(objects, wanted.cluster).observed
    actions = plan(replace(desired(), cluster=wanted.cluster), replace(observed, pods=())).actions
    (admin,) = [one.manifest for one in actions if isinstance(one, Apply) and one.name == "orders-admin"]
    return secret_values(admin)[USERS], [problem.code for problem in observed.problems]


def logins(directory, files):
    """Return the filter of each user that can read from a node with these files."""
    for name, content in files.items():
        (directory / name).write_text(content)
    return {name: user.tables for name, user in load_users(directory)[0].items() if user.native and user.privileges}


@pytest.mark.parametrize("key", ["cdc", ".cdc"])
def test_node_reads_the_filter(tmp_path, key):
    passwords = {"reader": "a", key: "b"}
    text, problems = reconcile(with_users(READER, CDC), passwords)
    expected = TableFilter(("*.orders",), ("`a: b`.*",), ("0-1-5",))
    assert (logins(tmp_path, {USERS: text, **passwords}), problems) == ({"reader": None, "cdc": expected}, [])
    reader, cdc = yaml.safe_load(text)
    assert cdc["uncompress_events"] is True
    assert not reader.keys() & {"tables", "uncompress_events"}


@pytest.mark.parametrize("listed", [None, [READER], [READER, {"name": "cdc"}], [READER, CDC | {"name": "dcd"}]])
def test_dotted_password_never_works_without_the_filter(tmp_path, listed):
    passwords = {"reader": "a", ".cdc": "b"}
    files = {} if listed is None else {USERS: reconcile(with_users(*listed), passwords)[0]}
    assert logins(tmp_path, files | passwords) == {"reader": None}


@pytest.mark.parametrize(
    ("key", "before", "reported"), [("cdc", [], True), (".cdc", [], False), ("cdc", [READER], False)]
)
def test_pod_without_the_users_file_is_reported(key, before, reported):
    _, problems = reconcile(with_users(CDC), {key: "x"}, [pod_template(with_users(*before))["spec"]])
    assert ("FilterNotInForce" in problems) == reported


def applied(*users):
    return json.dumps({"spec": {"access": {"users": users}}})


@pytest.mark.parametrize(
    ("user", "last_applied", "keys", "is_lost"),
    [
        ({"name": "cdc"}, "", [".cdc"], True),
        ({"name": "cdc"}, "", [".cdc", "cdc"], False),
        ({"name": "cdc"}, applied({"name": "cdc", "tables": None}), ["cdc"], True),
        ({"name": "cdc"}, applied({"name": "other", "tables": None}), ["cdc"], False),
        ({"name": "cdc"}, applied(CDC), ["cdc"], False),  # a patch has removed the filter
        (CDC, applied({"name": "cdc", "tables": None}), ["cdc"], False),  # a patch has added it
        (CDC, applied({"name": "cdc", "tables": {"exclude": None}}), [".cdc"], False),
        (CDC, applied({"name": "cdc", "tables": {"viewsAndTriggers": None}}), [".cdc"], True),
        (CDC | {"tables": {"exclude": ["a.b"]}}, applied({"name": "cdc", "tables": {"include": None}}), [".cdc"], True),
        (CDC, "{not JSON", [".cdc"], False),
        (CDC, applied(None, 7, []), [".cdc"], False),
    ],
)
def test_user_whose_filter_was_dropped_has_no_privileges(tmp_path, user, last_applied, keys, is_lost):
    wanted, passwords = with_users(user), dict.fromkeys(keys, "x")
    text, problems = reconcile(replace(wanted, cluster=replace(wanted.cluster, last_applied=last_applied)), passwords)
    assert ("cdc" not in logins(tmp_path, {USERS: text, **passwords})) is is_lost
    assert problems == (["FilterMissing"] if is_lost else [])
    # An open session keeps the privileges that the node still finds for its user.
    assert bool(load_users(tmp_path)[0]["cdc"].privileges) is not is_lost


@pytest.mark.parametrize("given", [None, True, False])
@pytest.mark.parametrize(
    ("field", "key"), [("viewsAndTriggers", "views_and_triggers"), ("trustStatements", "trust_statements")]
)
def test_filter_option_is_written_only_if_not_the_nodes_default(tmp_path, field, key, given):
    default = getattr(TableFilter(("a.*",)), key)
    expected = default if given is None else given
    text = users_file(with_users({"name": "cdc", "tables": {"include": ["a.*"], field: given}}))
    assert (key in text) is (expected is not default)
    assert getattr(logins(tmp_path, {USERS: text, "cdc": "x"})["cdc"], key) is expected


def test_changing_a_filter_restarts_no_pod():
    assert pod_template(with_users({"name": "cdc"})) == pod_template(with_users(CDC))


@pytest.mark.parametrize("given", [None, False, True])
def test_keep_table_ids_is_written_only_if_set_and_restarts_no_pod(tmp_path, given):
    wanted = with_users(COPIER | {"keepTableIds": given})
    text, problems = reconcile(wanted, {"copier": "x"})
    assert ("keep_table_ids" in text) is bool(given)
    assert (logins(tmp_path, {USERS: text, "copier": "x"}), problems) == ({"copier": None}, [])
    assert load_users(tmp_path)[0]["copier"].keep_table_ids is bool(given)
    assert pod_template(wanted) == pod_template(with_users({"name": "copier"}))


def test_crd_and_node_accept_the_same_characters_in_a_pattern():
    def node_accepts(pattern):
        try:
            return not TableFilter.parse({"include": [pattern]}).find_mistake()
        except ValueError:
            return False

    patterns = [f"a.b{chr(code)}c" for code in (*range(0x3100), 0xFEFF)]
    patterns += ["a", "a.", ".a", "a.b.c", "``.a", "`a.b`.`c``d`", "`a`*.b", "`a b`.*", "*.*"]
    assert [one for one in patterns if bool(re.fullmatch(TABLE_PATTERN, one)) != node_accepts(one)] == []


def test_crd_accepts_only_single_gtids_that_a_node_accepts():
    uuid = "3E11FA47-71ca-11e1-9e33-c80aa9429562"
    valid = [f"{uuid}:1", f"{uuid}:tag_1:{'9' * 18}", "0-0-1", f"4294967295-3999999999-{'9' * 18}"]
    invalid = [uuid, f"{uuid}:0", f"{uuid}:5-3", f"{uuid}:{'9' * 19}", "4294967296-1-1", "0-4300000000-1", "0-1", ""]
    assert [gtid for gtid in valid + invalid if re.fullmatch(GTID_PATTERN, gtid)] == valid
    assert TableFilter.parse({"include": ["a.b"], "skip_gtids": valid}).skip_gtids == tuple(valid)
