"""The return of a cluster whose standby has taken over without it."""

import json
import os
from dataclasses import dataclass

import pytest
from support.failover.testbed import MARIADB, MYSQL, CommandRefused
from support.standby import Site, application_port, name, standby_section, wait_for_commits

from kingbus_node.demo.servers.compare import differences
from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.managed import APPLICATION
from kingbus_node.demo.servers.replication import executed_gtids, status, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.demo.workload.ledger import TABLE, Ledger

TAKE_OVER, HAND_OVER = "/v1/source/take-over", "/v1/source/hand-over"
BOTH = pytest.mark.parametrize("release", [MARIADB, MYSQL])


@dataclass
class Regions:
    """East is the primary until it is lost, and West takes over. Each has a DBA whom the other does not know."""

    east: Site
    west: Site
    old: Server  # East's source
    new: Server  # West's

    @classmethod
    def after_loss(cls, pool, release, directory, setup=(), **options) -> Regions:
        regions = cls.start(pool, release, directory, setup, **options)
        regions.east.cluster.kill()
        regions.take_over_without_east()
        regions.bring_east_back()
        return regions

    @classmethod
    def start(cls, pool, release, directory, setup=(), **options) -> Regions:
        east = Site.start(pool, release, directory / "east", number=1, **options)
        old, candidate = east.servers
        wait_writable(east)
        old.sql("CREATE DATABASE shop", "CREATE TABLE shop.orders (id INT PRIMARY KEY, item TEXT)")
        old.sql("INSERT INTO shop.orders VALUES (1, 'common'), (2, 'common')", *setup)
        east.replay_log([candidate], is_compared=False)
        section = standby_section(directory, east.ports)
        west = Site.start(pool, release, directory / "west", section, number=2, servers=1, **options)
        west.replay_log()
        east.configure(standby=standby_section(directory, west.ports))
        east.wait_protected()
        west.wait_ready()
        (new,) = west.servers
        wait_caught_up(old, new)
        for site in (east, west):
            add_dba(site)
        return cls(east, west, old, new)

    def take_over_without_east(self) -> None:
        self.west.wait(lambda found: found.source.state != "connected", "the loss of East")
        self.west.run("source", "take-over", "--accept-loss")
        insert(self.new, range(10, 20), "west")  # more than East will, and with the same keys

    def bring_east_back(self) -> None:
        self.east.cluster.start()
        wait_writable(self.east)

    def write_errant(self) -> None:
        insert(self.old, range(10, 12), "errant")
        self.old.sql("UPDATE shop.orders SET item = 'errant' WHERE id = 1")
        wait_caught_up(self.old, self.east.servers[1])

    @property
    def west_login(self) -> str:
        return f"--source-defaults-file={self.west.directory}/dba.cnf"

    def as_dba(self, *arguments, **options):
        """Run a command in East."""
        path = f"{self.old.binaries.dump.parent}{os.pathsep}{os.environ['PATH']}"
        login = f"--defaults-file={self.east.directory}/dba.cnf"
        return self.east.run(*arguments, login, cwd=self.east.directory, env=os.environ | {"PATH": path}, **options)

    def rewind(self, server, *options, **run_options):
        return self.as_dba("source", "rejoin", name(server), "--rewind", *options, **run_options)

    def rewind_and_compare(self, server):
        return self.rewind(server, f"--against={name(self.new)}", self.west_login)

    def assert_roles_can_change(self) -> None:
        self.change_roles()
        self.assert_servers_are_equal()

    def change_roles(self) -> None:
        """Check that East follows West, and let it take over again."""
        east, west = self.east, self.west
        insert(self.new, [30], "west")
        west.wait(lambda found: not found.takeover.late_gtids, "the end of the report of East's commits")
        east.wait_ready()
        east.wait(lambda found: found.verdict.state == "healthy", "a healthy standby")
        west.run("source", "hand-over")
        east.run("source", "take-over", name(self.old))
        insert(self.old, range(40, 45), "east")
        east.wait_protected()
        west.wait_ready()

    def assert_servers_are_equal(self) -> None:
        """Check also that no server has an errant row."""
        for server in (self.east.servers[1], self.new):
            wait_caught_up(self.old, server)
            assert differences(self.old, server) == []
        items = self.old.sql("SELECT item, COUNT(*) FROM shop.orders GROUP BY item ORDER BY item")
        assert items == [("common", 2), ("east", 5), ("west", 11)]


def wait_writable(site):
    source = site.servers[0]
    wait_until(lambda: site.source() and not source.value("SELECT @@read_only"), 60, "a writable source")


