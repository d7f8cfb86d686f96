"""The script of ``restore --sql`` is frozen: it stays, byte for byte, what the files in scripts/ have."""

from contextlib import closing
from pathlib import Path

import pytest
from unit.restore.histories import SOURCE_UUID, archived

from kingbus_node.archive.select_archive import open_archive
from kingbus_node.binlog.constants import Flavor
from kingbus_node.jobs.recovery.restore.script import restore_script
from kingbus_node.jobs.recovery.restore.served_log import Restore
from kingbus_node.jobs.recovery.restore.target import RestoreTarget
from kingbus_node.store.source_variables import SourceVariables

SCRIPTS = Path(__file__).parent / "scripts"
VARIABLES = {
    # Those that the script copies
    "default_storage_engine": "MyISAM",
    "default_tmp_storage_engine": "InnoDB",
    "innodb_default_row_format": "compact",
    "old_mode": "",
    "explicit_defaults_for_timestamp": False,
    "automatic_sp_privileges": True,
    "system_versioning_alter_history": "KEEP",
    "div_precision_increment": 6,
    "group_concat_max_len": 4096,
    "default_week_format": 3,
    "block_encryption_mode": "aes-256-cbc",
    "max_sort_length": 2048,
    "max_sp_recursion_depth": 5,
    "cte_max_recursion_depth": 50,
    # Those that it checks
    "lower_case_table_names": 1,
    "partial_revokes": True,
    "binlog_format": "MIXED",
    "time_zone": "SYSTEM",
    "system_time_zone": "CET",
}
WITH_VARIABLES = SourceVariables(VARIABLES, {}, utc_offset=3600).to_metadata("source")
HISTORIES = {
    "5.7.44-log": [WITH_VARIABLES, "one", "three"],
    "8.0.22": ["one"],
    "8.4.2": [WITH_VARIABLES, "gtids off", "one", "gtids on", "old import",
              {"source_settings": {"accept_missing": f"{SOURCE_UUID}:2"}}],
    "10.11.18-MariaDB": [WITH_VARIABLES, "one", "next domain", "one", "delete other domains", "one",
                         {"source_settings": {"forced": [["1-1-3", "0-1-1,1-1-3"]]}}],
}  # fmt: skip


def script_for(version: str) -> str:
    flavor = Flavor.MARIADB if "MariaDB" in version else Flavor.MYSQL
    source = {"version": version, "identity": "source", "server_id": 1, "server_uuid": str(SOURCE_UUID)}
    with (
        archived(flavor, [{"source": source}, *HISTORIES[version]]) as (settings, _, directory),
        closing(Restore(open_archive(settings), directory / "restore", 1 << 30, RestoreTarget())) as restore,
    ):
        return restore_script(restore, "kingbus.example", 3307, "restore", "it's a \\", own_id=7)


@pytest.mark.parametrize("version", HISTORIES)
def test_restore_script_is_unchanged(version: str) -> None:
    assert script_for(version) == (SCRIPTS / f"{version}.sql").read_text()
