"""Takes the DBA's login from a Secret that the BinlogCluster names. Needs the ``node`` extra."""

import contextlib
import functools
import tempfile
from collections.abc import Iterator
from pathlib import Path

from kingbus_node.cli.kubectl.cluster import Cluster, print_error
from kingbus_node.cli.kubectl.external_servers import external_servers, withheld_from
from kingbus_node.config.schema import SourceTls
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import DEFAULT_FILE, DEFAULT_LOGIN, Login
from kingbus_node.jobs.cluster_files.files import Document
from kingbus_node.jobs.cluster_files.kubectl import Kubectl, KubectlError
from kingbus_node.jobs.cluster_files.spec_secrets import SecretKey, Secrets
from kingbus_node.util.files import exists

_ADVICE = "For another login, use --defaults-file"


@contextlib.contextmanager
def login_from_secret(kubectl: Kubectl, cluster: Cluster) -> Iterator[None]:
    """Make the administrator's account of the resource the default login. It is read only if a command needs it.

    The user's own option file comes first, except in a release of the database chart, which has made up root's
    password itself.
    """
    reference = _find_account(cluster.resource["spec"])
    if reference is None or (exists(Path(DEFAULT_FILE).expanduser()) and not cluster.is_database_chart):
        yield
        return
    with tempfile.NamedTemporaryFile() as ca_file:
        read = functools.partial(_read_login, Secrets(kubectl), reference, cluster.resource["spec"], Path(ca_file.name))
        token = DEFAULT_LOGIN.set(functools.cache(read))
        try:
            yield
        finally:
            DEFAULT_LOGIN.reset(token)


def _find_account(spec: Document) -> Document | None:
    """Return the reference to the account that fills servers, which may change any table, or None.

    The account for backups does not count, because it may only be able to read.
    """
    reference: Document | None = spec["source"].get("failover", {}).get("autoFill", {}).get("credentialsSecretRef")
    return reference


def _read_login(secrets: Secrets, reference: Document, spec: Document, ca_file: Path) -> Login:
    """Read the account and the servers' CA from their Secrets. Raises OperationError."""
    name = reference["name"]
    user = reference.get("username") or _read(secrets, name, reference.get("usernameKey", "username")).decode().strip()
    password = _read(secrets, name, reference.get("passwordKey", "password")).rstrip(b"\r\n")
    tls = spec["source"].get("tls", {})
    settings = SourceTls(mode="required" if tls.get("mode") == "Required" else "preferred")
    if tls.get("mode") in ("VerifyCA", "VerifyIdentity"):
        ca_file.write_bytes(_read(secrets, tls["secretRef"]["name"], tls["secretRef"].get("caKey", "ca.crt")))
        settings = SourceTls(mode="verify-ca", ca=ca_file)  # a port-forward hides the server's name
    print_error(f"Logging in as {user}, from Secret {name}.")
    login = Login(user, password, settings, origin=f"the login is from Secret {name}. {_ADVICE}")
    return withheld_from(external_servers(spec), login)


def _read(secrets: Secrets, name: str, key: str) -> bytes:
    problem = f"cannot read {SecretKey(name, key)}"
    try:
        return secrets.values(name)[key]
    except KubectlError as error:
        raise OperationError(problem, Reason.CONFIGURATION, cause=error, advice=_ADVICE) from error
    except KeyError:
        raise OperationError(problem, Reason.CONFIGURATION, cause="it does not exist", advice=_ADVICE) from None
