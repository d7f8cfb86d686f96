"""Routine changes to a running cluster: its servers, candidates, users and passwords.

Most of these changes have two halves that must agree: accounts and settings on the database servers, and the files that
the nodes read. A job compares both with the wanted state, and changes them in an order that is safe to interrupt. For
example, a password is stored before any account has it. `jobs.cluster_files` then brings the files to the nodes.

`prepare`           ``source prepare``
`setup`             ``setup``
`apply`             ``config apply``
`candidates`        ``candidates add``, ``tune`` and ``retire``, and ``failover off``
`users`             ``users add`` and ``remove``
`passwords`         ``passwords rotate`` and ``discard``
`drain`             ``source drain``, when the leader cannot do it
`install_plugin`    ``source install-plugin``, with `jobs.copies.plugins`
`restore_accounts`  ``source restore-accounts``

Tests: ``tests/integration/cli/test_setup.py``, ``tests/integration/cli/test_config_apply.py``,
``tests/integration/failover/test_drain.py``, ``tests/integration/prepare/test_plugins.py``. The packages name their
own.
"""
