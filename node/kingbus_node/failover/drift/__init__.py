"""Notices candidates that may lack rows, or have wrong ones.

`failover.observation` has the signs, and `doubts` enters them in the record of `cluster.filtered_replicas`. They come
from `failed_transactions`, `missing_databases`, `dbserver.managed.quick_skips` and
`dbserver.managed.repeated_transactions`. `parallel_guard` ends the unsafe parallel apply that
`failover.parallel_hazards` finds, where the setting is Kingbus's own.

Tests: ``tests/unit/failover/test_doubts.py``, ``tests/integration/failover/test_lived_in_servers.py``,
``tests/integration/failover/test_crashes_and_errors.py``, ``tests/integration/failover/test_unsafe_parallel_apply.py``.
"""
