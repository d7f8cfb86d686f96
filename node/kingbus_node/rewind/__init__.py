"""Undo a server's last transactions exactly, or refuse to: `kingbus source rejoin`."""
