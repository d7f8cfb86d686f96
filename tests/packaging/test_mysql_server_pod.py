"""The scripts of the chart kingbus-mysql that start, probe and stop a server, with a real mysqld."""

import signal

import pytest
from support.commands import run
from support.kube.server_pod import CHART, ServerPod

from kingbus_node.demo.waiting import wait_until
from kingbus_operator.planning.changed_options import changed_variables

pytestmark = pytest.mark.namespaces

ODD = 'it\'s "\\n" $(a) `b` & é '
OPTIONS = "/etc/mysql/conf.d/my.cnf"
LIKE_JSON = 'DO 1 /* "sql_mode": {"Value": "}}, \\" */'
PAUSE = "echo paused; sleep 600\n"
PREPARE = "/etc/kingbus/scripts/prepare.sh"
SET_UP = "/docker-entrypoint-initdb.d/set-up.sh"
START = "/etc/kingbus/scripts/start.sh"


@pytest.fixture
def pod(tmp_path):
    pod = ServerPod(tmp_path)
    pod.environment["MYSQL_INITDB_SKIP_TZINFO"] = "yes"  # saves seconds in each first start
    yield pod
    pod.stop()


def start_as_released(pod: ServerPod, script: str) -> None:
    """Start the container as earlier charts did: with the image's entrypoint, which runs `script` on a new server."""
    files, pod.files = pod.files, pod.files | {SET_UP: script}
    pod.start("docker-entrypoint.sh")
    pod.files = files


def assert_is_set_up(pod: ServerPod) -> None:
    pod.wait_until_started()
    facts = "SELECT @@super_read_only, @@offline_mode, @@gtid_executed = '', @@server_id >= 1000"
    assert pod.sql(facts, "kingbus_admin", "secret") == ["1", "0", "1", "1"]
    assert pod.sql("SELECT COUNT(*) FROM mysql.user WHERE authentication_string = ''") == ["0"]
    assert list(pod.volume.glob("first-start*")) == []


def test_interrupted_first_start_begins_again_and_data_is_kept(pod: ServerPod) -> None:
    pod.start()
    pod.wait_for_log("InnoDB initialization has ended")
    pod.stop()

    prepare = pod.files[PREPARE]
    pod.files[PREPARE] = PAUSE
    pod.start()
    pod.wait_for_log("paused")
    assert pod.execute(*pod.container["startupProbe"]["exec"]["command"]).returncode != 0
    assert pod.execute(*pod.container["lifecycle"]["preStop"]["exec"]["command"]).returncode != 0
    assert pod.stop(signal.SIGTERM) == 128 + signal.SIGTERM

    pod.files[PREPARE] = prepare
    pod.start()
    assert_is_set_up(pod)
    pod.sql("SET GLOBAL read_only = OFF; CREATE DATABASE shop; CREATE TABLE shop.orders AS SELECT 7 AS id")
    pod.stop()

    (pod.volume / "first-start.unfinished").mkdir()  # as if somebody had copied a server beside it
    pod.start()
    pod.wait_until_started()
    assert pod.sql("SELECT id FROM shop.orders") == ["7"]
    assert pod.stop(signal.SIGTERM) == 0
    assert "Shutdown complete" in pod.log()


@pytest.mark.long
@pytest.mark.parametrize(
    ("file", "before"),
    [
        (SET_UP, "identified="),
        (SET_UP, "MYSQL_PWD="),
        (START, '    mv -T "$unfinished"'),
        (START, '        [[ $file == "$finished/mysql" ]]'),
        (START, '    mv "$finished/mysql"'),
    ],
)
def test_first_start_survives_a_kill_before_each_last_step(pod: ServerPod, file: str, before: str) -> None:
    text = pod.files[file]
    pause = f"[[ $file != */mysql ]] || {{ {PAUSE} }}\n" if "$file" in before else PAUSE
    pod.files[file] = text.replace(before, pause + before)
    pod.start()
    pod.wait_for_log("paused")
    pod.stop()
    pod.files[file] = text
    pod.start()
    assert_is_set_up(pod)


@pytest.mark.long
@pytest.mark.parametrize("step", ["initializing", "starting the temporary server", "loading the time zones"])
def test_first_start_survives_a_kill_in_each_step_of_the_entrypoint(pod: ServerPod, step: str) -> None:
    del pod.environment["MYSQL_INITDB_SKIP_TZINFO"]
    pod.start()
    pod.wait_for_log(f"entrypoint: {step}")
    pod.stop()
    pod.start()
    assert_is_set_up(pod)


