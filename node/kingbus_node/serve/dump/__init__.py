"""Binlog dumps to replicas. Start at `start` (the position) and `stream`; `live` serves those that have caught up."""
