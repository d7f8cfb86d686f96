"""Every connection that failover opens, to a server or to another node. The simulator supplies its own."""

from kingbus_node.cluster import rpc
from kingbus_node.dbserver.client.connection import brief_connection
from kingbus_node.dbserver.managed.connect import connect_admin
from kingbus_node.dbserver.managed.crashes import watch_session


class Connections:
    as_admin = staticmethod(connect_admin)
    as_reader = staticmethod(brief_connection)
    as_watcher = staticmethod(watch_session)
    call_node = staticmethod(rpc.call)
    answer_nodes = staticmethod(rpc.register)
