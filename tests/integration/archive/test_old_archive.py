"""What commands cost on an old archive, in requests. ``make bench-age`` also measures CPU time and memory."""

import json
from contextlib import closing

import pytest
from support.jobs.aged_site import HOUR, AgedSite, utc
from support.jobs.old_archive import FILE_SECONDS, TABLE, take_sample
from support.jobs.restoring_into import ArchivedSource

from kingbus_node.demo.servers.replication import executed_gtids

RELEASE = "mysql-8.4"


@pytest.fixture(scope="module")
def aged(module_pool):
    """Return a function that opens an `AgedSite`."""
    origin = ArchivedSource(module_pool, RELEASE)
    sample = take_sample(origin)
    return lambda **options: closing(AgedSite(origin, sample, **options))


@pytest.mark.long
def test_generated_archive_verifies_and_restores(aged, module_pool):
    with aged(files=3, backups=1, parts=3, on_disk=True) as site:
        assert "no problems" in site.on_archive("archive", "verify").output
        site.restore(server := module_pool.server(RELEASE))
        assert executed_gtids(server) == site.archive.gtids_at(site.archive.end)


@pytest.mark.long
def test_requests_of_a_plan_a_backup_and_a_search_do_not_grow_with_age(aged, module_pool):
    empty = module_pool.server(RELEASE)

    def requests(days: int) -> dict[str, int]:
        with aged(files=days * 24 * HOUR // FILE_SECONDS, backups=days, parts=2000) as site:
            backups = site.archive.backups
            newest = site.restore(empty, "--dry-run")
            middle = site.restore(empty, "--dry-run", "--until", utc(int(backups[days // 2].started) + HOUR))
            search = site.search_archive(FILE_SECONDS)
            assert backups[-1].id in newest.output
            assert backups[days // 2].id in middle.output
            assert len(json.loads(search.output)) == FILE_SECONDS - 2  # the header and the ROTATE take a second each
            costs = {"newest": newest, "middle": middle, "search": search, "backup": site.back_up()}
            return {name: cost.requests.total() for name, cost in costs.items()}

    tenth, year = requests(36), requests(365)
    assert all(year[name] <= min(200, 2 * tenth[name]) for name in year), (tenth, year)


@pytest.mark.long
def test_node_from_an_old_archive_downloads_only_what_a_job_reads(aged, tmp_path):
    with aged(files=1200, backups=1) as site:
        archive = site.archive
        assert site.bootstrap().requests.total() < archive.files + 400
        site.write_recent_binlogs()

        recent = site.search_cluster(archive.end + HOUR + 1)
        assert len(json.loads(recent.output)) == 60  # from more files than one listing has
        idle = site.search_cluster(archive.end + 2 * HOUR + 1)
        assert json.loads(idle.output) == []
        assert (recent.requests + idle.requests)["GET"] < 20  # the uploader has some of its own

        old = archive.start + 100 * FILE_SECONDS + 100
        gtid = archive.gtids_at(old).replace(":1-", ":")
        for command in (
            ("search", "--table", TABLE, "--time", utc(old), "--until", utc(old + 1)),
            ("export", "--gtids", gtid, "--to", str(tmp_path)),
        ):
            cost = site.on_node("binlogs", *command, "-o", "json")
            assert gtid in cost.output
            assert cost.requests.total() < 400
