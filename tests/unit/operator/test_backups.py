"""``spec.archive.backups``: the CronJob, and the last backup in the status."""

from dataclasses import replace
from datetime import UTC, datetime

import pytest
from support.commands import run
from unit.operator.builders import built, inputs
from unit.operator.model import running
from unit.operator.specs import ARCHIVE, BACKUPS
from unit.operator.statuses import status_of, with_archive

from kingbus_node.cli.kubectl.arguments import parse
from kingbus_operator.api.status import Status
from kingbus_operator.build.common import selector
from kingbus_operator.build.objects import objects
from kingbus_operator.kube.node_status import node_view
from kingbus_operator.planning.backup_jobs import stall_reason
from kingbus_operator.planning.observed import ArchiveView, dig

FAILOVER = {"mode": "Manual", "candidates": [{"host": "db2"}]}


def job_template(backups=None, **changes):
    given = inputs(archive={**ARCHIVE, "backups": BACKUPS | (backups or {})}, **changes)
    return dig(built(given, "CronJob", "orders-backup"), "spec", "jobTemplate", "spec", "template")


def test_backups_add_a_cron_job_and_change_no_other_object():
    after = objects(inputs(archive={**ARCHIVE, "backups": BACKUPS}))
    assert [item for item in after if item["kind"] != "CronJob"] == objects(inputs(archive=ARCHIVE))
    assert [item["kind"] for item in after].count("CronJob") == 1


@pytest.mark.parametrize(
    ("backups", "failover", "arguments"),
    [
        ({}, {}, ["db1:3307", "7"]),
        ({"keep": 2}, FAILOVER, ["orders-source:3306", "2"]),
        ({"from": {"host": "fd00::2"}}, FAILOVER, ["[fd00::2]:3306", "7"]),
    ],
)
def test_job_dumps_the_current_source_or_the_named_server(backups, failover, arguments):
    template = job_template(backups, source__endpoints=[{"host": "db1", "port": 3307}], source__failover=failover)
    assert dig(template, "spec", "containers", 0, "args") == arguments


def test_job_is_no_node_and_gets_only_the_secrets_that_it_needs():
    template = job_template()
    assert not template["metadata"]["labels"].items() >= selector("orders").items()
    pod = template["spec"]
    assert {dig(volume, "secret", "secretName") for volume in pod["volumes"]} == {None, "account", "keys", "dump"}
    assert pod["automountServiceAccountToken"] is False


def test_stored_tool_image_is_ignored():
    assert job_template({"toolImage": "mysql:8.4"}) == job_template()


def test_job_takes_mounts_and_variables_of_the_pod_template_but_no_sidecar():
    mounts = [{"name": "shared", "mountPath": "/mnt"}, {"name": "data", "mountPath": "/data"}]
    node = {"name": "kingbus", "env": [{"name": "A", "value": "b"}], "volumeMounts": mounts, "args": ["x"]}
    added = {"containers": [node, {"name": "sidecar"}], "volumes": [{"name": "shared", "nfs": {}}]}
    template = job_template(podTemplate={"spec": added, "metadata": {"labels": {"team": "shop"}}})
    (container,) = template["spec"]["containers"]
    assert (container["env"], container["volumeMounts"][-1]) == (node["env"], mounts[0])
    assert {mount["name"] for mount in container["volumeMounts"]} == {v["name"] for v in template["spec"]["volumes"]}
    assert template["metadata"]["labels"]["team"] == "shop"


@pytest.mark.parametrize(("failing", "calls", "is_retried"), [("create", 1, True), ("prune", 2, False)])
def test_failed_dump_is_retried_but_a_failed_prune_does_not_repeat_it(tmp_path, failing, calls, is_retried):
    cron_job = built(inputs(archive={**ARCHIVE, "backups": BACKUPS}), "CronJob", "orders-backup")
    job = dig(cron_job, "spec", "jobTemplate", "spec")
    (container,) = job["template"]["spec"]["containers"]
    (tmp_path / "kingbus").write_text(f'#!/bin/sh\necho "$2"\ntest "$2" != {failing}\n')
    (tmp_path / "kingbus").chmod(0o755)
    done = run(*container["command"], *container["args"], env={"PATH": f"{tmp_path}:/usr/bin:/bin"}, check=False)
    assert done.stdout.split() == ["create", "prune"][:calls]
    assert done.returncode != 0
    (rule,) = job["podFailurePolicy"]["rules"]
    assert (rule["action"], rule["onExitCodes"]["containerName"]) == ("FailJob", container["name"])
    assert (done.returncode not in rule["onExitCodes"]["values"]) is is_retried


