"""An application that runs in a pod, where the kernel limits refusals by ICMP. On a node's own network it does not.

    python -c SOURCE HOST USER

It writes until its input is closed. Each line of its output is JSON: the time of each commit that ended a pause, and
last the confirmed entries.
"""

import json
import select
import sys
import time

from kingbus_node.demo.workload.ledger import Ledger

PAUSE = 0.5
"""Seconds without a commit that count as a pause."""
_TIMEOUT = 1.0
"""Seconds after which a client reconnects. A host without power closes no connection."""


def main(host: str, user: str) -> None:
    commits = 0
    committed_at = 0.0
    with Ledger(3306, user, clients=4, host=host, pause=0.02, timeout=_TIMEOUT) as ledger:
        while not select.select([sys.stdin], [], [], 0.005)[0]:
            if ledger.evidence["OK"] == commits:
                continue
            commits = ledger.evidence["OK"]
            now = time.time()
            if now - committed_at > PAUSE:
                print(json.dumps({"resumed_at": now}), flush=True)
            committed_at = now
    print(json.dumps({"confirmed": list(ledger.confirmed.items())}))


if __name__ == "__main__":
    main(*sys.argv[1:])
