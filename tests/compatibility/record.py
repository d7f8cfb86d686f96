"""Record the files in `data/` of the latest release, with its code and real servers.

The cluster's log has a promotion, a source switch and the sources' variables. One candidate has been compared and
takes reads, one is too full for more readers, and three may lack rows, each for another reason. The node that writes
the encrypted archive switches to another source too. A third cluster is a standby, and then takes over. `cluster/`,
the backups with their journals, and the log without GTIDs each have a tarball of their own.

    PYTHONPATH=tests .venv/bin/python -m compatibility.record

The files stand for what users have on disk. Record them once for a release, and never again to make a test pass.
"""

import json
import shutil
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace
from functools import partial
from http import HTTPStatus
from pathlib import Path

from support.commands import KINGBUS, run
from support.jobs.adding_replicas import address
from support.jobs.archives import wait_archived
from support.manual.reader import Reader
from support.manual.shell import Shell
from support.testbeds.chain import NO_GTIDS, Chain
from support.testbeds.fixtures import Pool
from support.testbeds.long_runs import temporary_pool
from support.workloads.workload import Workload

from compatibility.doubts import cause_doubt, compare, fail_at_a_lock, wait_marked
from compatibility.jobs import FILLED, LOADED, LOADING, REPLICATING, SERVERS, Site, run_until, write_config
from compatibility.observe import (
    MARIADB,
    MYSQL,
    TIMEOUT,
    binlog_digests,
    call,
    checksums,
    global_variables,
    local_status,
    query,
    server_health,
    verify_log,
    wait_read_route,
)
from compatibility.recording import (
    ARCHIVES,
    CANDIDATE_PORT,
    DOUBTED_PORT,
    FAILED_PORT,
    FOLLOWED_PORT,
    FULL_PORT,
    INSTALLED_PORT,
    SKIPPED_PORT,
    SOURCE_HOST,
    SOURCE_PORT,
    STANDBY_PORT,
    UTC,
    Manifest,
    archive_settings,
    nodes_without_gtids,
    pack,
    recorded_nodes,
    replace_in_scripts,
    standby_node,
    stored_metadata,
)
from compatibility.statements import capture
from compatibility.versions import LATEST, Version, VersionedNode, cluster_of, released_code, released_environment
from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.ports import ReservedPort
from kingbus_node.demo.servers.instance import REPLICATION_USER, Server, text
from kingbus_node.demo.servers.managed import START_FENCED, accounts
from kingbus_node.demo.servers.replication import Upstream, executed_gtids, replicate, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.store.cluster_role import ROLE_VARIABLE

_VARIABLES = ("auto_increment_offset", "lock_wait_timeout", "time_zone", "binlog_row_image", "autocommit")
_METADATA = ("filtered_replicas", "comparisons", "read_route", "lossy_boots", "quick_skips", "promotion_requesters")
_ROLE_METADATA = ("source_settings", "takeover", "finished_promotion", "server_ids", "events", "resting_events")


