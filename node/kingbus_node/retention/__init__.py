"""Retention: decides which binlogs may be purged (start at `policy`), and purges them (`controller`)."""