def test_job_expires_binlogs_with_the_token_and_no_private_key(tmp_path):
    pod = job_template({"pruneBinlogs": True, "connections": 2})["spec"]
    (container,) = pod["containers"]
    (tmp_path / "kingbus").write_text('#!/bin/sh\necho "$@"\n')
    (tmp_path / "kingbus").chmod(0o755)
    done = run(*container["command"], *container["args"], env={"PATH": f"{tmp_path}:/usr/bin:/bin"})
    create, prune = (parse(line.split()).values for line in done.stdout.splitlines())
    assert (create["connections"], prune["binlogs"]) == (2, True)
    assert prune["url"].startswith("https://orders-0.orders-nodes.")
    mounts = {mount["name"]: mount["mountPath"] for mount in container["volumeMounts"]}
    added = [volume for volume in pod["volumes"] if volume not in job_template()["spec"]["volumes"]]
    files = {f"{mounts[volume['name']]}/{item['path']}" for volume in added for item in volume["secret"]["items"]}
    assert files == {str(prune["ca_file"]), str(prune["token_file"])}


@pytest.mark.parametrize(("failing", "code"), [("nothing", 0), ("--if-older-than", 90), ("--method=clone", 1)])
def test_job_takes_a_clone_then_a_dump_if_due_and_prunes_even_if_one_fails(tmp_path, failing, code):
    backups = {"method": "Clone", "dumpEvery": "1w", "maxRate": "2Mi", "connections": 2}
    (container,) = job_template(backups)["spec"]["containers"]
    (tmp_path / "kingbus").write_text(f'#!/bin/sh\necho "$@"\ncase "$*" in *{failing}*) exit 1; esac\n')
    (tmp_path / "kingbus").chmod(0o755)
    done = run(*container["command"], *container["args"], env={"PATH": f"{tmp_path}:/usr/bin:/bin"}, check=False)
    clone, dump, prune = (parse(line.split()).values for line in done.stdout.splitlines())
    assert (clone["method"], clone["max_rate"], clone.get("connections")) == ("clone", 2 << 20, None)
    assert (dump["period"], dump.get("max_rate"), dump["connections"]) == (7 * 86_400, None, 2)
    assert (prune["keep"], done.returncode) == (7, code)


@pytest.mark.parametrize(
    ("backups", "failing", "steps", "code"),
    [
        ({}, "nothing", "create prune verify", 0),
        ({}, "verify", "create prune verify", 90),
        ({}, "prune", "create prune verify", 90),
        ({}, "create", "create", 1),
        ({"method": "Clone", "dumpEvery": "1w"}, "--if-older-than", "create create prune verify", 90),
        ({"method": "Clone", "dumpEvery": "1w"}, "--method=clone", "create create prune", 1),
    ],
)
def test_comparison_of_candidates_neither_repeats_nor_prevents_a_backup(tmp_path, backups, failing, steps, code):
    (container,) = job_template(backups | {"verifyCandidates": True})["spec"]["containers"]
    (tmp_path / "kingbus").write_text(f'#!/bin/sh\necho "$2"\ncase "$*" in *{failing}*) exit 1; esac\n')
    (tmp_path / "kingbus").chmod(0o755)
    done = run(*container["command"], *container["args"], env={"PATH": f"{tmp_path}:/usr/bin:/bin"}, check=False)
    assert (done.stdout.split(), done.returncode) == (steps.split(), code)


