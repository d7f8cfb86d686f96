"""The manual's recipe for pt-online-schema-change, at the source and through a node."""

import shlex

import pytest
from support.clients import passthrough
from support.clients.passthrough import ONE_WORKER, PASSWORD, SOURCE_USER, USER
from support.manual.documents import blocks, statements
from support.testbeds.chain import Chain
from support.tools import percona
from support.workloads.workload import Workload


@pytest.mark.long
@pytest.mark.parametrize("release", ["mysql-8.0", "mariadb-10.11"])  # Debian's toolkit is older than MySQL 8.4
def test_pt_online_schema_change_alters_a_table_and_watches_a_replica_behind_a_node(release, pool):
    source = pool.server(release)
    chain = Chain(pool, Workload(source).create(), pool.node(source, ONE_WORKER))
    replica = chain.replica(release=release)
    passthrough.create_account(source)
    passthrough.enable(chain.node)
    (setup,) = statements("docs/reference/replicas.md", "## Percona Toolkit")
    source.sql(
        *(one.replace("h=replica-1.example,P=3306", f"h=127.0.0.1,P={replica.port}") for one in setup),
        f"CREATE USER {USER} IDENTIFIED BY '{PASSWORD}'",  # the tool uses one login everywhere
        f"GRANT ALL ON *.* TO {USER}, {SOURCE_USER}",
        "CREATE DATABASE shop",
        "CREATE TABLE shop.orders (id INT PRIMARY KEY)",
        "INSERT INTO shop.orders VALUES (1), (2)",
    )
    _, command = blocks("docs/tasks/change-a-schema.md", "## Run it")
    command = command.replace("\\\n", "")
    for server in (source, chain.node):
        chain.converge(replica)
        login = f"h=127.0.0.1,P={server.port},u={USER},p={PASSWORD}"
        done = percona.run(*shlex.split(command.replace("--ask-pass h=db.example,u=dba", login)))
        assert done.returncode == 0, done.stdout + done.stderr
        assert f"127.0.0.1:{replica.port}" in done.stdout
        chain.converge(replica)
        assert list(replica.sql("SELECT id, note FROM shop.orders ORDER BY id")) == [(1, None), (2, None)]
        source.sql("ALTER TABLE shop.orders DROP COLUMN note")
