"""Binlog dumps to replicas. `start` finds the position, `stream` sends events, and `live` serves caught-up dumps."""
