"""`make programs`: fetches every program that the tests run, so that no test has to download or initialise one."""

from __future__ import annotations

import os
import sys

from kingbus_node.demo.servers import releases
from kingbus_node.demo.servers.instance import data_template
from support.kube import binaries
from support.servers import minio, object_store
from support.tools import ToolMissing, browser, conda_python, haproxy, helm, percona, prometheus


def fetch_all() -> None:
    """Fetch what is not in the cache yet. Raises ToolMissing or ServerMissing."""
    for name in releases.RELEASES:
        data_template(releases.ensure(name, print))
    for fetch in (binaries.ensure, helm.ensure, object_store.program, minio.program, prometheus.ensure, haproxy.ensure):
        fetch()
    percona.ensure()
    for version in conda_python.VERSIONS:
        conda_python.ensure(version)
    if os.geteuid() == 0:  # only root can run it
        browser.ensure()


if __name__ == "__main__":
    try:
        fetch_all()
    except (ToolMissing, releases.ServerMissing) as error:
        sys.exit(str(error))
