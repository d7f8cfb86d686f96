"""What the log stores of a source's variables, and when it is written."""

import pytest

from kingbus_node.ingest.source_poll import ChangeDetector
from kingbus_node.source.variables import is_withheld, row_logging_warnings
from kingbus_node.store.metadata import Metadata
from kingbus_node.store.source_variables import SourceVariables, stored_variables


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("report_password", "hunter2"),
        ("report_password", "123456"),
        ("authentication_ldap_simple_bind_root_pwd", "hunter2"),
        ("wsrep_sst_auth", "user:hunter2"),
        ("wsrep_provider_options", "socket.ssl_password = hunter2"),
        ("s3_secret_key", "hunter2"),
        ("file_key_management_filekey", "hunter2"),
        ("hashicorp_key_management_token", "hunter2"),
        ("keyring_hashicorp_secret_id", "42"),
        ("init_connect", "SET NAMES utf8mb4"),
        ("socket", "mysql.sock"),
        ("ssl_ca", "ca.pem"),
        ("general_log_file", "db1.log"),
        ("of_a_plugin", "/var/lib/plugin"),
        ("of_a_plugin", "C:\\data"),
        ("of_a_plugin", "user:hunter2@db1"),
        ("of_a_plugin", "x" * 5000),
        ("gtid_executed", ""),
        ("read_only", "ON"),
    ],
    ids=lambda text: text[:40],
)
def test_secrets_paths_and_the_nodes_own_variables_are_withheld(name, value):
    assert is_withheld(name, value)


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("time_zone", "Europe/Berlin"),
        ("binlog_row_value_options", "PARTIAL_JSON"),
        ("character_set_filesystem", "binary"),
        ("default_authentication_plugin", "caching_sha2_password"),
        ("key_buffer_size", "8388608"),
        ("sql_require_primary_key", "ON"),
        ("innodb_ft_min_token_size", "3"),
        ("secure_file_priv", ""),
    ],
)
def test_settings_that_resemble_secrets_are_kept(name, value):
    assert not is_withheld(name, value)


@pytest.mark.parametrize(
    ("name", "value", "warns"),
    [
        ("binlog_format", "ROW", False),
        ("binlog_format", "MIXED", True),
        ("binlog_format", "STATEMENT", True),
        ("binlog_row_image", "FULL", False),
        ("binlog_row_image", "FULL_NODUP", False),
        ("binlog_row_image", "NOBLOB", True),
        ("binlog_row_value_options", "", False),
        ("binlog_row_value_options", "PARTIAL_JSON", True),
    ],
)
def test_row_logging_warning_names_the_setting(name, value, warns):
    warnings = row_logging_warnings(SourceVariables({name: value}, {}))
    assert [f"{name} = {value}" in warning for warning in warnings] == [True] * warns


def test_variables_of_a_former_source_are_not_used():
    variables = SourceVariables({"a": True, "b": 1, "c": 0.5, "d": None, "e": ""}, {"f": "x"}, utc_offset=3600)
    metadata = Metadata(variables.to_metadata("uuid:a"))
    assert stored_variables(metadata | {"source": {"identity": "uuid:a"}}) == variables
    assert stored_variables(metadata | {"source": {"identity": "uuid:b"}}) is None
    assert stored_variables(Metadata({"source": {"identity": "uuid:a"}})) is None


def test_gtid_state_is_not_a_change():
    detector = ChangeDetector()
    polls = [detector.has_changed({"binlog_format": "ROW", "gtid_executed": f"a:1-{last}"}) for last in range(3)]
    assert polls == [True, False, False]


def test_volatile_variable_is_stored_again_once_stable():
    detector = ChangeDetector()

    def poll(counter, binlog_format="ROW"):
        return detector.has_changed({"plugin_counter": str(counter), "binlog_format": binlog_format})

    assert [poll(counter) for counter in range(6)] == [True, True, True, False, False, False]
    assert [poll(6, "MIXED"), poll(7, "MIXED")] == [True, False]
    assert [poll(7, "MIXED"), poll(7, "MIXED")] == [True, False]
