"""The chart kingbus-mysql, checked with helm itself."""

from __future__ import annotations

import pytest
from support.manifests import find
from support.paths import ROOT
from support.tools import helm

from kingbus_node.dbserver.cascades import LOAD_CASCADES_IN_APPLIER

CHART = ROOT / "deploy" / "helm" / "kingbus-mysql"
OWN_SECRETS = ",".join(
    f"secrets.{key}=own" for key in ("root", "application", "source", "sourceAdmin", "replicas", "tls")
)


def test_rendering_twice_gives_the_same_objects_and_no_secret() -> None:
    assert helm.run("lint", "--strict", CHART).returncode == 0
    objects = helm.template(CHART)
    assert helm.template(CHART) == objects
    assert "Secret" not in {item["kind"] for item in objects}


def test_own_secrets_and_no_application_need_no_job() -> None:
    objects = helm.template(CHART, "--set", f"{OWN_SECRETS},application.database=")
    assert {item["kind"] for item in objects} & {"Job", "Role"} == set()


def test_scaling_lists_the_new_servers_and_restarts_no_pod() -> None:
    two, four = (helm.template(CHART, "--set", f"replicas={count}") for count in (2, 4))
    assert len({str(find(one, "StatefulSet", "kingbus-mysql")["spec"]["template"]) for one in (two, four)}) == 1
    candidates = find(four, "BinlogCluster", "kingbus")["spec"]["source"]["failover"]["candidates"]
    assert [one["host"] for one in candidates] == [f"kingbus-mysql-{number}.kingbus-mysql" for number in (1, 2, 3)]


@pytest.mark.parametrize(
    ("chosen", "rejoin", "wait"),
    [
        ({}, "Rewind", "1s"),
        ({"rejoin": "Clean"}, "Clean", None),
        ({"rejoin": "Manual", "crashedAfter": "2s"}, "Manual", "2s"),
    ],
)
def test_short_wait_is_the_default_only_with_rewinds(chosen, rejoin, wait) -> None:
    options = [f"--set=kingbus.spec.source.failover.{key}={value}" for key, value in chosen.items()]
    failover = find(helm.template(CHART, *options), "BinlogCluster", "kingbus")["spec"]["source"]["failover"]
    assert (failover["rejoin"], failover.get("crashedAfter")) == (rejoin, wait)
    assert failover.get("hostDownAfter") == ("2.5s" if rejoin == "Rewind" else None)


def test_servers_get_a_priority_or_manual_only_by_their_number() -> None:
    objects = helm.template(CHART, "--set", "replicas=3,promotion.0.priority=10,promotion.2.manualOnly=true")
    source = find(objects, "BinlogCluster", "kingbus")["spec"]["source"]
    assert [*source["endpoints"], *source["failover"]["candidates"]] == [
        {"host": "kingbus-mysql-0.kingbus-mysql", "port": 3306, "priority": 10},
        {"host": "kingbus-mysql-1.kingbus-mysql", "port": 3306},
        {"host": "kingbus-mysql-2.kingbus-mysql", "port": 3306, "manualOnly": True},
    ]


@pytest.mark.parametrize(("options", "spread"), [((), "Required"), (("--set", "spread=Preferred"), "Preferred")])
def test_spread_covers_the_nodes(options, spread) -> None:
    assert find(helm.template(CHART, *options), "BinlogCluster", "kingbus")["spec"]["spread"] == spread


def test_my_cnf_restarts_the_pods_whatever_its_line_endings(tmp_path) -> None:
    def pods(text: str) -> object:
        (tmp_path / "my.cnf").write_bytes(text.encode())
        objects = helm.template(CHART, "--set-file", f"myCnf={tmp_path}/my.cnf")
        template = find(objects, "StatefulSet", "kingbus-mysql")["spec"]["template"]
        options = template["metadata"]["annotations"]["kingbus.io/my.cnf"].split("\n")
        assert "max_connections = 500" in options
        assert f'init_replica = "{LOAD_CASCADES_IN_APPLIER}"' in options
        return template

    plain = pods("max_connections = 500\nsql_mode = ''\n")
    assert pods("\ufeffmax_connections = 500\r\nsql_mode = ''\r\n") == plain
    assert pods("max_connections = 500\n") != plain


def test_wrong_my_cnf_reaches_only_new_pods_which_check_it_first() -> None:
    before, after = helm.template(CHART), helm.template(CHART, "--set", "myCnf=max_conections = 500")
    (changed,) = (item for item in after if item not in before)
    pod = changed["spec"]["template"]["spec"]
    (check,), (server,) = pod["initContainers"], pod["containers"]
    assert "mysqld --validate-config" in check["command"][-1]
    assert check["volumeMounts"] == [one for one in server["volumeMounts"] if one["name"] in ("data", "options")]


@pytest.mark.parametrize(
    ("value", "named"),
    [
        ("replicas=1", "replicas"),
        ("replica=3", "replica"),
        ("application.database=a`b", "database"),
        ("application.user=root", "user"),
        ("archive.backups.schedule=@daily", "url"),
        ("archive.url=", "url"),
        ("kingbus.spec.access.users[0].tables=null", "tables"),
    ],
)
def test_invalid_value_is_refused_by_name(value: str, named: str) -> None:
    done = helm.run("template", "orders", CHART, "--set", value)
    assert (done.returncode, named in done.stderr) == (1, True), done.stderr