def test_changed_option_replaces_a_persisted_value_and_an_unchanged_one_does_not(pod: ServerPod) -> None:
    defaults = pod.files[OPTIONS]
    pod.files[OPTIONS] = f"{defaults}\n\nsql_mode = ANSI_QUOTES\nmax_connections = 100\nwait_timeout = 100"
    pod.start()
    pod.wait_until_started()
    pod.sql(
        "SET PERSIST sql_mode = '', time_zone = '+02:00', max_connections = 200, wait_timeout = 200,"
        f" collation_server = latin1_bin, init_connect = CONVERT(X'{LIKE_JSON.encode().hex()}' USING utf8mb4);"
        "SET PERSIST_ONLY innodb_ft_min_token_size = 2"
    )
    (pod.volume / "last-start.cnf").unlink()  # as on a server that an earlier chart has started
    pod.probe()
    pod.stop()

    changed = "sql-mode = NO_ZERO_DATE\ndefault_time_zone = +03:00\nloose_innodb_ft_min_token_size = 1"
    pod.files[OPTIONS] = (
        f"{defaults}\n\n{changed}\nmax_connections=100\ncharacter_set_server = ascii\nsuper_read_only = 0"
    )
    pod.start()
    assert_is_set_up(pod)
    names = "sql_mode", "time_zone", "innodb_ft_min_token_size", "collation_server", "wait_timeout", "max_connections"
    values = pod.sql(f"SELECT {', '.join(f'@@GLOBAL.{name}' for name in names)}")
    assert values == ["NO_ZERO_DATE", "+03:00", "1", "ascii_general_ci", "28800", "200"]
    assert pod.sql("SELECT HEX(@@init_connect)") == [LIKE_JSON.encode().hex().upper()]


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        ("Loose-Sql-Mode=ANSI\n# a comment", "  sql_mode = ANSI ", ""),
        ("sql_mode = ANSI\nsql_mode = ''", "sql_mode = ''\nsql_mode = ANSI", "sql_mode"),
        ("default-time-zone = +02:00", "ansi", "time_zone sql_mode transaction_isolation"),
        ("", "skip-autocommit  # why", "autocommit skip_autocommit"),
        ("", "[mysqldump]\nquick\n[mysqld-8.4]\nmax_join_size = 9", "max_join_size sql_big_selects"),
        ("collation_server = utf8mb4_bin", "", "character_set_server collation_server"),
        ("", "loose-validate_password.length = 12", "validate_password.length"),
    ],
)
def test_server_and_operator_agree_on_the_changed_variables(tmp_path, old: str, new: str, expected: str) -> None:
    texts = f"[mysqld]\n{old}", f"[mysqld]\n{new}"
    files = tmp_path / "old", tmp_path / "new"
    for file, text in zip(files, texts, strict=True):
        file.write_text(text)
    printed = run("bash", CHART / "files/changed-variables.sh", *files).stdout
    assert set(printed.split()) == changed_variables(*texts) == set(expected.split())


def test_files_without_a_server_are_neither_deleted_nor_overwritten(pod: ServerPod) -> None:
    (pod.volume / "ibdata1").write_text("rows")
    pod.start()
    assert pod.wait_for_exit() == 1
    assert "ibdata1" in pod.log()
    assert {file.name: file.read_text() for file in pod.volume.iterdir()} == {"ibdata1": "rows"}


@pytest.mark.long
def test_server_that_an_earlier_chart_left_half_set_up_is_fenced_and_not_ready(pod: ServerPod) -> None:
    pod.root_password = "root\r\n"  # that chart kept the carriage return in the password
    start_as_released(pod, PAUSE)
    pod.wait_for_log("paused")
    assert pod.sql("SELECT @@read_only", password="root\r") == ["0"]
    assert "never set up" in pod.probe().stdout
    pod.stop()

    pod.start()
    pod.wait_until_started()
    assert pod.sql("SELECT @@super_read_only, @@offline_mode", password="root\r") == ["1", "1"]
    assert pod.probe().returncode == 1


@pytest.mark.long
def test_server_that_an_earlier_chart_set_up_starts_as_before(pod: ServerPod) -> None:
    start_as_released(pod, pod.files[PREPARE])
    pod.wait_until_started()
    identity = pod.sql("SELECT @@server_uuid")
    pod.stop()
    pod.start()
    assert_is_set_up(pod)
    assert pod.sql("SELECT @@server_uuid") == identity


