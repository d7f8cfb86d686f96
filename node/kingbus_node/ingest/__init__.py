"""Ingest: the leader replicates from the source (start at `manager`), or switches to another one (`switch`)."""