def test_comparison_of_candidates_gets_the_login_the_token_and_every_node(tmp_path):
    account = {"name": "dump", "username": "backup"}
    pod = job_template({"verifyCandidates": True, "credentialsSecretRef": account})["spec"]
    (container,) = pod["containers"]
    (tmp_path / "backup").mkdir()
    for name in ("username", "password"):
        (tmp_path / "backup" / name).write_text(f"the {name}")
    (tmp_path / "kingbus").write_text('#!/bin/sh\ncase $2 in verify) echo "$@"; cat; esac\n')
    (tmp_path / "kingbus").chmod(0o755)
    command = [word.replace("/etc/kingbus/backup", f"{tmp_path}/backup") for word in container["command"]]
    words, *login = run(*command, *container["args"], env={"PATH": f"{tmp_path}:/usr/bin:/bin"}).stdout.splitlines()
    verify = parse(words.split()).values
    assert 'password="the password"' in login
    assert (str(verify["defaults_file"]), len(set(verify["url"].split(",")))) == ("/dev/stdin", 3)
    mounts = {mount["mountPath"] for mount in container["volumeMounts"]}
    assert {str(verify[name].parent) for name in ("ca_file", "token_file")} <= mounts


LONG_AGO, JUST_NOW = "2026-01-01T00:00:00Z", "2026-01-09T23:59:00Z"


def pod(phase, created=LONG_AGO, deleted=None, **status):
    times = {"creationTimestamp": created, "deletionTimestamp": deleted}
    return {"metadata": times, "status": {"phase": phase, **status}}


@pytest.mark.parametrize(
    ("status", "pods", "reason"),
    [
        ({}, [pod("Running")], None),
        ({}, [pod("Failed")], None),
        ({}, [pod("Failed"), pod("Pending", JUST_NOW)], None),
        ({}, [pod("Running", deleted=JUST_NOW)], None),
        ({}, [pod("Running", deleted=LONG_AGO), pod("Running")], None),
        ({"failed": 1}, [], None),
        ({"uncountedTerminatedPods": {"failed": ["uid"]}}, [], None),
        ({"startTime": JUST_NOW}, [], None),
        ({"uncountedTerminatedPods": {}}, [], "could not be created"),
        ({}, [pod("Running", deleted=LONG_AGO)], "does not respond"),
        ({}, [pod("Failed"), pod("Pending", conditions=[{"reason": "Unschedulable"}])], "(Unschedulable)"),
    ],
)
def test_only_a_job_that_waits_is_stalled_however_old_it_is(status, pods, reason):
    found = stall_reason({"status": {"startTime": LONG_AGO, **status}}, pods, datetime(2026, 1, 10, tzinfo=UTC))
    assert found is None if reason is None else found.endswith(reason)


def test_last_backup_is_shown_kept_without_leader_and_dropped_when_deleted():
    said = {"url": "s3://b", "recoverable": 1767225700.0, "last_backup": 1767225600.5, "last_backup_id": "first"}
    view = node_view({"role": "leader", "archive": said}, {}).archive
    world = running()
    seen = with_archive(world, view)
    found = status_of(world, seen)
    assert found["lastBackup"] == {"id": "first", "time": "2026-01-01T00:00:00Z"}
    Status.model_validate(found)
    for unknown in (replace(seen, pods=[]), with_archive(world, ArchiveView("s3://b"))):
        assert status_of(world, unknown, present=found)["lastBackup"] == found["lastBackup"]
    listed = with_archive(world, ArchiveView("s3://b", datetime.now(UTC)))
    assert "lastBackup" not in status_of(world, listed, present=found)


def test_job_limits_the_blocking_time_of_both_backups_and_retries_them(tmp_path):
    (container,) = job_template({"method": "Clone", "dumpEvery": "1w", "maxBlockingTime": "1m"})["spec"]["containers"]
    (tmp_path / "kingbus").write_text('#!/bin/sh\necho "$@" --retries=$KINGBUS_BACKUP_RETRIES\n')
    (tmp_path / "kingbus").chmod(0o755)
    done = run(*container["command"], *container["args"], env={"PATH": f"{tmp_path}:/usr/bin:/bin"})
    backups = [parse(line.split()).values for line in done.stdout.splitlines()[:2]]
    assert [(one["max_blocking_time"], one["retries"]) for one in backups] == [(60, 2)] * 2
