"""Former sources come back without a command, as ``source.failover.rejoin`` allows."""

import json
import os
import shutil
import signal
import urllib.request
import uuid
from contextlib import ExitStack, closing, contextmanager

import pytest
import yaml
from click.testing import CliRunner
from support.failover.faults import promote_with_retry
from support.failover.healing import UNSEEN, decoded, leader_status, rejoin_of, wait_rejoin, with_table
from support.failover.rejoining import CHANGE, TABLE, assert_equal_replica, crash, rejoin, roles, write_errant
from support.failover.testbed import MARIADB, MYSQL, MYSQL_8_0

from kingbus_node.cli.app import main
from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.errors import Refused
from kingbus_node.dbserver.markers import PROVISION_LOCK
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER
from kingbus_node.demo.servers.managed import ADMIN_PASSWORD, ADMIN_USER
from kingbus_node.demo.servers.replication import status
from kingbus_node.demo.waiting import wait_until
from kingbus_node.util.addresses import Address

pytestmark = pytest.mark.timeout(600)


def set_rejoin(stage, mode):
    (node,) = stage.cluster.nodes
    stage.settings["failover"]["rejoin"] = mode
    (node.directory / "kingbus.yaml").write_text(yaml.safe_dump(node.configuration()))
    node.command("POST", "/v1/config/reload")


def command(node, *arguments, code=0):
    done = CliRunner().invoke(main, [*arguments, "--admin", f"http://127.0.0.1:{node.admin_port}"])
    assert done.exit_code == code, done.output
    return done.output


def metrics(node):
    with urllib.request.urlopen(f"http://127.0.0.1:{node.admin_port}/metrics") as response:
        return response.read().decode()


def wait_health(stage, text):
    wait_until(lambda: text in str(leader_status(stage).get("verdict")), 120, text, interval=0.1)


@contextmanager
def blocked_undo(stage, server):
    """Start a former source, and hold a lock on its errant row. Enter the context once its rewind waits for that."""
    stage.cut_off(server)
    server.start()
    with closing(server.connect()) as reader:
        reader.query("BEGIN")
        reader.query(f"SELECT * FROM {TABLE} WHERE id = 2 LOCK IN SHARE MODE")
        stage.heal()
        yield wait_for_undo(server)


def sessions(server, condition):
    return {number for (number,) in server.sql(f"SELECT ID FROM information_schema.PROCESSLIST WHERE {condition}")}


def wait_for_undo(server, other_than=frozenset()):
    """Wait until an automatic rewind waits for a row, and return its sessions that do."""
    waiting = f"INFO LIKE '%FOR UPDATE' AND USER = '{ADMIN_USER}'"
    return wait_until(lambda: sessions(server, waiting) - other_than, 120, "the undo to wait", interval=0.1)


def silence_leader(stage, old, undo):
    """Freeze the leader while the source sends it more than a socket holds, and check that the next one ends its dump
    and its `undo` on the former source, but no other session of the same accounts. Then kill it, and return it.
    """
    source, leader = stage.other(old), stage.cluster.wait_leader()
    source.sql("CREATE TABLE shop.large (id INT PRIMARY KEY, data LONGBLOB)")
    (dump,) = sessions(source, "COMMAND LIKE 'Binlog Dump%'")
    with (
        source.connect(user=REPLICATION_USER, password=REPLICATION_PASSWORD) as other_cluster,
        source.connect(user=ADMIN_USER, password=ADMIN_PASSWORD) as dba,
        ExitStack() as cleanup,
    ):
        other_cluster.query(f"DO GET_LOCK('kingbus.dump.{uuid.uuid4()}.0', 0)")
        dba.query(f"DO GET_LOCK('{PROVISION_LOCK}', 0)")
        leader.pause()
        cleanup.callback(leader.kill)
        cleanup.callback(os.killpg, leader.pid, signal.SIGKILL)  # frozen children would outlast their parent
        source.sql("INSERT INTO shop.large VALUES (1, REPEAT('x', 15000000))")
        wait_until(lambda: not sessions(source, f"ID = {dump}"), 20, "the dump to end before net_write_timeout")
        wait_for_undo(old, other_than=undo)
        other_cluster.query("DO 0")
        dba.query("DO 0")
    return leader


