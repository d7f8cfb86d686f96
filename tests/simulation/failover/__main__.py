"""Run the failover simulator for many seeds. A failing seed prints its history."""

import argparse
import gc
import sys
import time
from multiprocessing import Pool

from .scenario import run_seed


def main():
    parser = argparse.ArgumentParser(prog="python -m simulation.failover", description=__doc__)
    parser.add_argument("--seeds", type=int, default=1000, help="number of seeds")
    parser.add_argument("--first", type=int, default=0, help="first seed")
    parser.add_argument("--seed", type=int, help="run only this seed, and print its history")
    parser.add_argument("--jobs", type=int, default=1, help="number of processes")
    parser.add_argument("--stop", action="store_true", help="stop at the first failing seed")
    options = parser.parse_args()
    if options.seed is not None:
        print(result := run_seed(options.seed))
        return 1 if result.violation else 0
    seeds, started = range(options.first, options.first + options.seeds), time.monotonic()
    failed = switches = 0
    with Pool(options.jobs, gc.freeze) as pool:
        for done, result in enumerate(pool.imap(run_seed, seeds, chunksize=10), 1):
            switches += result.switches
            if result.violation:
                failed += 1
                print(f"{result}\n", flush=True)
                if options.stop:
                    break
            if done % 500 == 0 or done == len(seeds):
                seconds = time.monotonic() - started
                print(f"{done} seeds, {switches} changes of source, {failed} failed, {seconds:.0f} s", flush=True)
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