def record(pool: Pool) -> Manifest:
    """Write the data directories and both archives into the pool's directory."""
    options = {**START_FENCED[Flavor.MYSQL], **UTC, "bind-address": f"127.0.0.1,{SOURCE_HOST}"}
    options["performance-schema"] = "ON"  # for the error log, in which the leader finds a failed transaction
    ports = {1: SOURCE_PORT, 3: CANDIDATE_PORT, 4: DOUBTED_PORT, 5: FAILED_PORT, 6: SKIPPED_PORT, 7: FULL_PORT}
    servers = [
        pool.server(MYSQL, {**options, "server-id": number, "auto-increment-offset": number}, port)
        for number, port in ports.items()
    ]
    first, candidate, doubted, failed, skipped, full = servers
    first.sql(*accounts(first.binaries))
    for kind in ARCHIVES:
        (pool.directory / f"archive-{kind}").mkdir()
    nodes = recorded_nodes(first, pool.directory, Version.OLD, LATEST, servers)
    cluster = cluster_of(pool, first, nodes).start()
    for replica in servers[1:]:
        replicate(replica, Upstream(nodes[0].port))

    # A cluster has one archive, so a separate node writes the encrypted one.
    settings: dict[str, dict[str, object]] = {
        "source": {"server_id": 900_200, "semi_sync": False, "public_key_file": None, "get_public_key": True},
        "storage": {"segment_bytes": "64KiB"},
        "archive": archive_settings(pool.directory, "encrypted"),
    }
    encrypting = VersionedNode(first, pool.directory / "encrypting", Version.OLD, settings)
    cluster_of(pool, first, [encrypting]).start()

    def protection() -> dict[str, object]:
        return dict(call(cluster.wait_leader(), "GET", "/v1/source/primary")["protected"])

    def settle() -> None:
        for node in nodes:
            Chain(pool, workload, node).wait_node()
        wait_until(lambda: encrypting.executed_gtids() == nodes[0].executed_gtids(), TIMEOUT, "the separate node")
        wait_archived(cluster.wait_leader())
        wait_archived(encrypting)

    def write_binlog(*writes: Callable[[], None]) -> None:
        for write in writes:
            write()
        workload.flush_logs()
        settle()
        call(cluster.wait_leader(), "POST", "/v1/leader/transfer", {})  # entries of several terms
        settle()

    workload = Workload(first).create()
    write_binlog(workload.small, workload.changes, workload.documents, workload.column_types, workload.ddl)
    write_binlog(
        partial(workload.many_rows, 1_000), workload.xa, workload.savepoints, workload.tagged, workload.foreign_gtids
    )

    # A managed source may have no other readers.
    call(encrypting, "POST", "/v1/source/switch", {"endpoints": [f"127.0.0.1:{nodes[0].port}"]})
    wait_until(lambda: protection()["state"] == "protected", TIMEOUT, "protection", found=lambda: str(protection()))
    source = f"{SOURCE_HOST}:{CANDIDATE_PORT}"
    call(cluster.wait_leader(), "POST", "/v1/source/promote", {"to": source})
    workload = workload.at(candidate)
    write_binlog(workload.compressed, partial(workload.blobs, (0, 1, 200_000)), workload.statements)

    call(cluster.wait_leader(), "POST", "/v1/source/switch", {"endpoints": [source], "server_id": 900_099})
    write_binlog(workload.small)
    candidate.sql("SET GLOBAL lock_wait_timeout = 4321")  # a change, which the log stores apart from the source
    variables = dict(zip(_VARIABLES, global_variables(candidate.port, _VARIABLES), strict=True))
    wait_until(
        lambda: all(global_variables(node.port, _VARIABLES) == [*variables.values()] for node in nodes),
        TIMEOUT,
        "the nodes to have the changed variable",
        interval=0.5,
    )
    reader = f"{SOURCE_HOST}:{SOURCE_PORT}"
    compare(cluster.wait_leader(), reader)
    doubted.sql("SET GLOBAL sync_binlog = 0")  # the log then holds its start time
    cause_doubt(cluster.wait_leader(), doubted)
    fail_transaction(cluster.wait_leader(), candidate, failed, skipped)
    sessions = fill_connections(cluster.wait_leader(), full)
    wait_read_route(nodes, f"{SOURCE_HOST}:{DOUBTED_PORT}", takes_reads=False)
    wait_read_route(nodes, reader, takes_reads=True)
    workload.small()
    settle()

    for node in (*nodes, encrypting):
        node.check_version()
    leader = cluster.wait_leader()
    call(leader, "POST", "/v1/source/stop")  # the tests have no source
    manifest = Manifest(
        cluster_id=local_status(leader)["cluster_id"],
        incarnations={node.name: local_status(node)["disk"] for node in nodes},
        server_uuid=text(query(leader.port, "SELECT @@server_uuid")[0][0]),
        gtid_executed=executed_gtids(candidate),
        transactions=verify_log(leader)["transactions"],
        binlogs=binlog_digests(leader.port),
        tables=checksums(candidate),
        archive_objects={},
        source=source,
        variables=variables,
        encrypted_binlogs=binlog_digests(encrypting.port),
    )
    encrypting.stop()
    cluster.followers(leader)[0].kill()  # one directory needs crash recovery
    cluster.stop()
    sessions.close()
    objects = {kind: sum(map(Path.is_file, pool.directory.glob(f"archive-{kind}/**/*"))) for kind in ARCHIVES}
    metadata = stored_metadata(leader.data)
    return replace(manifest, archive_objects=objects, metadata={key: metadata[key] for key in _METADATA})