def test_next_leader_ends_the_dump_and_the_rewind_of_a_silent_one_on_mariadb(begin):
    stage = with_table(begin(MARIADB, rejoin="rewind"))
    old, _ = roles(stage)
    crash(stage, old, CHANGE)
    with blocked_undo(stage, old) as undo:
        silence_leader(stage, old, undo)
    wait_rejoin(stage, old, "rewound")
    assert_equal_replica(stage, old)


@pytest.mark.parametrize(
    "release", [MYSQL, *(pytest.param(one, marks=pytest.mark.long) for one in (MYSQL_8_0, MARIADB))]
)
def test_rewind_outlasts_its_leader_and_undoes_only_what_a_majority_has_saved(begin, release, tmp_path):
    stage = with_table(begin(release, rejoin="rewind"))
    old, _ = roles(stage)
    crash(stage, old, CHANGE)
    with blocked_undo(stage, old) as undo:
        wait_health(stage, "is rejoining: Kingbus is rewinding it")
        first = silence_leader(stage, old, undo)
        second = stage.cluster.wait_leader(among=stage.cluster.running)
        (third,) = (node for node in stage.cluster.running if node is not second)
        shutil.rmtree(third.data / "errant", ignore_errors=True)
        (third.data / "errant").touch()  # so it can store nothing

    wait_rejoin(stage, old, "failed", reason="on a majority of the nodes")
    assert int(old.value(UNSEEN)) == 1
    (third.data / "errant").unlink()
    wait_rejoin(stage, old, "rewound")
    assert_equal_replica(stage, old)

    first.start()
    (saved,) = wait_until(lambda: first.status(local=True)["saved_errant"], 60, "the former leader to catch up")
    assert (saved["server"], saved["transactions"], saved["archive"]) == (stage.name(old), 1, None)
    assert saved.get("may_be_seen", False) == (release == MARIADB)
    assert saved["nodes"] == sorted(node.name for node in (second, third))
    file, alert = tmp_path / "errant.binlog", f'kingbus_saved_errant_transactions{{id="{saved["id"]}",place="nodes"}} 1'
    next((second.data / "errant").glob("*.binlog")).write_bytes(b"damaged")
    for node in (first, second):
        command(node, "source", "errant", "fetch", saved["id"], "--file", str(file))
        assert "'unseen'" in decoded(old, file.read_bytes())
    assert f"kingbus source errant fetch {saved['id']}" in command(second, "status")
    assert alert in metrics(second)
    assert "no saved errant" in command(third, "source", "errant", "fetch", "../log", code=1)
    command(third, "source", "errant", "dismiss", "--all")
    assert alert not in metrics(third)
    assert json.loads(command(third, "source", "errant", "list", "-o", "json")) == [saved | {"dismissed": True}]

    # A refusal outlasts the leader too.
    new, _ = roles(stage)
    crash(stage, new, "CREATE TABLE shop.unseen (id INT PRIMARY KEY)")
    new.start()
    refused = wait_rejoin(stage, new, "refused")
    assert f"kingbus source rejoin {stage.name(new)} --rebuild --from {stage.name(old)}" in refused["advice"]
    command(first, "leader", "transfer")
    wait_health(stage, f"{stage.name(new)} cannot be rewound: ")
    wait_until(lambda: "rewind_refused 1" in metrics(stage.cluster.wait_leader()), 60, "the refusal's metric")
    assert wait_rejoin(stage, new, "refused") == refused


