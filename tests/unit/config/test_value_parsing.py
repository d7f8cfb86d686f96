"""The configuration as people type and save it: one grammar, no YAML surprises, and warnings for doubtful values."""

from functools import reduce

import pytest
import yaml
from support.saved_files import in_every_encoding

from kingbus_node.config import loader as module
from kingbus_node.config.loader import ConfigError, load, parse, with_source
from kingbus_node.util.addresses import Address

SOURCE = "source: {endpoints: [db:3306], user: u}\n"
A, B = "3e11fa47-71ca-11e1-9e33-c80aa9429562", "4e11fa47-71ca-11e1-9e33-c80aa9429562"
DAY = 86400


@pytest.fixture
def file(tmp_path):
    (tmp_path / "users.yaml").write_text("[]")
    return tmp_path / "kingbus.yaml"


def write_setting(file, name, text):
    """Write the smallest configuration with one more setting, whose value is spelled exactly as `text`."""
    document = {"source": {"endpoints": ["db:3306"], "user": "u"}}
    *sections, key = name.split(".")
    reduce(lambda section, inner: section.setdefault(inner, {}), sections, document)[key] = "VALUE"
    file.write_text(yaml.safe_dump(document).replace("VALUE", text))


def variable(name):
    return "KINGBUS_" + name.upper().replace(".", "__")


@pytest.mark.parametrize(
    ("name", "text", "value"),
    [
        ("serve.server_id", "0101", 101),
        ("serve.max_connections", "010", 10),
        ("storage.min_free_bytes", "04096", 4096),
        ("source.retry.max", "010", 10),
        ("source.user", "007", "007"),
        ("node.name", "2026-02-31", "2026-02-31"),
        ("storage.retention.max_age", "7200", 7200),
        ("storage.retention.max_age", "7 days", 7 * DAY),
        ("storage.retention.max_age", "7D", 7 * DAY),
        ("storage.retention.max_age", "30min", 1800),
        ("storage.retention.max_age", "1H30M", 5400),
        ("storage.retention.max_age", "1 day, 12 hours and 1 sec", 1.5 * DAY + 1),
        ("storage.retention.max_age", "2 Weeks", 14 * DAY),
        ("storage.retention.max_age", ".5h", 1800),
        ("storage.min_free_bytes", "4096 bytes", 4096),
        ("storage.scrub", "OFF", None),
        ("serve.workers", "Auto", "auto"),
        ("serve.compression_algorithms", "ZSTD, zlib", ("zstd", "zlib")),
        ("log.level", "warn", "warning"),
        ("log.level", "WARN", "warning"),
        ("source.endpoints", "db.example.com", (Address("db.example.com", 3306),)),
        ("source.endpoints", "[10.0.0.1, db_2:3307]", (Address("10.0.0.1", 3306), Address("db_2", 3307))),
        ("source.failover.candidates", "db2,db3", (Address("db2", 3306), Address("db3", 3306))),
        ("serve.listen", "0.0.0.0", Address("0.0.0.0", 3306)),
        ("admin.listen", "localhost", Address("localhost", 8080)),
        ("raft.listen", "127.0.0.1", Address("127.0.0.1", 7401)),
        ("source.start", rf"{A}:1-5,\n{B}:7", f"{A}:1-5,{B}:7"),
        ("source.start", r"0-1-5,\n1-2-7,", "0-1-5,1-2-7"),
    ],
)
def test_file_and_environment_read_a_value_as_typed(file, name, text, value):
    write_setting(file, name, text)
    assert reduce(getattr, name.split("."), load(file, {})) == value
    file.write_text(SOURCE)
    assert reduce(getattr, name.split("."), load(file, {variable(name): text})) == value


