"""The chart kingbus-mysql, checked with helm itself."""

import json
from unittest.mock import ANY

import pytest
from support.manifests import find
from support.paths import ROOT
from support.tools import helm

from kingbus_node.dbserver.cascades import LOAD_CASCADES_IN_APPLIER

CHART = ROOT / "deploy" / "helm" / "kingbus-mysql"
OWN_SECRETS = ",".join(
    f"secrets.{key}=own" for key in ("root", "application", "source", "sourceAdmin", "replicas", "tls")
)


def values(**chosen: object) -> list[str]:
    return [f"--set-json={key}={json.dumps(value)}" for key, value in chosen.items()]


def pod_template(**chosen: object) -> dict:
    return find(helm.template(CHART, *values(**chosen)), "StatefulSet", "kingbus-mysql")["spec"]["template"]


def options(**chosen: object) -> str:
    return pod_template(**chosen)["metadata"]["annotations"]["kingbus.io/my.cnf"]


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


def test_settings_of_the_comparison_are_passed_on_only_if_set_and_restart_no_server() -> None:
    def failover(**chosen: object) -> dict:
        return find(helm.template(CHART, *values(**chosen)), "BinlogCluster", "kingbus")["spec"]["source"]["failover"]

    chosen = {"acceptDifferences": ["sql_mode", "app@%"], "compareEvery": "24h"}
    assert failover(**chosen) == failover() | chosen  # which includes the digest of the servers' template
    assert not failover(myCnf="sql_mode = ANSI").keys() & chosen.keys()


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


def test_my_cnf_reaches_only_new_pods_and_changes_their_label() -> None:
    before, after = helm.template(CHART), helm.template(CHART, "--set", "myCnf=max_conections = 500")
    assert find(before, "ConfigMap", "kingbus-mysql-scripts") in after
    labels = [
        find(one, "StatefulSet", "kingbus-mysql")["spec"]["template"]["metadata"]["labels"] for one in (before, after)
    ]
    assert labels[0]["kingbus.io/template"] != labels[1]["kingbus.io/template"]


@pytest.mark.parametrize(
    ("mode", "strategy"), [("Manual", "OnDelete"), ("Off", "RollingUpdate"), (False, "RollingUpdate")]
)
def test_operator_restarts_the_servers_unless_failover_is_off(mode, strategy) -> None:
    objects = helm.template(CHART, *values(kingbus={"spec": {"source": {"failover": {"mode": mode}}}}))
    assert find(objects, "StatefulSet", "kingbus-mysql")["spec"]["updateStrategy"]["type"] == strategy


@pytest.mark.parametrize(
    ("text", "named"),
    [
        ("skip-log-bin", "log_bin"),
        ("loose-disable_log-bin = 1", "log_bin"),
        ("log-slave-updates = 'OFF'  # saves space", "log_slave_updates"),
        ("skip-persisted-globals-load", "persisted_globals_load"),
        ("skip-replica-start", "skip_replica_start"),
        ("enable-skip-grant-tables", "skip_grant_tables"),
        ("innodb_flush_log_at_trx_commit=2", "innodb_flush_log_at_trx_commit"),
        ("replica-skip-errors = 1062", "replica_skip_errors"),
        ("[mysqldump]\nquick\n[mysqld-8.4]\nbinlog-ignore-db = logs", "binlog_ignore_db"),
        ("[server]\nport = 3307", "port"),
        ("[client]\nhost = shop-source", "host"),
        ("!includedir /etc/more", "!includedir"),
        ("max_connections = 500 long_query_time = 1", "several settings"),
        ("slow_query_log long_query_time = 1", "several settings"),
        ("sql_mode = '' skip-name-resolve", "several settings"),
        ("init_connect = SET NAMES utf8mb4 max_connections = 500", "several settings"),
        ("[mysqld] max_connections = 500", "several settings"),
        ("# our settings max_connections = 500", "several settings"),
        ("max_connections = 500 # peak long_query_time = 1", "several settings"),
    ],
)
def test_my_cnf_that_overrides_a_needed_setting_or_loses_one_is_refused(text: str, named: str) -> None:
    done = helm.run("template", "orders", CHART, *values(myCnf=text))
    assert (done.returncode, named in done.stderr) == (1, True), done.stderr


def test_harmless_and_redundant_settings_are_accepted() -> None:
    text = """[mysqld]
        # formerly max_connections = 100
        ; skip-log-bin
        max_connections = 500  # was max_connections = 100
        gtid_mode = ON
        log-bin = mysql-bin
        log_replica_updates
        log_slave_updates = 1
        skip-replica-start = OFF
        skip-skip-networking
        skip-name-resolve
        innodb_flush_log_at_trx_commit = 1
        replica_type_conversions = ALL_NON_LOSSY,ALL_SIGNED
        port = 3306
        bind-address = 0.0.0.0
        datadir = "/var/lib/mysql/"
        sql_mode =
        optimizer_switch = index_merge=off,mrr=on
        init_connect = SET NAMES utf8mb4; SET SESSION wait_timeout = 60, time_zone = '+00:00'
        report_host = "a # b = c"
        [client]
        default-character-set = utf8mb4
        [mysqldump]
        port = 3307"""
    assert options(myCnf=text).endswith(text)


