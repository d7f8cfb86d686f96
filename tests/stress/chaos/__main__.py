"""Faults of a real cluster under load, one or two at a time, and after each the proof that nothing came of it.

``make chaos ARGS="--minutes 30 --seed 7 --flavor mariadb"``. The seed decides what is done in which order, and to
whom; how long things take is the machine's. In a round clients write, faults come and go, the cluster becomes whole.
Then what the clients were told is compared with the rows of a replica, all tables with the source's, and every node's
binlog files with the source's, byte for byte.
"""

from __future__ import annotations

import argparse
import itertools
import os
import random
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from datetime import UTC, datetime
from pathlib import Path

from support.servers.running import Say, own_pool, teller
from support.sites.sites import Sites

from kingbus_node.binlog.constants import Flavor
from stress.chaos.faults import FAULTS
from stress.chaos.play import deck, play, select
from stress.chaos.report import Round, Run, table, write_into
from stress.chaos.stage import Stage

_ROUNDS_OF_A_CLUSTER = 40  # then another one begins: binlogs get long, and comparing them, too


def main() -> int:
    """The command line; 1 when anything was wrong."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--minutes", type=float, default=10.0)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 20))
    parser.add_argument("--flavor", type=Flavor, choices=list(Flavor), default=Flavor.MYSQL)
    parser.add_argument("--nodes", type=int, choices=(3, 5), default=3)
    parser.add_argument("--only", default="", help="faults whose names hold this text, and no pairs")
    parser.add_argument("--rounds", type=int, help="play each fault this many times, instead of for --minutes")
    parser.add_argument("--kills", action="store_true", help="only kills, pauses and partitions, and no pairs")
    parser.add_argument("--report", type=Path, help="a file for the results, as JSON")
    parser.add_argument("--write", type=Path, help="play nothing: put the figures of REPORTS into this document")
    parser.add_argument("reports", type=Path, nargs="*")
    chosen = parser.parse_args()
    if chosen.write:
        write_into(chosen.write, [Run.read(path) for path in chosen.reports], list(FAULTS))
        return 0
    root = os.geteuid() == 0
    names = select(chosen.only, kills=chosen.kills, root=root)
    if not names:
        parser.error(f"no fault has {chosen.only!r} in its name; the faults are: {'; '.join(FAULTS)}")
    arguments = f"--minutes {chosen.minutes:g}" if chosen.rounds is None else f"--rounds {chosen.rounds}"
    arguments += f" --seed {chosen.seed} --flavor {chosen.flavor} --nodes {chosen.nodes}"
    arguments += " --kills" if chosen.kills else ""
    arguments += f' --only "{chosen.only}"' if chosen.only else ""
    begun = datetime.now(UTC).strftime("%Y-%m-%d %H:%M")
    run = Run(f"make chaos ARGS='{arguments}'", begun, str(chosen.flavor), chosen.nodes, chosen.seed)
    say = teller()
    say(run.command)
    for number in (signal.SIGTERM, signal.SIGINT):  # ends what was started, too
        signal.signal(number, signal.default_int_handler)
    begin = time.monotonic()
    dice = random.Random(chosen.seed)
    if not root:
        say("network namespaces can be made by root only: nodes are not cut off from one another")
    plan = deck(dice, names, pairs=not (chosen.only or chosen.kills or chosen.rounds))

    def is_over() -> bool:
        if chosen.rounds is None:
            return time.monotonic() >= begin + chosen.minutes * 60
        return len(run.rounds) >= chosen.rounds * len(names)

    while not is_over():
        for one in _rounds(plan, dice, chosen, say, is_over):
            run.rounds.append(one)
            run.seconds = time.monotonic() - begin
            if chosen.report:
                run.write(chosen.report)
    print(table([run], list(FAULTS)))
    return int(any(one.failure or one.verdict.wrong for one in run.rounds))


def _rounds(
    plan: Iterator[list[str]], dice: random.Random, chosen: argparse.Namespace, say: Say, is_over: Callable[[], bool]
) -> Iterator[Round]:
    """Those of one cluster, which a round that fails is the last of."""
    with ExitStack() as stack:
        pool = stack.enter_context(own_pool("chaos"))
        sites = stack.enter_context(Sites("abcdefg"[: chosen.nodes])) if os.geteuid() == 0 else None
        stage = Stage(pool, chosen.flavor, chosen.nodes, seed=dice.randrange(1 << 30), say=say, sites=sites)
        stack.callback(stage.close)
        for number, names in enumerate(itertools.islice(plan, _ROUNDS_OF_A_CLUSTER), 1):
            say(" + ".join(names))
            one = play(stage, names, number, dice)
            verdict = one.verdict
            say(
                f"    {verdict.acknowledged} acknowledged, {verdict.unknown} unknown, {verdict.refused} refused;"
                f" {verdict.lost} lost, {verdict.repeated} repeated, {verdict.differing} differing;"
                f" waits {one.usual_wait:.3f} s, at most {one.longest_wait:.2f} s"
            )
            yield one
            if one.failure or verdict.wrong:
                say("\n".join([one.failure, *verdict.examples]))
                _keep(stage, chosen.report, say)
                return
            if is_over():
                return


def _keep(stage: Stage, report: Path | None, say: Say) -> None:
    """What nodes and servers leave, for whoever looks for the cause."""
    kept = Path(tempfile.mkdtemp(prefix="failed-", dir=report.parent if report else None))
    shutil.copytree(
        stage.ensemble.source.folder.parent, kept, dirs_exist_ok=True, ignore=shutil.ignore_patterns("*.sock")
    )
    say(f"all files are in {kept}")


if __name__ == "__main__":
    sys.exit(main())
