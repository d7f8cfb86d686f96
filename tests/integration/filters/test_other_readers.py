"""mysqlbinlog and SHOW BINLOG EVENTS give a filtered user only its tables, also from files that are only archived."""

from contextlib import closing
from random import Random

import pytest
from support.clients.raw import environment, remote
from support.commands import run
from support.filters.markers import marked_tables, occurring
from support.filters.model import random_filter
from support.filters.recording import readable, split_events
from support.filters.testbed import FilterTestbed, contents
from support.filters.workload import MarkedWorkload
from support.jobs.archives import TINY_STORAGE, wait_purged_locally
from support.testbeds.chain import SOURCE

from kingbus_node.binlog.constants import FIRST_POSITION, Flavor
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, connect
from kingbus_node.demo.servers.replication import executed_gtids

FILTER = random_filter(Random(0))
TABLES = {**FILTER.setting(), "trust_statements": True}
USERS = {"some": {"tables": TABLES}, "plain": {"tables": TABLES, "uncompress_events": True}}


@pytest.fixture(scope="module", params=[Flavor.MARIADB, pytest.param(Flavor.MYSQL, marks=pytest.mark.long)], ids=str)
def history(request, module_pool, module_directory):
    """Yield a testbed and the secrets of its workload, half of which is compressed. The oldest files are archived."""
    archive = {"url": f"file://{module_directory('bucket')}", "interval": "100ms"}
    settings = {"archive": archive, "storage": TINY_STORAGE}
    with closing(FilterTestbed(module_pool, SOURCE[request.param], USERS, settings=settings)) as testbed:
        workload = MarkedWorkload(testbed.source, [FILTER], seed=0).create()
        workload.write_round(FILTER)
        workload.compress()
        workload.write_round(FILTER)
        testbed.source.sql("FLUSH BINARY LOGS")
        testbed.wait_node()
        wait_purged_locally(testbed.node)
        yield testbed, workload.secrets


def mysqlbinlog(testbed, port, user, *arguments, gtid=False):
    command = [*remote(testbed.source.binaries, port, gtid=gtid), f"--user={user}", *arguments]
    return run(*command, "--to-last-log", testbed.source.binary_logs()[0], env=environment(), text=False).stdout


@pytest.mark.parametrize("user", USERS)
def test_raw_files_have_only_the_allowed_tables(history, user, tmp_path):
    testbed, secrets = history
    proxy = testbed.proxy()
    mysqlbinlog(testbed, proxy.port, user, "--raw", f"--result-file={tmp_path}/", gtid=user == "plain")
    files = sorted(tmp_path.iterdir())
    assert [file.name for file in files] == testbed.source.binary_logs()
    if user != "plain" and testbed.source.flavor is Flavor.MARIADB:
        # Fillers keep the positions. Later files have statements that are longer once they are rewritten.
        assert files[0].stat().st_size == int(testbed.source.sql("SHOW BINARY LOGS")[0][1])
    events = [event for file in files for event in split_events(file.read_bytes()[FIRST_POSITION:])]
    testbed.assert_received_only(readable(events), FILTER.allows, secrets)
    testbed.assert_received_only(proxy.received(), FILTER.allows, secrets)
    run(testbed.source.binaries.binlog, "--no-defaults", "--verify-binlog-checksum", f"--local-load={tmp_path}", *files)


def test_replayed_output_makes_exactly_the_allowed_tables(history, tmp_path):
    """The user has `uncompress_events`, because MariaDB cannot replay a compressed two-phase ALTER."""
    testbed, secrets = history
    source, target, proxy = testbed.source, testbed.replica({"local-infile": "ON"}).server, testbed.proxy()
    script = mysqlbinlog(testbed, proxy.port, "plain", f"--local-load={tmp_path}")
    client = source.binaries.binlog.with_name("mysql" if source.flavor is Flavor.MYSQL else "mariadb")
    login = ("--no-defaults", "--host=127.0.0.1", f"--port={target.port}", "--user=root")
    # MySQL's client would send each comment as a statement, which CREATE TABLE … SELECT does not allow in its replay.
    run(client, *login, "--binary-mode", "--local-infile", "--skip-comments", stdin=script, text=False)
    assert contents(target) == contents(source, FILTER.allows)
    if source.flavor is Flavor.MYSQL:  # MariaDB does not log an empty transaction
        assert executed_gtids(target) == executed_gtids(source)
    testbed.assert_received_only(proxy.received(), FILTER.allows, secrets)
    target.kill()


def test_show_binlog_events_has_no_text_of_hidden_tables(history):
    testbed, secrets = history

    def shown(user):
        proxy = testbed.proxy()
        with closing(connect(proxy.port, user=user, password=REPLICATION_PASSWORD)) as link, link.cursor() as cursor:
            cursor.connection.use_unicode = False  # a password hash is not UTF-8
            for file in testbed.source.binary_logs():
                assert cursor.execute(f"SHOW BINLOG EVENTS IN '{file}'") > 0
        return list(proxy.received())

    everything, filtered = shown("repl"), shown("some")
    assert {FILTER.allows(table) for table in marked_tables(everything)} == {True, False}
    assert occurring(secrets, everything)
    assert {FILTER.allows(table) for table in marked_tables(filtered)} == {True}
    assert occurring(secrets, filtered) == set()
