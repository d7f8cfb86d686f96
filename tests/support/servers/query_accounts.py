"""The account on a source that `kingbus users add --query-as` creates, for tests whose nodes have no `cluster/`."""

from contextlib import contextmanager
from pathlib import Path

from kingbus_node.binlog.filtering.tables import TableFilter
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.jobs.changes.prepare.sessions import open_servers
from kingbus_node.jobs.changes.users.source_account import SourceAccount
from kingbus_node.jobs.cluster_files.files import NodeAccount
from kingbus_node.util.addresses import Address


@contextmanager
def source_account(source, user, password, *, login=None, candidates=(), is_new=False):
    first, *others = (Address("127.0.0.1", server.port) for server in (source, *candidates))
    with open_servers([first], login or Login("root"), Observer(), failover=False) as (plan,):
        yield SourceAccount(plan, NodeAccount(user, password.encode(), Path("unused"), is_new), others)


def set_up_account(source, user, password, tables=None, **options):
    """Create the account or change its grants, for a value of `tables`. Return the tables that they leave out."""
    parsed = tables and TableFilter.parse(tables)
    with source_account(source, user, password, **options) as account:
        gaps = account.plan(parsed)
        account.create()
        assert account.find_leak(parsed) is None
        return gaps
