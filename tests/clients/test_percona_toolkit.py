"""The manual's recipe for pt-table-checksum, with replicas behind a node."""

import shlex

import pytest
from support.manual.documents import blocks, statements
from support.testbeds.chain import Chain
from support.tools import percona
from support.workloads.workload import Workload

SECTION = ("docs/reference/replicas.md", "## Percona Toolkit")
DIFFERENCES_FOUND = 16


@pytest.mark.long
@pytest.mark.parametrize("release", ["mysql-8.0", "mariadb-10.11"])  # Debian's toolkit is older than MySQL 8.4
def test_pt_table_checksum_finds_a_difference_on_a_replica_behind_a_node(release, pool):
    server = pool.server(release)
    chain = Chain(pool, Workload(server).create(), pool.node(server))
    replica = chain.replica(release=release)
    (setup,) = statements(*SECTION)
    chain.source.sql(*(one.replace("h=replica-1.example,P=3306", f"h=127.0.0.1,P={replica.port}") for one in setup))
    chain.workload.small()
    chain.converge(replica)
    (command,) = blocks(*SECTION)
    source = f"h=127.0.0.1,P={chain.source.port},u=root"
    words = shlex.split(command.replace("--ask-pass h=db.example,u=percona", f"--databases=w {source}"))

    equal = percona.run(*words)
    assert equal.returncode == 0, equal.stdout + equal.stderr
    replica.sql("SET sql_log_bin = 0", "UPDATE w.rows_ SET t = 'drifted' LIMIT 1")
    drifted = percona.run(*words)
    assert drifted.returncode == DIFFERENCES_FOUND, drifted.stdout + drifted.stderr