@pytest.mark.parametrize(
    ("name", "text", "words"),
    [
        ("storage.retention.max_age", "12:00", "'12:00': expected a duration with units, such as 12h or 12min"),
        ("storage.retention.max_age", "1:30.5", "expected a duration"),
        ("storage.retention.max_age", "6M", "M could mean minutes or months"),
        ("storage.retention.max_age", "1M 15D", "M could mean minutes or months"),
        ("storage.retention.max_age", "3 months", "such as 30d or 365d"),
        ("storage.retention.max_age", "1,5h", "expected a duration"),
        ("storage.retention.max_age", "1h,5h", "expected a duration"),
        ("storage.retention.max_bytes", "1,5GiB", "expected a size"),
        ("serve.server_id", "1:41", "expected a whole number"),
        ("node.name", "node 1", "expected up to 63 ASCII letters"),
        ("archive.endpoint", "minio:9000", "expected a URL such as https://minio:9000"),
        ("serve.listen", "3306", "expected an address"),
        ("source.endpoints", "db,3306", "'3306': expected an address"),
        ("source.endpoints", "10.0.0.1.3306", "expected an address"),
        ("source.endpoints", "db1;db2", "expected an address"),
        ("source.start", f"{A}:1-5 7", "expected earliest, current, FILE:POSITION, a GTID set"),
    ],
)
def test_file_and_environment_refuse_an_ambiguous_value(file, name, text, words):
    write_setting(file, name, text)
    with pytest.raises(ConfigError, match=words):
        load(file, {})
    file.write_text(SOURCE)
    with pytest.raises(ConfigError, match=words):
        load(file, {variable(name): text})


def test_ipv6_host_without_port_in_the_environment(file):
    file.write_text(SOURCE)
    config = load(file, {"KINGBUS_SERVE__LISTEN": "[::]", "KINGBUS_SOURCE__ENDPOINTS": "[fd00::1]"})
    assert (config.serve.listen, config.source.endpoints) == (Address("::", 3306), (Address("fd00::1", 3306),))


def test_advertised_host_without_port_gets_the_listening_port(file):
    file.write_text(SOURCE + "raft: {listen: 0.0.0.0:7500, advertise: node-1, insecure: true}")
    assert load(file, {}).raft.advertise == Address("node-1", 7500)
    with pytest.raises(ConfigError, match=r"raft\.advertise.*a port from 1 to 65535"):
        load(file, {"KINGBUS_RAFT__LISTEN": "0.0.0.0:0"})


def test_stored_address_still_needs_a_port():
    with pytest.raises(ValueError, match="expected host:port"):
        Address.parse("db")


def test_source_settings_from_the_api_use_the_same_grammar(file):
    file.write_text(SOURCE)
    changes = {"endpoints": ["db2"], "retry": {"max": "2 Minutes"}, "start": f"'{A}:1,\\n{B}:2'"}
    source = with_source(load(file, {}), changes)
    assert (source.endpoints, source.retry.max, source.start) == ((Address("db2", 3306),), 120, f"{A}:1,{B}:2")


@in_every_encoding
def test_configuration_is_read_in_every_encoding(file, encode):
    file.write_bytes(encode("source:\n  endpoints: [db:1]\n  user: jürgen\n"))
    assert load(file, {}).source.user == "jürgen"


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("log:\n\tlevel: info", "line 2, column 1: not valid YAML: found a tab; use spaces"),
        ("log: {}\nnode: {}\nlog: {}", r"line 3, column 1: .* duplicate key, first used in line 1 \(log\)"),
        ("source: {password: *hunter2}", "line 1, column 20: not valid YAML: put a value that begins with"),
        ("source: {password: a, hunter2, hunter2}", "duplicate key"),
        ("log: {}\n---\nnode: {}", "found a second document"),
        ("log: {}\nnode: \x1a", "line 2 has a control character"),
        ("```yaml\nlog: {}\n```", "found a Markdown code fence"),
        ("log:\n  level:\u00a0info\n  format: text", "line 2 has a no-break or other Unicode space"),
        ("log: !!int hunter2", "not valid YAML"),
    ],
)
def test_yaml_error_says_what_to_fix_and_quotes_no_secret(file, text, words):
    file.write_text(text)
    with pytest.raises(ConfigError, match=words) as caught:
        load(file, {})
    assert "hunter2" not in str(caught.value)


