"""Binlogs for tests: synthetic events (`make`), and files that real servers wrote (`captured`)."""
