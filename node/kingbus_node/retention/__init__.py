"""Retention: decides which binlogs may be purged, and purges them."""
