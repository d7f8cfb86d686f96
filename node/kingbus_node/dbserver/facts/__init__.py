"""One reader for each fact about a server. Each takes `Queries`, changes nothing, and returns a frozen value.

There is no snapshot of everything. The order of reads matters to some callers, and some statements hang while commits
wait for an acknowledgement, so each caller reads the facts that it needs.

Each module is named for its fact. For example, `commits` tells whether a server's commits finish, and `drain` has the
mark of a drained server.

Tests: ``tests/integration/dbserver/test_facts.py``.
"""
