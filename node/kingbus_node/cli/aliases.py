"""The commands of ``kingbus source`` that ``kingbus failover`` offers too."""

from collections.abc import Sequence
from typing import Final

FAILOVER_ALIASES: Final = {"status": "primary", "promote": "promote", "drain": "drain", "rejoin": "rejoin"}
"""For each alias under ``failover``, the name of its original under ``source``."""


def resolve_alias(words: Sequence[str]) -> list[str]:
    """Return a command line with the original command in the place of an alias."""
    match words:
        case ["failover", name, *rest] if name in FAILOVER_ALIASES:
            return ["source", FAILOVER_ALIASES[name], *rest]
        case _:
            return list(words)
