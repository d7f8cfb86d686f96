"""Benchmark of the live path: semi-sync commits and replication lag at the end of the log."""
