"""Replicas, drivers and CDC tools must read from a node what the source wrote.

`programs` builds the clients that are not written in Python, and `reading` runs them and compares their output with the
source. `support.manual.compatibility` records the results for docs/reference/compatibility.md.
"""
