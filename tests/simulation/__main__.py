"""Run the simulator for many seeds. A failing seed prints its fault schedule and the command that replays it."""

import argparse
import logging
import sys
import time
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass

from .checks import ViolationError
from .mutations import MUTATIONS
from .seeded_run import SeededRun
from .world import Rules


@dataclass(frozen=True, slots=True)
class SeedResult:
    """The result of one seed: the violation and fault schedule, if it failed, and how much was committed."""

    seed: int
    violation: str | None
    schedule: list[str]
    entries: int
    transactions: int
    cancelled: int


def run_seed(seed: int, mutation: str | None = None) -> SeedResult:
    """Run one seed."""
    run = SeededRun(seed, MUTATIONS[mutation].rules if mutation else Rules())
    message = None
    try:
        run.run()
    except ViolationError as violation:
        message = str(violation)
    ledger = run.world.ledger
    schedule = run.world.schedule if message is not None else []
    return SeedResult(seed, message, schedule, ledger.length, ledger.transactions.done, ledger.transactions.cancelled)


def run_stories(core: str) -> int:
    """Print every story as it runs on the given Raft core, and return how many have a violation."""
    from .pysyncobj_runner import PysyncobjRunner  # a development-only dependency
    from .story_runner import STORIES, StoryRunner

    broken = 0
    for story in STORIES:
        runner = PysyncobjRunner() if core == "pysyncobj" else StoryRunner()
        text = runner.run(story.read_text())
        print(f"{story.stem}\n\n{text}\n")
        broken += "VIOLATION" in text
    print(f"{len(STORIES)} stories, {broken} with a violation")
    return broken


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.simulation", description=__doc__)
    parser.add_argument("--seeds", type=int, default=1000, help="number of seeds")
    parser.add_argument("--first", type=int, default=0, help="first seed")
    parser.add_argument("--seed", type=int, help="run only this seed, and print every step")
    parser.add_argument("--jobs", type=int, default=1, help="number of processes")
    parser.add_argument("--without", choices=sorted(MUTATIONS), help="switch off this rule")
    parser.add_argument("--core", choices=["kingbus", "pysyncobj"], help="run the stories instead, on this Raft core")
    parser.add_argument("--stop", action="store_true", help="stop at the first failing seed")
    arguments = parser.parse_args()
    if arguments.core is not None:
        return run_stories(arguments.core)
    if arguments.seed is not None:
        rules = MUTATIONS[arguments.without].rules if arguments.without else Rules()
        SeededRun(arguments.seed, rules, trace=print).run()
        print("no violation")
        return 0
    logging.disable(logging.CRITICAL)
    started = time.monotonic()
    seeds = range(arguments.first, arguments.first + arguments.seeds)
    failed = done = committed = transactions = cancelled = 0

    def summary() -> str:
        seconds = time.monotonic() - started
        return (
            f"{done} seeds, {committed} entries committed, {transactions} transactions of a source, {cancelled} cut, "
            f"{failed} failed, {seconds:.0f} s"
        )

    with ProcessPoolExecutor(arguments.jobs) as pool:
        for result in pool.map(run_seed, seeds, [arguments.without] * len(seeds), chunksize=4):
            done += 1
            committed += result.entries
            transactions += result.transactions
            cancelled += result.cancelled
            if result.violation is not None:
                failed += 1
                print(f"seed {result.seed}: {result.violation}")
                if not arguments.without:
                    print("\n".join(result.schedule))
                    print(f"replay it with: python -m tests.simulation --seed {result.seed}", flush=True)
                if arguments.stop:
                    pool.shutdown(cancel_futures=True)
                    break
            if done % 500 == 0:
                print(summary(), flush=True)
    print(summary())
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