def test_secrets_are_read_as_the_nodes_read_them_under_any_user(tmp_path) -> None:
    pod = ServerPod(tmp_path, "--set=myCnf=default_time_zone=Europe/Berlin", user="1000680000:0")
    pod.root_password = f"\ufeff{ODD}\r\n"
    pod.environment |= {"SOURCE_PASSWORD": f"{ODD}\n", "ADMIN_PASSWORD": f"a\r\n{ODD}\r\n\r\n"}
    try:
        pod.start()
        pod.wait_until_started()
        for user, password in (("root", ODD), ("kingbus", ODD), ("kingbus_admin", f"a\r\n{ODD}")):
            assert pod.sql("SELECT CURRENT_USER()", user, password, "127.0.0.1") == [f"{user}@%"]
        assert "does not replicate" in pod.probe().stdout
        pod.sql("SET GLOBAL read_only = OFF", password=ODD)
        assert pod.probe().returncode == 0
        assert pod.execute(*pod.container["lifecycle"]["preStop"]["exec"]["command"]).returncode == 0
        assert "fenced" in pod.probe().stdout
    finally:
        pod.stop()


def test_standby_keeps_its_logins_when_the_source_changes_accounts_of_the_same_names(tmp_path) -> None:
    values = "standby.host=old,standby.username=mover,standby.existingSecret=old,standby.caSecret=ca"
    pod = ServerPod(tmp_path, f"--set={values},metrics.enabled=true")
    pod.environment["MYSQL_INITDB_SKIP_TZINFO"] = "yes"
    try:
        pod.start()
        assert_is_set_up(pod)
        pod.sql(
            "SET GLOBAL read_only = OFF; CREATE USER root@'%', root@'127.0.0.1', kingbus, kingbus_admin; "
            "ALTER USER root@localhost IDENTIFIED BY 'theirs'; DROP USER kingbus"
        )
        for user, host in (("kingbus", "_%"), ("kingbus_admin", "_%"), ("mysqld_exporter", "127.0.0._")):
            assert pod.sql("SELECT CURRENT_USER()", user, "secret", "127.0.0.1") == [f"{user}@{host}"]
        del pod.environment["ACCOUNT_HOST"]  # the values have been removed
        assert pod.probe().returncode == 0
        assert pod.execute(*pod.container["lifecycle"]["preStop"]["exec"]["command"]).returncode == 0
        assert "fenced" in pod.probe().stdout
    finally:
        pod.stop()


@pytest.mark.long
def test_replica_that_does_not_log_its_updates_is_not_ready(pod: ServerPod) -> None:
    pod.files["/etc/mysql/conf.d/other.cnf"] = "[mysqld]\nlog_replica_updates = OFF\n"
    pod.start()
    pod.wait_until_started()
    assert "log_replica_updates" in pod.probe().stdout


@pytest.mark.long
@pytest.mark.parametrize("is_killed", [False, True])
def test_clone_is_not_taken_for_a_first_start(pod: ServerPod, is_killed: bool) -> None:
    pod.start()
    pod.wait_until_started()
    identity = pod.sql("SELECT @@server_id")
    donor = "mysqld --defaults-file=/etc/my.cnf --datadir=/tmp/donor --socket=/tmp/donor.sock --pid-file=/tmp/donor.pid"
    script = f"""{donor} --initialize-insecure
        {donor} --port=3307 --plugin-load=mysql_clone.so --daemonize --log-error=/tmp/donor.log
        mysql -uroot -S/tmp/donor.sock -e "CREATE USER donor; GRANT ALL ON *.* TO donor; SET PASSWORD = 'root'" """
    done = pod.execute("sh", "-ec", script)
    assert done.returncode == 0, done.stderr
    pod.sql(
        "SET GLOBAL super_read_only = OFF, GLOBAL clone_valid_donor_list = '127.0.0.1:3307', "
        f"GLOBAL clone_max_data_bandwidth = {int(is_killed)}"
    )
    clone = "CLONE INSTANCE FROM donor@'127.0.0.1':3307 IDENTIFIED BY ''"
    pod.execute("sh", "-c", 'mysql -uroot -e "$0" >/dev/null 2>&1 &', clone, MYSQL_PWD="root")
    if is_killed:
        wait_until(lambda: list(pod.volume.glob("*.#clone")), 60, "the first cloned file", found=pod.log)
        pod.stop()
    pod.wait_for_exit()

    pod.start()
    pod.wait_until_started()
    assert pod.sql("SELECT @@server_id") == identity
    facts = pod.sql("SELECT @@offline_mode, COUNT(*) FROM mysql.user WHERE user = 'donor'")
    assert facts == ["0", "0" if is_killed else "1"]
