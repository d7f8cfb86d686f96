"""Takes away the memory through which a node's readers share verified runs, for the mode `apart` of `bench.serve`.

If this directory is in PYTHONPATH, Python imports this module at startup. Real readers share nothing if they are
tens of megabytes apart, and fetching so much live for each of 16 readers takes longer than the whole benchmark.
"""

from functools import partialmethod

from kingbus_node.util.startup import limit_blas_threads


def _unshare() -> None:
    limit_blas_threads()
    from kingbus_node.store.shared_runs import SharedRuns  # loads numpy

    SharedRuns.__init__ = partialmethod(SharedRuns.__init__, max_bytes=0)  # type: ignore[method-assign,assignment]


_unshare()
