"""Gives a node in the operator's pod its read-only token, which is mounted beside the admin token.

The operator does not name the file itself, because a new key, variable or volume would restart the pods.
"""

import os
from pathlib import Path

from kingbus_node.config.loader import ConfigError, load
from kingbus_node.kube.api import expected_cluster
from kingbus_node.util.read_token import READ_TOKEN


def use_mounted_read_token(configuration: Path) -> None:
    """Set a default for ``admin.read_token_file`` in this process's environment, so that it outlasts a reload."""
    if expected_cluster() is None:
        return
    try:
        admin = load(configuration).admin
    except ConfigError:
        return  # the node reports it when it starts
    if admin.token_file is not None and admin.read_token_file is None:
        os.environ.setdefault("KINGBUS_ADMIN__READ_TOKEN_FILE", str(admin.token_file.with_name(READ_TOKEN)))
