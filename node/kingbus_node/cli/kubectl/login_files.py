"""Reads the files of a Job's Secret: the DBA's logins, and the files that they name. Needs the ``node`` extra."""

from collections.abc import Sequence
from pathlib import Path

from kingbus_node.cli.kubectl.arguments import LOGIN_DIR, LOGIN_FILES, Command
from kingbus_node.cli.kubectl.cluster import print_error
from kingbus_node.cli.options import default_directory
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.option_file import format_client_options
from kingbus_node.jobs.cluster_files.files import ClusterFiles
from kingbus_node.jobs.copies.inputs import find_account


def read_files(command: Command) -> dict[str, bytes]:
    """Return the Secret's data for a command that logs in. Raises OperationError, ConfigError and OSError."""
    values = command.values
    directory = ClusterFiles(default_directory())
    paths = [values.get("defaults_file"), *filter(None, [values.get("source_defaults_file")])]
    password = None
    if "password_file" in values:
        password = values["password_file"].read_bytes()
    elif command.path == ["replicas", "add"] and directory.exists:
        password = find_account(directory, values.get("user"), None, "").password.encode()
    logins = [Login.read(path) for path in paths]
    if paths[0] is None and not logins[0].password:  # a refusal in the Job could name only the pod's copy of the file
        print_error(f"The Job logs in as {logins[0].user} without a password. For another login, use --defaults-file.")
    files = secret_data(logins, password)
    if "spare_defaults_file" in values:
        files |= _option_files(LOGIN_FILES["spare_defaults_file"], Login.read(values["spare_defaults_file"]))
    return files


def secret_data(logins: Sequence[Login], password: bytes | None) -> dict[str, bytes]:
    """Return the files for the DBA's login, the one on the source, and a replica's password. Raises OSError."""
    files = {} if password is None else {LOGIN_FILES["password_file"]: password}
    for key, login in zip(LOGIN_FILES.values(), logins, strict=False):
        files |= _option_files(key, login)
    return files


def _option_files(key: str, login: Login) -> dict[str, bytes]:
    """Return an option file named `key` with only this login, and its TLS files. Raises OSError."""
    options = {"user": login.user, "password": login.password.decode(errors="surrogateescape")}
    options["ssl-mode"] = login.tls.mode.upper().replace("-", "_")
    tls = login.tls
    files = {}
    paths: dict[str, Path | None] = {"ssl-ca": tls.ca, "ssl-cert": tls.cert, "ssl-key": tls.key}
    for option, path in (paths | {"server-public-key-path": login.public_key_file}).items():
        if path is not None:
            files[f"{key}.{option}"], options[option] = path.read_bytes(), f"{LOGIN_DIR}/{key}.{option}"
    return files | {key: format_client_options(options)}
