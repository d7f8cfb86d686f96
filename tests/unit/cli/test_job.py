"""How the commands that change a server report an interruption."""

import signal

import click
import pytest

from kingbus_node.cli.job import JobOptions
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.util import logging_setup


@pytest.mark.parametrize(("signals", "reason"), [((), Reason.LOAD), ((signal.SIGINT,), Reason.INTERRUPTED)])
def test_tool_that_fails_after_ctrl_c_counts_as_interrupted(monkeypatch, signals, reason):
    monkeypatch.setattr(logging_setup, "configure", lambda *_: None)  # it would outlast this test

    def command():
        with JobOptions().running("db1:3306"):
            for number in signals:
                signal.raise_signal(number)
            raise OperationError("mysqldump was killed by signal 2", Reason.LOAD)

    with pytest.raises(click.ClickException) as failure:
        command()
    assert failure.value.__cause__.reason is reason
