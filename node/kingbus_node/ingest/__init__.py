"""Ingest: the leader replicates from the source, or switches to another source."""
