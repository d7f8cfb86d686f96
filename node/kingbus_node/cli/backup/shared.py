"""The job context and the JSON fields that the ``kingbus backup`` commands share."""

import contextlib
from collections.abc import Iterator
from dataclasses import asdict
from typing import Final

from kingbus_node.cli.job import JobOptions
from kingbus_node.util.signals import interruptible
lazy from kingbus_node.archive.backups import Backup
lazy from kingbus_node.jobs.context import JobContext

AGAIN: Final = "Run the same command again to start over"


@contextlib.contextmanager
def running(job: JobOptions) -> Iterator[JobContext]:
    """Yield the context of a job that blocks in reads, and so needs an exception to stop at SIGTERM or Ctrl-C."""
    with job.running(again=AGAIN, script=False) as context, interruptible():
        yield context


def manifest_fields(made: Backup) -> dict[str, object]:
    return {**asdict(made), "kind": made.kind.value, "flavor": made.flavor.value}
