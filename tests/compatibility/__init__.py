"""Compatibility of the working tree with the last release: stored data and the protocol between nodes."""
