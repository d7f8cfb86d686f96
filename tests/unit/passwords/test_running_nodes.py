"""How a change of secrets asks the nodes for their readers."""

from types import SimpleNamespace

from kingbus_node.api.connection import NoResponseError
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.jobs.changes.passwords.nodes import RunningNodes, describe_readers


def stopped(**_options):
    raise NoResponseError("no answer")


def reader(name: str, host: str, *, connected: bool = True) -> SimpleNamespace:
    return SimpleNamespace(id=name, host=host, user="repl", connected=connected, old_password=False)


def readers_from(*statuses):
    clients = {str(number): SimpleNamespace(status=status, stale="") for number, status in enumerate(statuses)}
    deployment = SimpleNamespace(clients=lambda: clients, files=None)
    return RunningNodes(deployment, Observer(), force=False).readers()


def answering(*replicas):
    return lambda **_options: SimpleNamespace(leader="one", replicas=replicas, silent=())


def test_node_that_has_stopped_meanwhile_is_skipped():
    replica = reader("db2", "10.0.0.2:50001")
    assert readers_from(stopped, answering(replica)).known == [replica]


def test_reader_with_several_connections_counts_once():
    replicas = reader("cdc", "10.0.0.9:1"), reader("cdc", "10.0.0.9:2"), reader("db3", "[fd00::3]:3", connected=False)
    known = readers_from(answering(*replicas)).known
    assert (len(known), describe_readers(known)) == (2, "cdc from 10.0.0.9, db3 from fd00::3 (away)")