@pytest.mark.parametrize(
    ("text", "environment", "warning"),
    [
        ("", {"KINGBUS_STORAGE__SCRUB": "30"},
         "storage.scrub: 30 has no unit and means 30 seconds. Write 30d for days, or 30s"),
        ("raft: {election_timeout: 500}", {},
         "raft.election_timeout: 500 has no unit and means 500 seconds. Write 500ms for milliseconds, or 500s"),
        ("raft: {copy_rate: 200}", {},
         "raft.copy_rate: 200 has no unit and means 200 bytes. Write 200MiB, 200GiB or 200B"),
        ("archive: {endpoint: 'http://127.0.0.1:1'}", {},
         "archive.url is not set, so nothing is archived. Set it, or remove archive.endpoint"),
        ("", {"KINGBUS_STORAGE_RETENTION_MAX_AGE": "3d"},
         ("the environment variable KINGBUS_STORAGE_RETENTION_MAX_AGE is ignored. To set storage.retention.max_age, "
          "use KINGBUS_STORAGE__RETENTION__MAX_AGE (double underscores)")),
        ("", {"KINGBUS_SOURCE_PASSWORD": "hunter2"},
         ("the environment variable KINGBUS_SOURCE_PASSWORD is ignored. To set source.password_file, use "
          "KINGBUS_SOURCE__PASSWORD_FILE (double underscores)")),
    ],
)  # fmt: skip
def test_doubtful_setting_gets_a_warning(file, text, environment, warning):
    file.write_text(SOURCE + text)
    warnings = []
    load(file, environment, warn=warnings.append)
    assert warnings == [warning]


@pytest.mark.parametrize("key", ["max_age", "keep_for_replicas_for"])
@pytest.mark.parametrize(("unclear", "advice", "seconds"), [("7", "7s", 7), ("6m", "6min", 360)])
def test_retention_time_that_may_mean_days_or_months_is_refused(file, key, unclear, advice, seconds):
    file.write_text(f"{SOURCE}storage: {{retention: {{{key}: {unclear}}}}}")
    with pytest.raises(ConfigError, match=f"{key}: {unclear} .* {advice}"):
        load(file, {})
    file.write_text(f"{SOURCE}storage: {{retention: {{{key}: {advice}}}}}")
    assert getattr(load(file, {}).storage.retention, key) == seconds


def test_doubtful_settings_keep_their_meaning(file):
    file.write_text(SOURCE + "archive: {endpoint: 'http://127.0.0.1:1'}\nstorage: {scrub: 7}")
    config = load(file, {"KINGBUS_STORAGE_RETENTION_MAX_AGE": "3d"})
    assert (config.archive.url, config.storage.scrub, config.storage.retention.max_age) == (None, 7, 7 * DAY)


def test_clear_settings_and_variables_of_other_programs_get_no_warning(file):
    file.write_text(
        SOURCE + "archive: {url: }\nraft: {election_timeout: 2, copy_rate: 0}\n"
        "storage: {scrub: off, retention: {max_age: 7, keep_for_replicas_for: 0}}"
    )
    names = "ADMIN ADMIN_TOKEN ADMIN_TOKEN_FILE ADMIN_CA_FILE CLUSTER_ID LEADER_SERVICE SOURCE_SERVICE SERVICE_HOST"
    environment = {f"KINGBUS_{name}": "x" for name in names.split()} | {"KINGBUS_STORAGE__RETENTION__MAX_AGE": "7d"}
    warnings = []
    load(file, environment | {"LOG_LEVEL": "x"}, warn=warnings.append)
    assert warnings == []


def test_effective_settings_read_back_as_the_same_configuration(file):
    file.write_text(SOURCE + "raft: {isolation_timeout: 1.25s}\nstorage: {scrub: off, min_free_bytes: 1234567}")
    config = load(file, {})
    assert parse(module.effective_settings(config), file.parent, {}) == config
