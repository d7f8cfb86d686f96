"""`spec.access.users[].queryAs`: the users file, the mounted password, and the accounts that are refused."""

from dataclasses import replace

import pytest
import yaml
from support.paths import ROOT
from unit.operator.builders import built, inputs
from unit.operator.fake_api import observe_objects, secret
from unit.operator.model import desired

from kingbus_node.serve.users import load_users
from kingbus_operator.api.types import MAX_QUERY_USERS
from kingbus_operator.build.common import SPEC_ANNOTATION
from kingbus_operator.build.configmap import QUERY_AS_DIR, USERS, users_file
from kingbus_operator.build.statefulset import pod_template
from kingbus_operator.planning.actions import Apply
from kingbus_operator.planning.observed import dig
from kingbus_operator.planning.plan import plan
from kingbus_operator.shell.observe import secret_values

READER = {"name": "reader"}


def cdc(account="cdc-at-source", secret_name="orders-cdc", name="cdc"):
    return {"name": name, "queryAs": {"user": account, "passwordSecretRef": {"name": secret_name}}}


def in_users_secret():
    reference = {"name": "orders-replicas", "key": ".cdc.query.password"}
    return {"name": "cdc", "queryAs": {"user": "cdc-at-source", "passwordSecretRef": reference}}


def with_users(*users, **changes):
    return inputs(access={"usersSecretRef": {"name": "orders-replicas"}, "users": list(users)}, **changes)


def test_the_users_file_names_the_account_and_the_mounted_password():
    given = with_users(READER, cdc())
    reader, tool = yaml.safe_load(users_file(given))
    assert "query_as" not in reader
    assert tool["query_as"] == {"user": "cdc-at-source", "password_file": ".query-as/cdc"}
    (volume,) = [one for one in dig(pod_template(given), "spec", "volumes") if one["name"] == "users"]
    mounted = {"name": "orders-cdc", "items": [{"key": "password", "path": ".query-as/cdc"}], "optional": True}
    assert volume["projected"]["sources"][2:] == [{"secret": mounted}]


def test_a_source_password_does_not_become_a_user(tmp_path):
    (tmp_path / QUERY_AS_DIR).mkdir()
    (tmp_path / QUERY_AS_DIR / "cdc").write_text("source password")
    (tmp_path / "reader").write_text("x")
    assert set(load_users(tmp_path)[0]) == {"reader"}


@pytest.mark.parametrize(
    ("before", "after", "restarts"),
    [
        ([READER], [READER, cdc()], True),
        ([READER], [READER, in_users_secret()], False),
        ([cdc()], [cdc(secret_name="other")], True),
        ([cdc()], [cdc(account="other")], False),
        ([cdc()], [READER, cdc()], False),
        ([cdc(), cdc(name="dump")], [cdc(name="dump"), cdc()], False),
    ],
)
def test_pods_restart_only_to_mount_a_secret(before, after, restarts):
    old, new = (pod_template(with_users(*users)) for users in (before, after))
    assert (old != new) is restarts
    asked = {dig(template, "metadata", "annotations", SPEC_ANNOTATION) for template in (old, new)}
    assert len(asked) == 1 + restarts, "a deferred operator update must not hold the change back"


@pytest.mark.parametrize(
    ("account", "content", "reason"),
    [
        ("cdc", {"password": "x"}, None),
        ("repl", {"password": "x"}, "QueryAsAccountReserved"),
        ("admin", {"password": "x"}, "QueryAsAccountReserved"),
        ("cdc", {"password": ""}, "QueryAsKeyMissing"),
        ("cdc", None, "QueryAsSecretMissing"),
    ],
)
def test_an_unusable_account_is_reported_and_left_out_of_the_users_file(account, content, reason):
    failover = {"mode": "Manual", "candidates": [{"host": "db2"}], "adminSecretRef": {"name": "source-admin"}}
    cluster = with_users(cdc(account), cdc("dump", "orders-dump", "dump"), source__failover=failover).cluster
    secrets = {
        "orders-source": {"username": "repl\n", "password": "x"},
        "source-admin": {"username": "admin", "password": "x"},
        "orders-replicas": {"cdc": "x", "dump": "x"},
        "orders-dump": {"password": "x"},
        "orders-cdc": content,
    }
    observed = observe_objects(
        {("Secret", name): secret(data) for name, data in secrets.items() if data}, cluster
    ).observed
    assert [problem.code for problem in observed.problems] == ([reason] if reason else [])

    actions = plan(replace(desired(), cluster=cluster), observed).actions
    (admin,) = [one.manifest for one in actions if isinstance(one, Apply) and one.name == "orders-admin"]
    enabled = {user["user"]: "query_as" in user for user in yaml.safe_load(secret_values(admin)[USERS])}
    assert enabled == {"cdc": reason is None, "dump": True}


def test_query_as_waits_until_every_pod_mounts_the_password():
    given = with_users(cdc())
    old, new = (pod_template(one)["spec"] for one in (with_users({"name": "cdc"}), given))

    def disabled(*specs):
        pods = {("Pod", f"orders-{n}"): {"metadata": {"name": f"orders-{n}"}, "spec": s} for n, s in enumerate(specs)}
        held = {("Secret", "orders-cdc"): secret({"password": "x"}), **pods}
        return observe_objects(held, given.cluster).observed.query_as_disabled

    assert disabled(old, new, new) == {"cdc"}
    assert disabled(new, new, new) == set()


def test_the_network_policy_lets_every_node_reach_the_source():
    assert dig(built(with_users(cdc()), "NetworkPolicy"), "spec", "policyTypes") == ["Ingress"]


def test_the_admission_policy_checks_as_many_secrets_as_the_crd_allows():
    policy = (ROOT / "deploy/helm/kingbus/templates/admissionpolicy.yaml").read_text()
    assert f"range until {MAX_QUERY_USERS} " in policy