@pytest.mark.parametrize("release", [MARIADB, pytest.param(MYSQL, marks=pytest.mark.long)])
def test_clean_undoes_nothing_and_a_rewind_gives_way_to_a_promotion(begin, release, tmp_path):
    (bucket := tmp_path / "bucket").mkdir()
    (key := tmp_path / "key").write_text("ab" * 32)
    archive = {"url": f"file://{bucket}", "encryption": {"key_file": str(key)}}
    stage = with_table(begin(release, servers=3, nodes=1, rejoin="rewind", archive=archive))
    (node,), (first, second, third) = stage.cluster.nodes, stage.servers

    set_rejoin(stage, "clean")
    roles(stage)
    crash(stage, first)
    first.start()
    wait_rejoin(stage, first, "rejoined")
    assert_equal_replica(stage, first)

    crash(stage, second, CHANGE)
    second.start()
    assert "--rewind" in wait_rejoin(stage, second, "waiting", reason="source.failover.rejoin is clean")["advice"]
    second.kill()
    wait_rejoin(stage, second, "waiting", reason="it is down")
    set_rejoin(stage, "rewind")
    with blocked_undo(stage, second) as undo:
        promote_with_retry(stage, third)
        assert stage.wait_source() is third
        wait_until(lambda: not undo & sessions(second, "TRUE"), 30, "the ended process's session to be killed")
        set_rejoin(stage, "clean")  # the next attempt would wait for the row too, and keep the healer busy
        wait_rejoin(stage, first, "rejoined")
        set_rejoin(stage, "rewind")
        # What an administrator does to a server that has rejoined stays, while another one is rewound.
        write_errant(first, "STOP REPLICA", "RESET REPLICA ALL", CHANGE)
    wait_rejoin(stage, second, "rewound")
    assert [int(server.value(UNSEEN)) for server in (first, second)] == [1, 0]
    assert (status(first), rejoin_of(stage, first)["state"]) == (None, "rejoined")

    (saved,) = leader_status(stage)["saved_errant"]
    assert (saved["archive"], saved["nodes"]) == (archive["url"], [])
    assert [b"unseen" in part.read_bytes() for part in (bucket / "errant").iterdir()] == [False]
    command(node, "source", "errant", "fetch", saved["id"], "--file", str(file := tmp_path / "errant.binlog"))
    assert "'unseen'" in decoded(second, file.read_bytes())


@pytest.mark.long
def test_difference_that_another_run_has_found_is_a_refusal(begin):
    """A leader that loses its term before it has recorded the refusal leaves the same state as the command."""
    stage = with_table(begin(MARIADB, nodes=1, rejoin="rewind"))
    set_rejoin(stage, "manual")
    old, _ = roles(stage)
    crash(stage, old, CHANGE)
    old.start()
    write_errant(old, "SET sql_log_bin = 0", f"UPDATE {TABLE} SET count = 7 WHERE id = 1")
    assert rejoin(stage, old, "--rewind", code=3).fields["compared"] == "differs"
    set_rejoin(stage, "rewind")
    assert "--rebuild" in wait_rejoin(stage, old, "refused", reason="a comparison has found")["advice"]
    assert stage.rejoin(old, refused="it differs").action == "rebuilt"
    wait_rejoin(stage, old, "rejoined")
    assert_equal_replica(stage, old)


def test_rewind_sends_no_password_to_a_server_that_the_node_does_not_trust(pool, tmp_path):
    server = pool.server(MYSQL)
    server.sql("CREATE USER healer IDENTIFIED WITH caching_sha2_password BY 'secret'")
    (password := tmp_path / "password").write_text("secret")
    address = Address("127.0.0.1", server.port)
    settings = SourceSettings(endpoints=(address,), user="healer", password_file=password)
    with pytest.raises(Refused, match="cannot verify the server"):
        Login.of_node(settings).connect(address)
    Login.of_node(settings.model_copy(update={"public_key_file": server.public_key})).connect(address).close()
