"""Takes processes out of the region as a power cut would: they stop, and no packet reaches or leaves their sockets."""

import os
import re
import signal
import subprocess
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from typing import Final

_TABLE: Final = "ip lost_site"
_OWNER: Final = re.compile(r"pid=(\d+)")
_IPV4: Final = re.compile(r"127\.\d+\.\d+\.\d+")


class LostSite:
    """Process groups that are about to be lost. Finding their sockets takes a moment, so create it before the fault."""

    def __init__(self, groups: Collection[int]) -> None:
        self._groups = groups
        sockets = ", ".join(sorted(set(_local_addresses(groups))))
        self._rules = f"""
            table {_TABLE} {{
                chain input {{
                    type filter hook input priority 0
                    ip daddr . tcp dport {{ {sockets} }} drop
                    ip saddr . tcp sport {{ {sockets} }} drop
                }}
            }}
        """

    @contextmanager
    def dark(self) -> Iterator[None]:
        """Stop the processes and drop their packets. They stay stopped after the block, for their owner to kill."""
        for group in self._groups:
            os.killpg(group, signal.SIGSTOP)
        _run_nft(self._rules)
        try:
            yield
        finally:
            _run_nft(f"delete table {_TABLE}")


def _local_addresses(groups: Collection[int]) -> Iterator[str]:
    """Yield the local address of each TCP socket of the process groups, in the syntax of nft."""
    listing = subprocess.run(["ss", "-Htanp"], capture_output=True, text=True, check=True).stdout
    for line in listing.splitlines():
        with suppress(ProcessLookupError):
            if (owner := _OWNER.search(line)) and os.getpgid(int(owner[1])) in groups:
                host, _, port = line.split()[3].rpartition(":")
                found = _IPV4.search(host)  # a server that listens on all addresses is reached at 127.0.0.1
                yield f"{found[0] if found else '127.0.0.1'} . {port}"


def _run_nft(commands: str) -> None:
    subprocess.run(["nft", "-f", "-"], input=commands, text=True, check=True)
