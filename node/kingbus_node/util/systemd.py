"""Notifies systemd of state changes, as sd_notify(3) does: by a datagram to ``NOTIFY_SOCKET``."""

import contextlib
import os
import socket


def sd_notify(state: str) -> None:
    """Send a state such as ``READY=1``. Does nothing without a service manager."""
    address = os.environ.get("NOTIFY_SOCKET", "")
    if not address:
        return
    if address.startswith("@"):
        address = "\0" + address[1:]
    with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.connect(address)
        manager.send(state.encode())
