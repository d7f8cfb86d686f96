"""Sets up a cluster on hosts: checks its source, and writes the files and scripts for its nodes."""

from __future__ import annotations

from pathlib import Path

from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.errors import Refused
from kingbus_node.jobs.changes.prepare import check
from kingbus_node.jobs.cluster_files.files import (
    PUBLIC_KEYS,
    SOURCE_PASSWORD,
    ClusterFiles,
    read_configuration,
    replicas_account,
)
from kingbus_node.jobs.cluster_files.setup.hosts import SetupError, SharedSettings, for_hosts, shared_sections
from kingbus_node.source.checks import SourceInfo
from kingbus_node.util import text_files
from kingbus_node.util.addresses import Address


def probe_source(endpoint: Address, user: str, password: Path, port: int) -> tuple[str, SharedSettings]:
    """Check that a cluster can replicate from `endpoint`. Return the server's description and the shared settings.

    The server's public key is trusted on first use, as `mysql` does, and is pinned from then on. Raises ServerError.
    """
    settings = SourceSettings(endpoints=(endpoint,), user=user, password_file=password, get_public_key=True)
    with check.log_in(endpoint, settings) as connection:
        try:
            reading, serving = check.cluster_server_ids(check.used_server_ids(connection))
            info = check.check_source(connection, settings.model_copy(update={"server_id": reading}))
            key = check.public_key(connection)
        except Refused as error:
            if error.code is None:
                raise
            grant = f"GRANT REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO {user}"
            raise SetupError(f"{error}. Run on the source: {grant}") from error
    source = {"endpoints": [str(endpoint)], "user": user, "password_file": SOURCE_PASSWORD, "server_id": reading}
    written = {SOURCE_PASSWORD: text_files.read_password(password), **replicas_account()}
    if key:
        source["public_key_file"] = PUBLIC_KEYS
        written[PUBLIC_KEYS] = key.encode()
    return _describe(info), for_hosts(port, {"serve": {"server_id": serving}, "source": source}, written)


def take_prepared(directory: Path, port: int) -> tuple[str, SharedSettings]:
    """Like `probe_source`, for the files that ``source prepare`` has written. Also raises ConfigError."""
    document, config = read_configuration(directory)
    with check.log_in(config.source.endpoints[0], config.source) as connection:
        info = check.check_source(connection, config.source)
    prepared = ClusterFiles(directory)
    written = {name: (directory / name).read_bytes() for name in prepared.named("")}  # it may hold other things
    return _describe(info), for_hosts(port, shared_sections(document), written)


def _describe(info: SourceInfo) -> str:
    return "; ".join((f"{info.flavor} {info.dialect.version_text}", *info.warnings))
