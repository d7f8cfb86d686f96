"""``python -m kingbus_node.demo.servers [NAME...]``: downloads servers into the cache."""

import sys
from collections.abc import Sequence

from kingbus_node.demo.servers.releases import RELEASES, ServerMissing, ensure


def _report(text: str) -> None:
    sys.stderr.write(text + "\n")


def main(arguments: Sequence[str] | None = None) -> int:
    """Download the named servers, or all by default, and report progress on stderr."""
    names = list(sys.argv[1:] if arguments is None else arguments) or list(RELEASES)
    if unknown := [name for name in names if name not in RELEASES]:
        sys.stderr.write(f"unknown server {unknown[0]!r}; expected one of {', '.join(RELEASES)}\n")
        return 2
    for name in names:
        try:
            ensure(name, _report)
        except ServerMissing as error:
            _report(str(error))
            return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
