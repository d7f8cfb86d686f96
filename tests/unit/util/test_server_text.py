"""What is kept of a server's messages. ``integration/dbserver/test_server_text.py`` has those of real servers."""

import sys

import click
import pytest

from kingbus_node.cli.job import JobOptions
from kingbus_node.dbserver.errors import QueryError
from kingbus_node.util import logging_setup
from kingbus_node.util.server_text import cut_applier_error, cut_error, cut_receiver_error, without_keys

POINTER = " (the whole message is in that server's error log)"
WORKER = "Worker 2 failed executing transaction '3e11fa47-71ca:23' at source log b.000002, end_log_pos 9"


@pytest.mark.parametrize(
    ("code", "message", "cut"),
    [
        (1146, "Table 'shop.t' doesn't exist", "Table 'shop.t' doesn't exist"),
        (1062, "Duplicate entry 'a' for key 'b\n' for key 't.name'", "Duplicate entry '…' for key 't.name'"),
        (1062, "Duplicate entry 'cut off by the serv", "Duplicate entry '…' for key '…'"),
        (1146, "Table 'shop.t' doesn't exist: secret", "Table '…' doesn't exist"),
        (1644, "Unknown database 'secret'", "A trigger or a routine has signalled an error"),
        (
            1470,
            "String 'secret' is too long for MASTER_PASSWORD (should be no longer than 96)",
            "String '…' is too long for MASTER_PASSWORD (should be no longer than 96)",
        ),
        (1, "Can't create/write to file '/tmp/a' (Errcode: 13 \"secret\")", "Can't create/write to file '/tmp/a'"),
        (9999, "secret", "the server's message is left out, because it may quote data"),
    ],
)
def test_only_a_known_wording_is_kept(code, message, cut):
    assert cut_error(code, message) == cut


@pytest.mark.parametrize(
    ("code", "message", "cut"),
    [
        (
            1062,
            (
                "Error 'Duplicate entry 'a' for key 'k'' on query. Default database: 'shop'. Query: 'INSERT INTO log "
                "VALUES (\"Error 'x' for key 'secret'' on query. Default database: 'secret'. Query: \")'"
            ),
            "a statement in the database 'shop' failed: Duplicate entry '…' for key 'k'",
        ),
        (
            1062,
            (
                f"{WORKER}; Could not execute Write_rows event on table shop.t; Duplicate entry 'a' for key 't.k', "
                "Error_code: 1062; handler error HA_ERR_FOUND_DUPP_KEY; the event's source log b.000002, end_log_pos 9"
            ),
            (
                f"{WORKER}; Could not execute Write_rows event on table shop.t; Duplicate entry '…' for key 't.k'; the "
                "event's source log b.000002, end_log_pos 9"
            ),
        ),
        (
            1205,
            f"{WORKER}; a new form, with a secret",
            f"{WORKER}; Lock wait timeout exceeded; try restarting transaction",
        ),
    ],
)
def test_applier_error_keeps_the_transaction_the_table_and_the_key(code, message, cut):
    assert cut_applier_error(code, message) == cut + POINTER


def test_receiver_error_is_whole_only_if_its_number_is_known():
    refusal = "Got fatal error 1236 from source when reading data from binary log: 'it is purged'"
    assert cut_receiver_error(13114, refusal) == refusal
    assert "secret" not in cut_receiver_error(9999, "secret")


@pytest.mark.parametrize("difference", ["table d.t has other values", "table d.t has 1,001 rows instead of 1,000"])
def test_difference_loses_its_keys(difference):
    assert without_keys(f"{difference}, at mail = 'a@b', and in 2 more places") == difference


@pytest.mark.parametrize("is_terminal", [False, True])
def test_only_a_terminal_shows_a_message_that_was_left_out(is_terminal, monkeypatch):
    monkeypatch.setattr(logging_setup, "configure", lambda *_: None)
    monkeypatch.setattr(sys.stderr, "isatty", lambda: is_terminal)
    with pytest.raises(click.ClickException) as caught, JobOptions().running():
        raise QueryError(9999, "secret")
    assert "(error 9999)" in caught.value.message
    assert ("secret" in caught.value.message) == is_terminal