@pytest.mark.parametrize(
    ("resources", "size"),
    [
        ({}, "1024M"),
        ({"requests": {"memory": "512Mi"}}, "64M"),
        ({"requests": {"memory": "1.5Gi"}, "limits": {"memory": "8Gi"}}, "640M"),
        ({"requests": None, "limits": {"memory": "16Gi"}}, "11520M"),
        ({"requests": {"memory": 4294967296}}, "2560M"),
        ({"requests": {"memory": "4294967296000m"}}, "2560M"),
        ({"requests": {"memory": "4G"}}, "2304M"),
        ({"requests": {"memory": "4e9"}}, "2304M"),
    ],
)
def test_buffer_pool_follows_the_memory(resources, size) -> None:
    assert f"\ninnodb_buffer_pool_size = {size}\n" in options(resources=resources, myCnf="max_connections = 500")


@pytest.mark.parametrize("text", ["loose-innodb-buffer-pool-size=3G", "innodb_dedicated_server"])
def test_my_cnf_may_size_the_buffer_pool(text: str) -> None:
    assert "innodb_buffer_pool" not in options(myCnf=text)


@pytest.mark.parametrize(("volume", "size"), [("1Gi", "25M"), ("20Gi", "256M")])
def test_binlog_files_are_small_enough_to_be_purged(volume: str, size: str) -> None:
    assert f"\nmax_binlog_size = {size}\n" in options(storage={"size": volume})


def test_additions_to_the_pod_keep_the_selector_and_the_spread() -> None:
    rule = {"topologyKey": "rack", "labelSelector": {"matchLabels": {"app": "cache"}}}
    required = "requiredDuringSchedulingIgnoredDuringExecution"
    container, volume = {"name": "agent", "image": "agent:1"}, {"name": "scratch", "emptyDir": {}}
    mount, variable = {"name": "scratch", "mountPath": "/tmp"}, {"name": "KINGBUS_DRAIN_TIMEOUT", "value": "90"}
    spread = [{"maxSkew": 2, "topologyKey": "rack", "whenUnsatisfiable": "DoNotSchedule"}]
    plain = pod_template()
    template = pod_template(
        podLabels={"team": "yes", "app.kubernetes.io/component": "other"},
        affinity={"podAntiAffinity": {required: [rule]}, "podAffinity": {required: [rule]}},
        topologySpreadConstraints=spread,
        sidecars=[container],
        initContainers=[container],
        extraVolumes=[volume],
        extraVolumeMounts=[mount],
        extraEnvVars=[variable],
    )
    pod = template["spec"]
    server, sidecar = pod["containers"]
    assert template["metadata"]["labels"] == plain["metadata"]["labels"] | {"team": "yes", "kingbus.io/template": ANY}
    assert pod["affinity"] == {
        "podAntiAffinity": {required: [*plain["spec"]["affinity"]["podAntiAffinity"][required], rule]},
        "podAffinity": {required: [rule]},
    }
    assert (sidecar, pod["initContainers"], pod["topologySpreadConstraints"]) == (container, [container], spread)
    assert (pod["volumes"][-1], server["volumeMounts"][-1]) == (volume, mount)
    assert [one for one in server["env"] if one["name"] == variable["name"]] == [variable]


@pytest.mark.parametrize(
    ("mode", "is_openshift", "has_ids"),
    [("auto", False, True), ("auto", True, False), ("force", False, False), ("disabled", True, True)],
)
def test_all_pods_merge_the_security_context_and_leave_the_ids_to_openshift(mode, is_openshift, has_ids) -> None:
    objects = helm.template(
        CHART,
        f"--set=global.compatibility.openshift.adaptSecurityContext={mode}",
        *values(podSecurityContext={"fsGroup": 5, "runAsNonRoot": False}, containerSecurityContext={"runAsUser": 7}),
        *(["--api-versions=security.openshift.io/v1"] if is_openshift else []),
    )
    pods = [one["spec"]["template"]["spec"] for one in objects if one["kind"] in ("StatefulSet", "Job")]
    assert len(pods) > 1
    for pod in pods:
        context, own = pod["securityContext"], pod["containers"][0]["securityContext"]
        ids = [context.get("runAsUser"), context.get("runAsGroup"), context.get("fsGroup"), own.get("runAsUser")]
        assert ids == ([999, 999, 5, 7] if has_ids else [None] * 4)
        assert (context["runAsNonRoot"], own["capabilities"]) == (False, {"drop": ["ALL"]})


@pytest.mark.parametrize(
    ("value", "named"),
    [
        ("replicas=1", "replicas"),
        ("replica=3", "replica"),
        ("application.database=a`b", "database"),
        ("application.user=root", "user"),
        ("archive.backups.schedule=@daily", "url"),
        ("archive.url=", "url"),
        ("resources.requests.memory=2GB", "memory"),
        ("extraEnvVars[0].name=MYSQL_ROOT_PASSWORD", "MYSQL_ROOT_PASSWORD"),
        ("kingbus.spec.access.users[0].tables=null", "tables"),
    ],
)
def test_invalid_value_is_refused_by_name(value: str, named: str) -> None:
    done = helm.run("template", "orders", CHART, "--set", value)
    assert (done.returncode, named in done.stderr) == (1, True), done.stderr