def add_dba(site):
    user = f"dba_{site.directory.name}"
    (site.directory / "dba.cnf").write_text(f"[client]\nuser = {user}\npassword = secret-of-{user}\n")
    for server in site.servers:
        statements = [
            f"CREATE USER {user} IDENTIFIED BY 'secret-of-{user}'",
            f"GRANT ALL ON *.* TO {user} WITH GRANT OPTION",
        ]
        if server.flavor.value == "mysql" and server.value("SELECT @@super_read_only"):
            statements = ["SET GLOBAL super_read_only = OFF", *statements, "SET GLOBAL super_read_only = ON"]
        server.sql("SET sql_log_bin = 0", *statements)


def insert(server, keys, item):
    server.sql(*(f"INSERT INTO shop.orders VALUES ({key}, '{item}')" for key in keys))


@pytest.mark.parametrize("release", [MARIADB, pytest.param(MYSQL, marks=pytest.mark.long)])
def test_errant_transactions_of_a_returned_region_are_saved_and_rewound(pool, release, tmp_path):
    regions = Regions.after_loss(pool, release, tmp_path)
    east, west = regions.east, regions.west
    candidate = east.servers[1]
    regions.write_errant()
    last = executed_gtids(regions.old).rpartition("-")[2]
    report = west.wait(lambda found: found.takeover.late_gtids.endswith(f"-{last}"), "the report of East's commits")
    errant = report.takeover.late_gtids
    with pytest.raises(CommandRefused, match="has taken over from"):
        west.post(HAND_OVER)

    dry_run = east.run("source", "hand-over", "--dry-run", check=False)
    assert (dry_run.returncode, errant in dry_run.stdout, east.source()) == (1, True, regions.old)
    fenced = east.run("source", "hand-over", check=False)
    assert (fenced.returncode, errant in fenced.stdout, east.source()) == (1, True, None)
    east.wait(lambda found: "hand-over --accept-loss" in str(found.verdict.text), "advice on the errant transactions")

    assert east.post(HAND_OVER, {"accept_loss": True, "dry_run": True})["errant_gtids"] == errant
    east.run("source", "hand-over", "--accept-loss")
    assert east.post(HAND_OVER, {"accept_loss": True})["already_done"] is True
    east.wait(lambda found: all(one.errant_gtids == errant for one in found.servers), "errant transactions")
    east.wait(lambda found: not any(one.takes_reads for one in found.servers), "an empty route for reads")
    wait_until(lambda: status(candidate).broken, 60, "an error for a reader with errant transactions")
    for server in east.servers:
        assert "found no difference" in regions.rewind_and_compare(server).stderr

    assert [b"errant" in file.read_bytes() for file in east.directory.glob("errant-*.binlog")] == [True, True]
    east.wait(lambda found: "source errant dismiss" in str(found.verdict.text), "a question about those commits")
    east.run("source", "errant", "dismiss", "--all")
    regions.assert_roles_can_change()


@pytest.mark.long
@BOTH
def test_region_is_lost_and_takes_over_again_under_writers(request, pool, release, tmp_path):
    regions = Regions.start(pool, release, tmp_path)
    east, west = regions.east, regions.west
    Ledger.create(regions.old)
    with Ledger(regions.old.port, APPLICATION, clients=2, timeout=2) as in_east:
        wait_for_commits(in_east)
        wait_caught_up(regions.old, regions.new)
        replicated = {row[0]: row[1] for row in regions.new.sql(f"SELECT list, MAX(entry) FROM {TABLE} GROUP BY list")}
        east.cluster.kill()
    regions.take_over_without_east()
    rows = regions.new.sql(f"SELECT list, MAX(entry), COUNT(*) FROM {TABLE} GROUP BY list")
    assert Ledger.compare(replicated, rows) == []

    regions.new.sql(f"DELETE FROM {TABLE}")  # the next clients begin their lists anew
    routed = [west]  # not East, while it is back and writable
    with Ledger(application_port(request, routed), APPLICATION, clients=2, pause=0.05) as ledger:
        wait_for_commits(ledger)
        regions.bring_east_back()
        regions.write_errant()
        east.run("source", "hand-over", "--accept-loss")
        routed.append(east)
        for server in east.servers:
            regions.rewind_and_compare(server)
        wait_for_commits(ledger)
        regions.change_roles()
        wait_for_commits(ledger)

    assert east.source() is regions.old
    assert ledger.lost_commits(regions.old) == []
    regions.assert_servers_are_equal()


@pytest.mark.long
@BOTH
def test_idle_region_returns_without_a_flag(pool, release, tmp_path):
    regions = Regions.after_loss(pool, release, tmp_path)

    assert json.loads(regions.east.run("source", "hand-over", "-o", "json").stdout)["errant_gtids"] == ""

    regions.assert_roles_can_change()


