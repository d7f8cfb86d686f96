"""Fetches the programs that the tests run, so that no test has to download or initialise one.

`make programs` fetches all of them. With ``--quick``, it fetches only those of `make test`.
"""

import os
import sys

from kingbus_node.demo.servers import releases
from kingbus_node.demo.servers.instance import data_template
from support.kube import binaries
from support.object_stores import azurite, minio, object_store
from support.testbeds.chain import SOURCE
from support.tools import (
    ToolMissing,
    browser,
    conda_python,
    galera,
    haproxy,
    helm,
    mariadb_backup,
    mysqld_exporter,
    percona,
    prometheus,
)


def fetch_quick() -> None:
    """Fetch what the tests in quick.txt need and the cache lacks. Raises ToolMissing or ServerMissing."""
    for name in SOURCE.values():
        data_template(releases.ensure(name, print))
    for fetch in (binaries.ensure, helm.ensure, helm.ensure_4, haproxy.ensure):
        fetch()
    haproxy.ensure(haproxy.OLDEST)


def fetch_all() -> None:
    """Fetch everything that the cache lacks. Raises ToolMissing or ServerMissing."""
    fetch_quick()
    for name in releases.RELEASES:
        data_template(releases.ensure(name, print))
    for fetch in (
        object_store.program,
        minio.program,
        azurite.command,
        prometheus.ensure,
        mysqld_exporter.ensure,
        percona.ensure,
        mariadb_backup.ensure,
        galera.ensure,
        conda_python.ensure,
    ):
        fetch()
    if os.geteuid() == 0:  # only root can run it
        browser.ensure()


if __name__ == "__main__":
    try:
        (fetch_quick if sys.argv[1:] == ["--quick"] else fetch_all)()
    except (ToolMissing, releases.ServerMissing) as error:
        sys.exit(str(error))
