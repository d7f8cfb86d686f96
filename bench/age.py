"""``make bench-age``: what commands cost on an archive of a year, compared with one of a tenth of that age.

The archive has an object every 10 seconds, a binlog file every 5 minutes, and a backup every day. A stand-in for S3
computes the objects on demand and counts the requests, so this reports CPU time, and no elapsed time.
"""

import argparse
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import closing

from bench.figures import figure
from support.jobs.aged_site import HOUR, AgedSite, Cost, utc
from support.jobs.old_archive import FILE_SECONDS, OBJECT_SECONDS, take_sample
from support.jobs.restoring_into import ArchivedSource
from support.testbeds.long_runs import progress_printer, temporary_pool

from kingbus_node.demo.servers.instance import Server

_RELEASE = "mysql-8.4"
_GROUPS = ("restore", "backup", "search", "node")
_BOUNDED = ("restore", "search")  # the commands whose requests and CPU time have targets


def _costs(site: AgedSite, empty: Server, groups: Sequence[str]) -> Iterator[tuple[str, Cost]]:
    archive = site.archive
    if "restore" in groups:
        middle = int(archive.backups[len(archive.backups) // 2].started) + 6 * HOUR
        yield "restore --dry-run to the end", site.restore(empty, "--dry-run")
        yield "restore --dry-run to the middle", site.restore(empty, "--dry-run", "--until", utc(middle))
    if "backup" in groups:
        yield "backup list", site.on_archive("backup", "list")
        yield "backup create", site.back_up()
    if "search" in groups:
        cost, objects = site.search_archive(HOUR), HOUR // OBJECT_SECONDS
        finding = cost._replace(requests=cost.requests - Counter(GET=objects))
        yield f"search of the archive's last hour, without one GET for each of its {objects} objects", finding
    if "node" in groups:
        yield "init --from-archive, until the node serves all old binlogs", site.bootstrap()
        site.write_recent_binlogs()
        yield "search of the cluster's last hour", site.search_cluster(archive.end + HOUR)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", nargs="+", choices=_GROUPS, default=_GROUPS, help="node takes most of the time")
    parser.add_argument("--days", type=int, default=365, help="the age of the older archive")
    parser.add_argument("--parts", type=int, default=8000, help="of each backup; 8000 stand for 33 GB")
    parser.add_argument("--directory", action="store_true", help="use file://, with 35 MB a day and 4 KB a part")
    args, log = parser.parse_args(), progress_printer()
    results: dict[str, list[Cost]] = {}
    with temporary_pool("age") as pool:
        origin, empty = ArchivedSource(pool, _RELEASE), pool.server(_RELEASE)
        sample = take_sample(origin)
        for days in (max(1, args.days // 10), args.days):
            files = days * 24 * HOUR // FILE_SECONDS
            log(f"{days} days, {files} binlog files")
            site = AgedSite(origin, sample, on_disk=args.directory, files=files, backups=days, parts=args.parts)
            with closing(site):
                for name, cost in _costs(site, empty, args.only):
                    requests = ", ".join(f"{count} {kind}" for kind, count in sorted(cost.requests.items()))
                    log(f"{name}: {requests or 'no requests'}, {cost.cpu_seconds:.1f} CPU s, {cost.megabytes:.0f} MB")
                    results.setdefault(name, []).append(cost)
    for name, (young, old) in results.items():
        figure(name, "peak memory", old.megabytes, 300, "MB", at_least=False)
        if name.startswith(_BOUNDED):
            for unit, limit, tenth, whole in (
                ("requests", 200, young.requests.total(), old.requests.total()),
                ("CPU seconds", 10, young.cpu_seconds, old.cpu_seconds),
            ):
                figure(name, f"{args.days} days", whole, limit, unit, at_least=False)
                if tenth:
                    figure(name, unit, whole / tenth, 2, "x a tenth of the age", at_least=False)


if __name__ == "__main__":
    main()
