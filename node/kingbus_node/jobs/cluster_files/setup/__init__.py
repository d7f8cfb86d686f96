"""Writes the files of ``kingbus setup``, for clusters without Kubernetes.

Once `jobs.changes.setup` has checked the source, each host gets a directory with all that its node needs: the
configuration, the passwords, its own certificates and a systemd unit. Nothing is installed yet, so the DBA can review
the files. The DBA then runs ``cluster/install.sh`` to install and start the nodes, and sources ``cluster/env`` to point
the CLI at them.

`hosts`    the checks, and each host's directory
`scripts`  the shell scripts
`haproxy`  HAProxy's configuration, which routes applications to the servers

Tests: ``tests/integration/cli/test_setup.py``.

- HAProxy: ``tests/unit/admin/test_haproxy_routing.py``, ``tests/unit/cli/test_haproxy_file.py``
"""
