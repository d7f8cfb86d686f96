"""Drains a server of the failover test bed, and waits for its clients."""

from contextlib import closing

from support.failover.testbed import send_command

from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.demo.waiting import wait_until
from kingbus_node.util.addresses import Address


def drain(stage, server, **options):
    return send_command(stage.cluster.running[0], "POST", "/v1/source/drain", {"server": stage.name(server), **options})


def wait_for_writes(ledger):
    before = ledger.progress
    wait_until(lambda: ledger.progress > before + 3, 60, "every client to commit")


def session(server):
    return closing(DbaSession(Login("root"), Address("127.0.0.1", server.port), job=Job.DRAIN))