@pytest.mark.long
@BOTH
def test_leader_rewinds_every_server_and_leaves_the_comparison_to_the_user(pool, release, tmp_path):
    regions = Regions.after_loss(pool, release, tmp_path, failover={"rejoin": "rewind"})
    east = regions.east
    regions.write_errant()

    east.run("source", "hand-over", "--accept-loss")

    def awaits_comparison(found):
        return all(one.rejoin and "--against" in str(one.rejoin.advice) for one in found.servers)

    found = east.wait(awaits_comparison, "the rewinds")
    assert not found.standby.ready
    saved = json.loads(east.run("source", "errant", "list", "-o", "json").stdout)
    assert sorted(one["server"] for one in saved) == sorted(map(name, east.servers))
    for one in saved:
        regions.as_dba(
            "replicas", "verify", one["server"], "--clear-mark", f"--against={name(regions.new)}", regions.west_login
        )
        east.run("source", "errant", "dismiss", one["id"])
    regions.assert_roles_can_change()


@pytest.mark.long
@BOTH
def test_server_that_was_not_rewound_stays_in_doubt_once_its_gtids_are_used_again(pool, release, tmp_path):
    regions = Regions.after_loss(pool, release, tmp_path)
    east = regions.east
    candidate = east.servers[1]
    insert(regions.old, [20], "errant")  # no later transaction touches this row, so no applier stops at it
    wait_caught_up(regions.old, candidate)
    candidate.stop()
    east.run("source", "hand-over", "--accept-loss")
    regions.rewind_and_compare(regions.old)
    east.wait(lambda found: found.standby.ready, "a server that can take over")
    regions.west.run("source", "hand-over")
    east.run("source", "take-over")
    insert(regions.old, range(40, 50), "east")

    candidate.start()

    found = east.wait(lambda found: "a hand-over has discarded" in str(found.verdict.text), "the doubt")
    (returned,) = (one for one in found.servers if one.server == name(candidate))
    assert (returned.errant_gtids, returned.takes_reads) == ("", False)
    with pytest.raises(CommandRefused):
        east.post("/v1/source/promote", {"to": name(candidate)})


@pytest.mark.long
@BOTH
def test_servers_with_errant_ddl_are_rebuilt_from_the_other_region(pool, release, tmp_path):
    regions = Regions.after_loss(pool, release, tmp_path)
    regions.old.sql("ALTER TABLE shop.orders ADD COLUMN errant INT")
    wait_caught_up(regions.old, regions.east.servers[1])
    regions.east.run("source", "hand-over", "--accept-loss")

    for server in regions.east.servers:
        refused = regions.rewind(server, check=False)
        assert (refused.returncode, "--rebuild --from HOST:PORT" in refused.stderr) == (3, True)
        rebuild = "--rebuild", "--yes", f"--from={name(regions.new)}", regions.west_login
        regions.as_dba("source", "rejoin", name(server), *rebuild)

    regions.assert_roles_can_change()


@pytest.mark.long
def test_rewind_that_only_a_comparison_can_prove_waits_for_a_server_to_compare_with(pool, tmp_path):
    notes = "CREATE TABLE shop.notes (id INT PRIMARY KEY, FOREIGN KEY (id) REFERENCES orders (id) ON DELETE CASCADE)"
    regions = Regions.after_loss(pool, MARIADB, tmp_path, [notes], failover={"rejoin": "rewind"})
    east = regions.east
    regions.old.sql("DELETE FROM shop.orders WHERE id = 2")  # its cascade is in no binlog
    wait_caught_up(regions.old, east.servers[1])

    east.run("source", "hand-over", "--accept-loss")

    def is_refused(found):
        return all(one.rejoin and "--rewind --against" in str(one.rejoin.advice) for one in found.servers)

    east.wait(is_refused, "the refusal of both rewinds")
    refused = regions.rewind(regions.old, check=False)
    assert (refused.returncode, "--against" in refused.stderr) == (3, True)
    assert regions.old.value("SELECT COUNT(*) FROM shop.orders") == 1


@pytest.mark.long
def test_region_that_returns_after_a_purge_is_told_to_rebuild(pool, tmp_path):
    regions = Regions.after_loss(pool, MARIADB, tmp_path)
    east, west = regions.east, regions.west
    regions.write_errant()
    regions.new.sql("FLUSH BINARY LOGS")
    insert(regions.new, [20], "west")
    newest = regions.new.binary_logs()[-1]
    west.wait(lambda found: found.source.file == newest, "the new binlog")
    served = json.loads(west.run("binlogs", "list", "-o", "json").stdout)
    west.run("binlogs", "purge", "--to", served[-1]["name"], "--yes")

    assert "--rebuild --from HOST:PORT" in east.run("source", "hand-over", "--accept-loss").stdout

    rebuild = "--rebuild", "--yes", f"--from={name(regions.new)}", regions.west_login
    regions.as_dba("source", "rejoin", name(regions.old), *rebuild)
    insert(regions.new, [21], "west")
    wait_caught_up(regions.new, regions.old)
    assert differences(regions.new, regions.old) == []
