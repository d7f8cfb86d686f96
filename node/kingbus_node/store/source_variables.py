"""The source's system variables, as the log stores them in the metadata key ``source_variables``.

The cluster metadata is repeated in every segment header and archive object, so the variables are stored compressed.
"""

import base64
import json
import zlib
from collections.abc import Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import Final

from kingbus_node.store.metadata import Changes, Metadata, StoredVariables, without_member

VariableValue = str | int | float | bool | None  # a bool is 1 or 0 in SELECT, and ON or OFF in SHOW

BINLOG_ENCRYPTION: Final = ("binlog_encryption", "encrypt_binlog")  # MySQL's variable, and MariaDB's

# fmt: off
NODE_VARIABLES: Final = frozenset((
    # Identity
    "hostname", "kingbus_clusters", "kingbus_role", "license", "port", "protocol_version", "report_host",
    "report_port", "server_id", "server_uid", "server_uuid", "version", "version_comment",
    # Role
    "log_bin", "log_bin_basename", "log_replica_updates", "log_slave_updates", "offline_mode", "performance_schema",
    "read_only", "rpl_semi_sync_master_enabled", "rpl_semi_sync_source_enabled", "super_read_only",
    # TLS and compression
    "have_openssl", "have_ssl", "protocol_compression_algorithms", "require_secure_transport", "ssl_cipher",
    "tls_ciphersuites", "tls_version",
    # GTID state
    "gtid_binlog_pos", "gtid_binlog_state", "gtid_current_pos", "gtid_executed",
    "gtid_mode", "gtid_next", "gtid_owned", "gtid_purged", "gtid_slave_pos", "wsrep_start_position",
    # Limits
    "binlog_expire_logs_seconds", "connect_timeout", "expire_logs_days", "interactive_timeout", "max_connections",
    "max_user_connections", "net_read_timeout", "net_write_timeout", "wait_timeout",
    # State of one session
    "pseudo_thread_id", "rand_seed1", "rand_seed2", "statement_id", "timestamp",
))
# fmt: on
"""Variables for which a node reports its own value. The log stores which of them the source has, but not the values."""


@dataclass(frozen=True, slots=True)
class SourceVariables:
    """The system variables of one source, by lower-case name. Secrets, paths and `NODE_VARIABLES` are None."""

    global_values: Mapping[str, VariableValue]
    session_values: Mapping[str, VariableValue]
    """The variables that have no global value, as a new session sees them."""
    utc_offset: int = 0  # seconds by which the source's SYSTEM time zone is ahead of UTC
    binlog_filters: str = ""  # such as "binlog_ignore_db=stats"; few servers have variables for them

    @property
    def encrypts_binlog(self) -> bool:
        return any(_is_on(self.global_values.get(name)) for name in BINLOG_ENCRYPTION)

    def to_metadata(self, identity: str) -> Changes:
        """Return the change that stores the variables. `identity` names the server that they were read from."""
        content = {"global": self.global_values, "session": self.session_values, "utc_offset": self.utc_offset}
        if self.binlog_filters:
            content["binlog_filters"] = self.binlog_filters
        text = json.dumps(content, sort_keys=True, separators=(",", ":"))
        return Metadata.variables.to(
            StoredVariables(without_member(identity), base64.b64encode(zlib.compress(text.encode(), 9)).decode())
        )


def stored_variables(metadata: Metadata) -> SourceVariables | None:
    """Return the current source's variables, or None if the log does not have them.

    A leader of an older release switches to another source without replacing them, so their identity is checked.
    """
    stored = metadata.variables
    return _decode(stored.zlib) if stored is not None and stored.identity == metadata.source.identity else None


def latest_variable(metadata: Metadata, name: str) -> VariableValue:
    """Return a global variable of the current source, or of the former one until it has been read; None if unknown."""
    return None if metadata.variables is None else _decode(metadata.variables.zlib).global_values.get(name)


def compresses_transactions(metadata: Metadata) -> bool:
    """Return whether the source is known to have binlog_transaction_compression on."""
    return _is_on(latest_variable(metadata, "binlog_transaction_compression"))


def compresses_events(metadata: Metadata) -> bool:
    """Return whether the source is known to have MariaDB's log_bin_compress on."""
    return _is_on(latest_variable(metadata, "log_bin_compress"))


def encrypts_binlog(metadata: Metadata) -> bool:
    """Return whether the source is known to encrypt its binlog, or until it has been read, the former one."""
    return metadata.variables is not None and _decode(metadata.variables.zlib).encrypts_binlog


def _is_on(value: VariableValue) -> bool:
    return str(value).upper() in ("TRUE", "1", "ON")


def ignores_case(metadata: Metadata) -> bool | None:
    """Return whether the source ignores letter case in table names, or None if that is not known yet."""
    setting = latest_variable(metadata, "lower_case_table_names")
    return None if setting is None else str(setting) != "0"


@lru_cache(maxsize=2)
def _decode(packed: str) -> SourceVariables:
    content = json.loads(zlib.decompress(base64.b64decode(packed)))
    return SourceVariables(
        content["global"], content["session"], content["utc_offset"], content.get("binlog_filters", "")
    )
