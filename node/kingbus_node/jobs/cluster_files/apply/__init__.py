"""Brings a cluster's files to its nodes: ``kingbus config apply``, and the last step of every routine change."""
