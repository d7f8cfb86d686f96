"""Compares two running servers under writes, and changes neither.

Whatever is equal on both, once they have all that the source had, is proven. A difference may only be a write that
one of them has seen first, so it counts only if it is seen again while the source cannot change the object.

`replica`      what `replicas verify` does before and after the comparison
`candidates`   runs that for each failover candidate
`compare`      the order of the steps
`servers`      the sessions, and snapshots on both servers at a position of the source
`survey`       reads everything once, without a lock, and collects the suspects
`definitions`  settles suspect definitions
`rows`         settles a table's suspect key ranges
`scope`, `accounts`, `verdict`  what to compare, the accounts that may differ, and the result
"""
