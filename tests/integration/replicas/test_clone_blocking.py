"""A clone from server to server gives way to the donor's DDL."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from kingbus_node.dbserver.dba.errors import ContentionError
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.demo.waiting import wait_until
from kingbus_node.jobs.copies.clone import clone
from kingbus_node.jobs.copies.journal import Command
from kingbus_node.util.addresses import Address


def log_in(server):
    return closing(DbaSession(Login("root"), Address("127.0.0.1", server.port), job=Job.FILL))


@pytest.mark.long
def test_clone_between_servers_gives_way_to_an_index_build(pool):
    donor = pool.server("mysql-8.4", {"innodb-buffer-pool-size": "16M"})  # so that changed pages reach the files
    recipient = pool.server("mysql-8.4", {"performance-schema": "ON"})
    donor.sql(
        "CREATE DATABASE shop",
        "CREATE TABLE shop.t (id INT PRIMARY KEY AUTO_INCREMENT, n INT, data VARBINARY(4000))",
        "INSERT INTO shop.t (n, data) VALUES (1, REPEAT('x', 4000))",
        *["INSERT INTO shop.t (n, data) SELECT id, data FROM shop.t"] * 14,
    )
    recipient.sql(
        "INSTALL PLUGIN clone SONAME 'mysql_clone.so'",
        "SET GLOBAL clone_max_concurrency = 1, GLOBAL clone_max_data_bandwidth = 1",
    )

    def await_stage(stage):
        query = f"SELECT 1 FROM performance_schema.clone_progress WHERE STAGE = '{stage}' AND DATA > 0"
        wait_until(lambda: recipient.sql(query), 120, stage)

    with log_in(donor) as giving, log_in(recipient) as taking, ThreadPoolExecutor(1) as thread:
        copy = thread.submit(clone, giving, taking, Command.ADD, max_blocking_time=1)
        await_stage("FILE COPY")
        donor.sql("UPDATE shop.t SET n = n + 1")
        recipient.sql("SET GLOBAL clone_max_data_bandwidth = 15")
        await_stage("PAGE COPY")
        recipient.sql("SET GLOBAL clone_max_data_bandwidth = 2")
        donor.sql("ALTER TABLE shop.t ADD INDEX (n)")
        with pytest.raises(ContentionError, match="ADD INDEX"):
            copy.result()
