"""``make bench-quick``: the single-node benchmarks, each compared with the same work without Kingbus.

``PYTHONPATH=tests python -m bench.quick [--small MB] [--rows MB]`` runs the scanner on synthetic streams
(`bench.scanner`), ingest against ``mysqlbinlog --raw`` (`bench.ingest`), and one raw reader against the source's own
dump (`bench.serve`). Ratios carry over to other machines better than absolute figures; both sides are measured in turn,
in the same run.
"""

import argparse
import os
import platform
import sys
from collections.abc import Sequence

from bench import ingest, scanner, serve


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description="Scanner, ingest and serving speed, beside the source's own.")
    parser.add_argument("--small", type=int, default=100, metavar="MB", help="binlog of small transactions")
    parser.add_argument("--rows", type=int, default=400, metavar="MB", help="binlog of big rows")
    options = parser.parse_args(arguments)
    load = os.getloadavg()[0]
    print(f"{platform.machine()}, {os.cpu_count()} cores, Python {platform.python_version()}, load average {load:.1f}")
    sizes = ["--small", str(options.small), "--rows", str(options.rows)]
    one_reader = ["--live", "0", "--readers", "1", "--tls", "off", "--rounds", "5", "--modes", "file", "gtid", "held"]
    for title, run in (
        ("scanner: packets, events, checksums, transaction boundaries", scanner.main),
        ("ingest: from a real MySQL, fsynced, beside mysqlbinlog --raw", lambda: ingest.main(sizes)),
        ("serving: one raw reader, beside the source's own dump", lambda: serve.main([*sizes, *one_reader])),
    ):
        print(f"\n{title}", flush=True)
        run()
    return 0


if __name__ == "__main__":
    sys.exit(main())
