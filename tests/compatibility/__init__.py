"""Compatibility of the working tree with earlier releases: stored data and the protocol between nodes."""
