"""Raft clusters on this machine, with a network that tests can partition."""