def record_roles(pool: Pool, manifest: Manifest) -> Manifest:
    """Write the data directory of a standby into the pool's directory, once in each of its roles."""
    followed = pool.server(MYSQL, {"server-id": 8, "event-scheduler": "ON"}, FOLLOWED_PORT)
    followed.sql("CREATE DATABASE shop", "CREATE EVENT shop.retired ON SCHEDULE AT '2037-01-01' DISABLE DO SELECT 1")
    followed.sql("SET sql_log_bin = 0", f"GRANT EVENT, PROCESS ON *.* TO {REPLICATION_USER}")
    own = pool.server(MYSQL, {**START_FENCED[Flavor.MYSQL], "server-id": 9}, STANDBY_PORT)
    own.sql("SET sql_log_bin = 0", *accounts(own.binaries))
    node = standby_node(own, pool.directory / "standby", Version.OLD, LATEST)
    pool.own(node)
    roles, metadata = {}, {}

    def role() -> str:
        return text(global_variables(node.port, [ROLE_VARIABLE])[0])

    def keep(name: str) -> None:
        wait_until(lambda: json.loads(role())["role"] == name, TIMEOUT, f"the role {name}", found=role)
        roles[name] = json.dumps({key: value for key, value in json.loads(role()).items() if key != "age"})
        node.check_version()
        node.stop()
        stored = stored_metadata(shutil.copytree(node.data, pool.directory / f"node-{name}" / "data"))
        metadata[name] = {key: stored[key] for key in _ROLE_METADATA if key in stored}

    node.start()
    replicate(own, Upstream(node.port))
    wait_caught_up(followed, own, TIMEOUT)
    wait_until(lambda: server_health(node, f"127.0.0.1:{own.port}").get("state") == "up", TIMEOUT, "a poll")
    comparison = {"identity": f"uuid:{text(own.value('SELECT @@server_uuid'))}", "seconds": 0, "equal": True}
    call(node, "POST", "/v1/source/comparisons", comparison)
    keep("standby")

    followed.sql("SET GLOBAL super_read_only = ON")
    node.start()
    take_over = partial(node.request, "POST", "/v1/source/take-over", {})  # refused until the node has polled
    wait_until(lambda: take_over()[0] == HTTPStatus.OK, TIMEOUT, "the takeover", interval=0.5, found=node.log_tail)
    own.sql("CREATE TABLE shop.orders (id INT PRIMARY KEY)")
    keep("primary")
    return replace(manifest, roles=roles, role_metadata=metadata)


def fail_transaction(leader: VersionedNode, source: Server, failed: Server, skipped: Server) -> None:
    """Let a transaction fail on two candidates. `failed` stays there, and `skipped` goes on between two polls."""
    source.sql("CREATE TABLE w.locked (n INT PRIMARY KEY)")
    for server in (failed, skipped):
        wait_caught_up(source, server, TIMEOUT)
        server.sql("STOP REPLICA SQL_THREAD")
    source.sql("INSERT INTO w.locked VALUES (1)")
    fail_at_a_lock(failed, "w.locked")
    wait_marked(leader, failed)

    leader.pause()
    fail_at_a_lock(skipped, "w.locked")
    skipped.sql("START REPLICA SQL_THREAD")
    wait_caught_up(source, skipped, TIMEOUT)
    leader.resume()
    wait_marked(leader, skipped)


def fill_connections(leader: VersionedNode, server: Server) -> ExitStack:
    """Open sessions until the leader sends no new readers to `server`. The caller closes them."""
    sessions = ExitStack()
    for _ in range(30):
        sessions.enter_context(closing(server.connect()))
    connected = int(server.sql("SHOW GLOBAL STATUS LIKE 'Threads_connected'")[0][1])
    server.sql(f"SET GLOBAL max_connections = {connected + 2}")
    wait_until(lambda: server_health(leader, f"{SOURCE_HOST}:{server.port}")["full"], TIMEOUT, "a full replica")
    return sessions


