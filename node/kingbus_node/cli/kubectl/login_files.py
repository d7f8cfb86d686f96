"""Reads the files of a Job's Secret: the DBA's logins, and the files that they name. Needs the ``node`` extra."""

from __future__ import annotations

from pathlib import Path

from kingbus_node.cli.kubectl.arguments import LOGIN_DIR
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.option_file import format_client_options


def login_files(key: str, login: Login) -> dict[str, bytes]:
    """Return an option file named `key` with only this login, and its TLS files. Raises OSError."""
    options = {"user": login.user, "password": login.password.decode(errors="surrogateescape")}
    options["ssl-mode"] = login.tls.mode.upper().replace("-", "_")
    tls, files = login.tls, {}
    paths: dict[str, Path | None] = {"ssl-ca": tls.ca, "ssl-cert": tls.cert, "ssl-key": tls.key}
    for option, path in (paths | {"server-public-key-path": login.public_key_file}).items():
        if path is not None:
            files[f"{key}.{option}"], options[option] = path.read_bytes(), f"{LOGIN_DIR}/{key}.{option}"
    return files | {key: format_client_options(options)}
