"""The CronJob that stores a backup in the archive, prunes the old ones, and on request compares the candidates."""

from typing import Final

from kingbus_operator.api.types import Backups, Json
from kingbus_operator.build.accounts import (
    account_volume,
    public_key_projection,
    source_tls_volumes,
    standby_account,
    standby_volumes,
)
from kingbus_operator.build.common import CLUSTER_VARIABLE, CONFIG_DIR, MYSQL_PORT, Inputs, manifest
from kingbus_operator.build.configmap import FILE, address, public_key_file, source_tls
from kingbus_operator.build.job_pods import admin_options, admin_volumes, job_labels, job_pod
from kingbus_operator.build.statefulset import CONTAINER, archive_volumes, config_volume

OPTION_FILE: Final = "my.cnf"
PRUNE_FAILED: Final = 90
"""The exit code of a step after the stored backup. It fails the job at once: a retry would back up again."""
_RETRIES: Final = 'export KINGBUS_BACKUP_RETRIES="${KINGBUS_BACKUP_RETRIES:-2}"\n'
"""The Job's own retries come too soon after a conflict with DDL."""
_WITH_NODES_FILE: Final = "python -m kingbus_node.cli.kubectl.in_pod --"
"""Runs a command as the plugin's Jobs do, which find the login for a standby's source in the nodes' file."""
_PRINT_LOGIN: Final = rf"""option() {{
  sed -n '1{{s/\r$//; s/[\\"]/\\&/g; s/.*/'$1'="&"/p;}}' {CONFIG_DIR}/backup/$2; echo
}}
login() {{ echo '[client]'; option user username; option password password; printf '%s\n' "$@"; }}
"""
"""Defines ``login OPTION...``, which prints an option file. A pipe keeps the password off disks and out of ``ps``."""


def backup_cron_job(inputs: Inputs) -> list[Json]:
    """Build the CronJob ``<name>-backup``, or nothing without ``archive.backups``."""
    backups = inputs.cluster.spec.backups
    if backups is None:
        return []
    after_prune: Json = {"containerName": CONTAINER, "operator": "In", "values": [PRUNE_FAILED]}
    job: Json = {  # without a deadline: see `planning.backup_jobs`
        "backoffLimit": 2,
        "podFailurePolicy": {"rules": [{"action": "FailJob", "onExitCodes": after_prune}]},
        "template": _pod_template(inputs, backups),
    }
    spec: Json = {
        "schedule": backups.schedule,
        "timeZone": "Etc/UTC",
        "concurrencyPolicy": "Forbid",
        "jobTemplate": {"metadata": {"labels": job_labels(inputs, "backup")}, "spec": job},
    }
    return [manifest(inputs, "batch/v1", "CronJob", inputs.names.backup, spec=spec)]


def _server(inputs: Inputs, backups: Backups) -> str:
    """Return the server to dump. With failover, only the source's Service knows the current source.

    In a standby that Service leads nowhere, and the one for reads may lead each connection to another server.
    """
    source = inputs.cluster.spec.source
    if backups.from_ is None and source.is_routed and not inputs.is_standby:
        service = inputs.cluster.spec.services.source
        return f"{inputs.names.source}:{MYSQL_PORT if service is None else service.port}"
    return address(backups.from_ or source.endpoints[0])


def _script(inputs: Inputs, backups: Backups) -> str:
    """Return the job's script. Its arguments are the server, and the number of backups to keep."""
    config = f"--config={CONFIG_DIR}/config/{FILE}"
    functions = ""
    kingbus = "kingbus"
    login = f"--defaults-file={CONFIG_DIR}/backup/{OPTION_FILE}"
    if backups.credentials_secret_ref.names_keys:
        options = [f"ssl-{name}={value}" for name, value in source_tls(inputs).items()]
        if key_file := public_key_file(inputs, "backup"):
            options.append(f"server-public-key-path={key_file}")
        functions = _PRINT_LOGIN
        kingbus = f"login {' '.join(options)} | kingbus"
        login = "--defaults-file=/dev/stdin"
    create = f"{kingbus} backup create {config} {login}"
    if backups.max_blocking_time is not None:
        create += f" --max-blocking-time={backups.max_blocking_time}"
    rate = "" if backups.max_rate is None else f" --max-rate={backups.max_rate}"
    dump = create if backups.connections is None else f"{create} --connections={backups.connections}"
    first = f"{create} --method=clone{rate}" if backups.method == "Clone" else dump
    # All nodes must answer for --binlogs, so the first pod is as good as any.
    binlogs = f" --binlogs {' '.join(admin_options(inputs, 1))}" if backups.prune_binlogs else ""
    prune = f'kingbus backup prune {config} --keep="$2"{binlogs}'
    steps = [f'{first} --from="$1"']
    if backups.dump_every is not None:  # no step may starve the others by failing every night
        steps[0] += " || status=$?"
        steps.append(f'{dump} --from="$1" --if-older-than={backups.dump_every} || status={PRUNE_FAILED}')
    standby = inputs.cluster.spec.source.standby if inputs.is_standby else None
    # Another Kingbus cluster has no tables with which to compare.
    if backups.verify_candidates and (standby is None or standby.copy_from is None):
        nodes = " ".join(admin_options(inputs, inputs.cluster.spec.replicas))
        program = kingbus if standby is None else kingbus.removesuffix("kingbus") + _WITH_NODES_FILE
        verify = f"{program} candidates verify {login} {nodes}"
        # A comparison must neither delay nor prevent the next attempt at a backup that has failed.
        steps.append(f"{prune} || status={PRUNE_FAILED}")
        steps.append(f"case $status in 0|{PRUNE_FAILED}) {verify} || status={PRUNE_FAILED};; esac")
    else:
        steps.append(f"{prune} || exit {PRUNE_FAILED}")
    if backups.dump_every is not None or backups.verify_candidates:
        steps = ["status=0", *steps, "exit $status"]
    return f"{_RETRIES}{functions}" + "".join(f"{step}\n" for step in steps)


def _pod_template(inputs: Inputs, backups: Backups) -> object:
    account = backups.credentials_secret_ref
    files = [config_volume(inputs), account_volume("backup", account, public_key_projection(inputs))]
    if account.names_keys:
        files += source_tls_volumes(inputs)
    files += [*standby_volumes(inputs), *archive_volumes(inputs)]
    if backups.prune_binlogs or backups.verify_candidates:
        files += admin_volumes(inputs)
    container: Json = {
        "command": ["sh", "-ec", _script(inputs, backups), "backup"],
        "args": [_server(inputs, backups), str(backups.keep)],
    }
    if inputs.cluster_id:  # it tells the cluster's own archive from others at the same URL
        container["env"] = [{"name": CLUSTER_VARIABLE, "value": inputs.cluster_id}]
    accounts = {"backup": account} | standby_account(inputs)
    return job_pod(inputs, "backup", container, files=files, accounts=accounts, tools=None, resources=backups.resources)
