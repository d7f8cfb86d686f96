"""Cleans up GTID sets that people paste. Stored data and SQL statements do not pass through here."""

import re
from typing import Final

FILE_POSITION: Final = re.compile(r"([^\s/:]+\.\d{1,18}):(\d{1,19})")
"""FILE:POSITION, which stands wherever a source without GTIDs has no set to give."""


def normalize_gtids(text: str) -> str:
    """Return a MySQL GTID set or a MariaDB position without what copying adds to it.

    That is quotes, empty items, white space around separators, and the literal ``\\n`` that ``mysql --batch`` and JSON
    print after each comma. White space inside a number stays, so that ``1-5 7`` is refused and not read as ``1-57``.
    """
    text = " ".join(re.sub(r"\\[rn]", " ", text).split())
    if len(text) > 1 and text[0] == text[-1] and text[0] in "'\"":
        text = text[1:-1]
    items = (re.sub(r" ?([:-]) ?", r"\1", item.strip()) for item in text.split(","))
    return ",".join(filter(None, items))
