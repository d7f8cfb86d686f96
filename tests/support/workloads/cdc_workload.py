"""The part of the workload that every CDC library can read."""

from kingbus_node.binlog.constants import Flavor
from support.testbeds.chain import Chain

SEPARATE_KINDS = ("xa", "compressed", "tagged", "compressed_events")
"""Kinds of data that are tested separately.

With XA, the rows of a rolled-back branch are in the binlog, so no reader ends up with the source's rows. Not every
reader supports the other kinds, and once a source has seen a tag, all its later files contain it.
"""


def write_common_kinds(chain: Chain) -> None:
    """Write one round of all kinds that every reader supports."""
    for name, kind in chain.workload.kinds().items():
        if name not in SEPARATE_KINDS:
            kind()


def source_name(chain: Chain) -> str:
    """Return the source's name in the compatibility table."""
    version = chain.source.binaries.version
    return ("MySQL " if chain.source.flavor is Flavor.MYSQL else "MariaDB ") + version.partition("-")[0]
