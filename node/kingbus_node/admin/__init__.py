"""The admin HTTP API, for the status page, probes, Prometheus and the CLI. Start at `routes` and `backend`.

`routes`             the route table, from which `server` and `openapi` are built
`command_handlers`   the HTTP handlers of commands and searches
`query_handlers`     the HTTP handlers that need no leader
`commands`           the commands, which any node accepts and the leader runs
`bodies`             the request bodies; `content_encoding` decompresses them once the request is authorized
`schemas`            the JSON schemas, under their published names
`auth`               checks the admin token and the read-only token
`request_audit`      writes the audit lines of HTTP requests
`status`             builds the views of members, replicas and binlogs
`health`             finds the problems that ``kingbus status`` reports
`peers`              merges the status of all nodes, and finds the problems that show only then
`problems`           formats errors as RFC 9457 problem details; it has nothing to do with the problems of the status
`responses`          writes JSON responses, with the commands in their texts as words if the client asks for that
`page`               serves the status page, ``page.html``
`metrics`            the Prometheus metrics; the alert rules and the dashboard are in ``deploy/monitoring/``
`archive_bootstrap`  bootstraps a cluster from an archive

The response types and the client are in `api`. Those of status and health are in `api.cluster`.

To add a problem to the status:

1. Add its code, with a docstring, to `api.problem_codes`, and pin it in
   ``tests/compatibility/data/problem-codes.txt``.
2. Yield a ``StatusProblem`` from a check in `health`, or in `peers` if it compares the responses of several nodes.
   A check in `health` sees one node's status, with only that node's replicas. Give ``nodes`` for a problem of that
   node: those of several nodes are merged if their summary and cause are the same. Build a command in its advice with
   ``suggest``. Call a new check from ``_problems``, whose order decides which problem becomes the summary.
3. Only if the status lacks the fact that you need: add a field with a default to `api.cluster` or a type that it uses,
   describe it in a docstring below it, and fill it in `backend`.
4. Add a case to ``tests/unit/admin/test_health.py``, and a line to ``CHANGELOG.md``.
5. Run ``make docs``, which lists the code in ``docs/reference/http.md``. After step 3, it also rewrites the recorded
   status in ``tests/unit/cli/outputs/``.

The CLI, the status page, the health metric and the operator show every problem, and need no change.

Tests: ``tests/unit/admin/`` with its fakes in ``tests/unit/admin/fakes.py``, and ``tests/integration/admin/``. Test a
command on a follower too.

- Status and health: ``tests/unit/admin/test_status.py``, ``tests/unit/admin/test_health.py``,
  ``tests/integration/admin/test_node_status.py``
- Metrics and alerts: ``tests/unit/admin/test_metrics.py``, ``tests/integration/admin/test_metrics_values.py``,
  ``tests/integration/admin/test_alerts.py``
- Audit lines: ``tests/unit/admin/test_audit.py``, ``tests/integration/admin/test_audit_lines.py``
- The read-only token: ``tests/unit/admin/test_read_token.py``
"""
