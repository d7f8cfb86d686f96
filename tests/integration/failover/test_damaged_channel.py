"""A crash can cut MariaDB's replication files short. It then refuses CHANGE MASTER and START SLAVE with error 1201."""

import os
from contextlib import closing

import pytest
from support.failover.healing import UNSEEN, wait_rejoin, with_table
from support.failover.rejoining import CHANGE, TABLE, assert_equal_replica, crash, rejoin, roles
from support.failover.testbed import MARIADB, send_command, wait_unprotected_reason

from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.managed.connect import connect_admin
from kingbus_node.dbserver.managed.upstream import Upstream
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER

pytestmark = pytest.mark.timeout(600)


def cut_short(server, pattern, size=0):
    (file,) = server.data.glob(pattern)
    os.truncate(file, size)


def test_former_source_with_damaged_files_rejoins_by_itself(begin):
    stage = with_table(begin(MARIADB, nodes=1, rejoin="rewind"))
    first, second = roles(stage)
    settings = (second.data / "master.info").read_bytes()
    crash(stage, first, CHANGE)
    (first.data / "master.info").touch()  # the server then lists no channel
    first.start()
    wait_rejoin(stage, first, "rewound")
    assert first.value(UNSEEN) == 0
    assert_equal_replica(stage, first)

    crash(stage, second)
    (second.data / "master.info").write_bytes(settings)
    (second.data / "relay-log.info").write_bytes(b"")  # it lists a stopped channel, as after an administrator's STOP
    second.start()
    wait_rejoin(stage, second, "rejoined")
    assert_equal_replica(stage, second)


@pytest.mark.long
@pytest.mark.parametrize("release", [MARIADB, "mariadb-11.8"])
def test_each_form_of_the_rejoin_command_replaces_damaged_files(begin, release, tmp_path):
    stage = with_table(begin(release, nodes=1))
    source, candidate = roles(stage)
    (password := tmp_path / "password").write_text(REPLICATION_PASSWORD)
    account = "--user", REPLICATION_USER, "--password-file", str(password)
    for options in ((), ("--rewind",), ("--rewind", *account), (*stage.rebuild_options("dump"), *account)):
        for damage in (("master.info", 0), ("master.info", 20), ("relay-log.info", 0)):
            candidate.kill()
            cut_short(candidate, *damage)
            source.sql(f"UPDATE {TABLE} SET count = count + 1")
            candidate.start()
            wait_unprotected_reason(stage, f"`kingbus source rejoin {stage.name(candidate)}`")
            if options:
                rejoin(stage, candidate, *options)
            else:
                send_command(stage.cluster.running[0], "POST", "/v1/source/rejoin", {"server": stage.name(candidate)})
            assert_equal_replica(stage, candidate)


@pytest.mark.long(but="master.info-0")
@pytest.mark.parametrize(
    ("file", "size"),
    [("master.info", 0), ("master.info", 20), ("relay-log.info", 0), ("*relay*.index", 0), ("multi-master.info", 0)],
)
def test_repair_keeps_the_position_and_named_channels(pool, file, size):
    server = pool.new_server(MARIADB, {"skip-slave-start": 1}).start()
    change = "CHANGE MASTER '{}' TO MASTER_HOST = '127.0.0.1', MASTER_PORT = {}, MASTER_USE_GTID = slave_pos".format
    server.sql("RESET MASTER", "SET GLOBAL gtid_slave_pos = '7-9-42'", change("", server.port))
    server.kill()
    cut_short(server, file, size)
    server.start()
    server.sql(change("other", server.port + 1))

    address = f"127.0.0.1:{server.port}"
    settings = SourceSettings.model_validate({"endpoints": [address], "user": "root"})
    with closing(connect_admin(settings.endpoints[0], settings, "")) as admin:
        admin.replicate(Upstream("127.0.0.1", server.port, "nobody"), "wrong", lambda: None)
        channels = admin.queries.table("SHOW ALL SLAVES STATUS")
    assert [(one["Connection_name"], one["Slave_SQL_Running"]) for one in channels] == [("", "Yes"), ("other", "No")]
    assert server.value("SELECT @@GLOBAL.gtid_slave_pos") == "7-9-42"
