"""Two clusters that change roles."""

import pytest
from support.failover.testbed import MARIADB, MYSQL, CommandRefused
from support.standby import Site, application_port, standby_section, wait_for_commits

from kingbus_node.demo.servers.compare import differences
from kingbus_node.demo.servers.managed import APPLICATION
from kingbus_node.demo.servers.replication import wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.demo.workload.ledger import Ledger

TAKE_OVER, HAND_OVER = "/v1/source/take-over", "/v1/source/hand-over"


def start_regions(pool, release, tmp_path, **options):
    """Start a cluster with a source and its standby. Each has the other one in ``source.standby``."""
    east = Site.start(pool, release, tmp_path / "east", number=1, **options)
    source, *candidates = east.servers
    wait_until(lambda: east.source() and not source.value("SELECT @@read_only"), 60, "a writable source")
    Ledger.create(source)
    source.sql("CREATE EVENT ledger.retired ON SCHEDULE AT '2037-01-01' DISABLE DO SELECT 1")
    east.replay_log(candidates, is_compared=False)
    west = Site.start(pool, release, tmp_path / "west", standby_section(tmp_path, east.ports), number=2, **options)
    west.replay_log()
    east.configure(standby=standby_section(tmp_path, west.ports))
    east.wait_protected()
    west.wait_ready()
    return east, west


@pytest.mark.parametrize(
    ("release", "changes"),
    [(MARIADB, 2), *(pytest.param(release, 10, marks=pytest.mark.long) for release in (MYSQL, MARIADB))],
)
def test_clusters_change_roles_without_losing_a_commit(request, pool, release, changes, tmp_path):
    primary, standby = start_regions(pool, release, tmp_path)
    servers = [*primary.servers, *standby.servers]

    # Some clients write to one server all the time, whatever its role.
    direct = [server.port for server in servers]
    with Ledger(application_port(request, [primary, standby]), APPLICATION, clients=2, direct=direct) as ledger:
        with pytest.raises(CommandRefused, match="still takes writes"):
            standby.post(TAKE_OVER)
        for _ in range(changes):
            wait_for_commits(ledger)
            primary.run("source", "hand-over")
            assert primary.post(HAND_OVER)["already_done"] is True
            assert (primary.source(), standby.source()) == (None, None)
            standby.post(TAKE_OVER)
            primary, standby = standby, primary
            assert ledger.lost_commits(primary.source()) == []
            primary.wait_protected()
            standby.wait_ready()
        wait_for_commits(ledger)

    source = primary.source()
    assert ledger.lost_commits(source) == []
    assert source.sql("SELECT * FROM information_schema.EVENTS WHERE STATUS = 'ENABLED'") == []
    for server in set(servers) - {source}:
        wait_caught_up(source, server)
        assert differences(source, server) == []
    for site in (primary, standby):
        site.wait(lambda status: status.verdict.state == "healthy", "a healthy cluster")


@pytest.mark.long
@pytest.mark.parametrize("release", [MYSQL, MARIADB])
def test_cluster_takes_its_source_back_and_the_other_then_refuses(request, pool, release, tmp_path):
    east, west = start_regions(pool, release, tmp_path)
    first = east.source()

    with Ledger(application_port(request, [east, west]), APPLICATION, clients=2) as ledger:
        wait_for_commits(ledger)
        east.post(HAND_OVER)
        east.post(TAKE_OVER, {"to": f"127.0.0.1:{first.port}"})
        with pytest.raises(CommandRefused, match="still takes writes"):
            west.post(TAKE_OVER)
        wait_for_commits(ledger)

    assert east.source() is first
    assert ledger.lost_commits(first) == []
    east.wait_protected()
    west.wait_ready()
    wait_caught_up(first, west.servers[0])