def record_directory(pool: Pool) -> None:
    """Record `cluster/`, the /etc of its one host, and the statements that prepared the source."""
    shell = Shell(pool.directory, pool.server(MARIADB, port=INSTALLED_PORT))
    reader = Reader(shell, db1=shell.source)
    reader.preamble = f"export PYTHONPATH={released_code(LATEST)}\n"
    try:
        with capture(shell.source, pool.directory / "source.json"):
            printed = reader.type("kingbus source prepare db1:3306\nkingbus setup node-1")
        reader.type(printed.rpartition(":\n\n")[2])
    finally:
        shell.end()
    replace_in_scripts(pool.directory, str(pool.directory), "<directory>")
    pack(LATEST, pool.directory, "cluster/**", "machines/*/etc/**", "source.json", kind="cluster")


def record_backup(pool: Pool, server_release: str) -> None:
    """Record a bucket with a dump and later binlogs, and what a spare and killed commands keep on their servers."""
    site, listen = Site(pool, server_release), ReservedPort()
    environment = released_environment(LATEST, site.environment)
    access = "--config", write_config(site.directory, server_release), "--defaults-file", site.login

    @contextmanager
    def new_server(name: str) -> Iterator[Server]:
        server = pool.server(server_release, SERVERS[server_release] | FILLED)
        with capture(server, site.directory / f"{name}.json", **site.names, listen=listen.number):
            yield server
        server.kill()

    for name, pattern in (("add-loading", LOADING), ("add-replicating", REPLICATING)):
        with new_server(name) as server:
            run_until(LATEST, server, pattern, site.arguments(server, *site.dumping()))
    created = run(*KINGBUS, "backup", "create", *access, "--from", address(site.source), "-o", "json", env=environment)
    site.source.sql("CALL shop.buy()", "FLUSH BINARY LOGS", "CALL shop.buy()")
    site.archive()
    site.node.stop()
    access += (f"--listen=127.0.0.1:{listen.number}",)
    for name, pattern in (("restore-loading", LOADED), ("restore-replicating", REPLICATING)):
        with new_server(name) as server:
            run_until(LATEST, server, pattern, ["restore", "--into", address(server), *access])
    with new_server("spare") as server:
        run(*KINGBUS, "backup", "verify", "--into", address(server), *access, env=environment)
    expected = {"backup": json.loads(created.stdout)["id"], "tables": checksums(site.source)}
    (site.directory / "expected.json").write_text(json.dumps(expected))
    pack(LATEST, site.directory, "bucket/**", "*.json", kind=f"backup-{server_release}")


def record_log_without_gtids(pool: Pool) -> None:
    """Record the data directories of a killed cluster, and the binlogs and the UUID of its source."""
    source = pool.server(MYSQL, NO_GTIDS, SOURCE_PORT)
    workload, nodes = Workload(source).create(), nodes_without_gtids(source, pool.directory, [Version.OLD] * 3)
    cluster_of(pool, source, nodes).start()
    workload.flush_logs()
    workload.small(5)
    for node in nodes:
        Chain(pool, workload, node).wait_node()
        node.check_version()
    pool.close()
    source.data.rename(pool.directory / "source")
    pack(LATEST, pool.directory, "node-*/data/**", "source/binlog.*", "source/auto.cnf", kind="without-gtids")


def main() -> None:
    with temporary_pool("recording") as pool:
        manifest = record_roles(pool, record(pool))
        pack(LATEST, pool.directory, "node-*/data/**/*", "archive-*/**/*")
    manifest.save(LATEST)
    backups = (partial(record_backup, server_release=name) for name in SERVERS)
    for recorder in (record_directory, record_log_without_gtids, *backups):
        with temporary_pool("recording") as pool:
            recorder(pool)


if __name__ == "__main__":
    main()
