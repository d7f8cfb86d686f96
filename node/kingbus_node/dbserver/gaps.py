"""The parts of a server that a dump lacks, although a copy has the right fingerprints without them."""

from typing import NamedTuple


class Gap(NamedTuple):
    """One such part. Without a `table`, it is in the whole `database`; without that, it may affect any."""

    text: str  # a clause for the user
    database: str = ""
    table: str = ""
