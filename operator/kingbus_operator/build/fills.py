"""The Job that fills an empty server, for ``source.failover.autoFill``."""

from kingbus_node.util.job_pod import client_container
from kingbus_operator.api.types import AccountRef, AutoFill, Json
from kingbus_operator.build.accounts import (
    account_volume,
    node_accounts,
    public_key_projection,
    source_tls_volumes,
    standby_account,
    standby_volumes,
)
from kingbus_operator.build.common import CONFIG_DIR, Inputs, secret_volume
from kingbus_operator.build.configmap import FILE, address
from kingbus_operator.build.job_pods import admin_options, admin_volumes, job_pod
from kingbus_operator.build.statefulset import archive_volumes, config_volume


def fill_pod(inputs: Inputs, fill: AutoFill, server: str) -> object:
    """Build the template of the pod that fills `server`."""
    spec = inputs.cluster.spec
    users = spec.access.users_secret_ref
    assert users is not None  # by a rule of the CRD
    accounts: dict[str, AccountRef] = node_accounts(inputs) | {"login": fill.credentials_secret_ref}
    donor_options = []
    if inputs.is_standby and spec.source.standby is not None and (donor := spec.source.standby.copy_from) is not None:
        accounts["donor"] = donor.credentials_secret_ref
        donor_options = [f"--from={address(donor)}", f"--from-login={CONFIG_DIR}/donor"]
    keys = {"source": public_key_projection(inputs)}
    files = [
        config_volume(inputs),
        *(account_volume(volume, account, keys.get(volume)) for volume, account in accounts.items()),
        secret_volume("replica", users.name, only={"password": fill.user}),
        *source_tls_volumes(inputs),
        *standby_volumes(inputs),
        *archive_volumes(inputs),
        *admin_volumes(inputs),
    ]
    service = f"{inputs.names.replicas}.{inputs.cluster.namespace}.svc:{spec.services.replicas.port}"
    container: Json = {
        "command": ["sh", "-c", 'PATH=/tools/bin:$PATH exec python -m kingbus_node.cli.auto_fill "$@"', "fill"],
        "args": [
            f"--config={CONFIG_DIR}/config/{FILE}",
            f"--login={CONFIG_DIR}/login",
            f"--user={fill.user}",
            f"--password-file={CONFIG_DIR}/replica/password",
            *admin_options(inputs, spec.replicas),
            *donor_options,
            "--",
            server,
        ],
        # This is no argument, because the image may be of a release that would refuse it.
        "env": [{"name": "REPLICAS_SERVICE", "value": service}],
        "workingDir": "/tmp",
        "terminationMessagePolicy": "FallbackToLogsOnError",  # the operator may not read logs
    }
    tools = client_container(fill.tool_image)
    accounts |= standby_account(inputs)
    return job_pod(inputs, "job", container, files=files, accounts=accounts, tools=tools, resources=fill.resources)
