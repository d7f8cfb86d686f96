"""A job must not take a standby for an ordinary cluster because its leader does not answer."""

from types import SimpleNamespace

import pytest

from kingbus_node.api.connection import AdminError
from kingbus_node.jobs.copies.logins import refuse_external_source
from kingbus_node.util.addresses import Address


def test_a_standby_without_a_leader_lets_no_server_pass():
    def status(*, local=False):
        if not local:
            raise AdminError("no leader")
        return SimpleNamespace(is_standby=True)

    context = SimpleNamespace(client=SimpleNamespace(status=status))
    with pytest.raises(AdminError, match="no leader"):
        refuse_external_source(context, Address("127.0.0.1", 3306))
