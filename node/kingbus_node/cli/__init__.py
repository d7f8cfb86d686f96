"""The ``kingbus`` command line, which runs a node, administers a cluster, and runs the demo. Start at `app`.

Importing this package is fast and does not need the ``node`` extra. Each command imports its dependencies when it runs.

A command parses its options, calls the admin API or a function in `jobs`, and prints the result. Most commands are in
the module or package of their name, such as `restore` and `backup`.

`job`              builds a job's context from the options, and reports its errors
`options`          the options that several commands share
`examples`         an example for each command, for ``--help`` and the manual
`cluster`          ``init``, ``members`` and ``leader``
`health`           prints the problems in ``status``
`restore_into`     prints the plan and the result of ``restore --into``
`replicas_verify`  prints the result of ``replicas verify``
`source_errant`    ``source errant``: the transactions that automatic rewinds have saved
`drain`            ``source drain``, and the shutdown hook
`kubectl`          the plugin ``kubectl kingbus``

Tests: ``tests/unit/cli/``, ``tests/integration/cli/``.
"""

from kingbus_node.cli.app import main

__all__ = ["main"]
