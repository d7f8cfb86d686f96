"""A problem keeps its parts, and its commands stay typed, until it is rendered for a reader."""

import pickle

import pytest

from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.errors import QueryError
from kingbus_node.util.older_texts import read_message
from kingbus_node.util.problems import Message, Problem, ProblemError
from kingbus_node.util.suggestions import FOR_PLUGIN, suggest

STATUS = suggest("status")


@pytest.mark.parametrize(
    ("cause", "advice", "expected"),
    [
        ("", "", "it failed"),
        ("the disk is full", "", "it failed: the disk is full"),
        ("the disk is full", "Free some space", "it failed: the disk is full. Free some space"),
        ("", Message("see ", STATUS), "it failed: see `kingbus status`"),
        (Problem("inner", "no space", advice="Free some"), "", "it failed: no space. Free some"),
    ],
)
def test_problem_is_one_line(cause, advice, expected):
    assert str(Problem("code", "it failed", cause, advice)) == expected


def test_advice_after_a_list_has_a_line_of_its_own():
    problem = Problem("code", "db1 is down\ndb2 is down", advice="Start them")
    assert str(problem).splitlines() == ["db1 is down", "db2 is down", "Start them"]


def test_command_stays_typed_inside_another_error():
    inner = OperationError("db1 is the source", Reason.IN_USE, advice=Message("See ", STATUS))
    outer = OperationError("cannot retire db1", Reason.LOGIN, cause=inner)
    assert outer.problem.cause.code == Reason.IN_USE
    assert Message("Error: ", outer).commands == [STATUS]
    assert (
        outer.problem.message.render(FOR_PLUGIN) == "cannot retire db1: db1 is the source. See `kubectl kingbus status`"
    )


def test_text_that_looks_like_a_command_stays_text():
    message = Message("Duplicate entry '`kingbus status`': see ", STATUS)
    assert message.render(FOR_PLUGIN) == "Duplicate entry '`kingbus status`': see `kubectl kingbus status`"


def test_editing_the_text_leaves_the_commands():
    assert Message("status: ", STATUS).edit_text(str.upper).parts == ("STATUS: ", STATUS)


@pytest.mark.parametrize(
    ("text", "commands"),
    [
        ("see `kingbus status`, or `ls`", [STATUS]),
        ("run `kingbus source rejoin '[::1]:3306'`", [suggest("source rejoin", "[::1]:3306")]),
        ("run `kingbus replicas forget 'a`b'`", [suggest("replicas forget", "a`b")]),
        ("run `kingbus status | head`", []),
        ("run `kingbus 'status`", []),
        ("run `kingbus  `", []),
    ],
)
def test_stored_text_keeps_its_characters_and_gets_its_commands_back(text, commands):
    message = Message(read_message(text))
    assert (message, message.commands) == (text, commands)


def test_join_keeps_commands():
    joined = Message.join("; ", ["a", Message("run ", STATUS), 3])
    assert joined.parts == ("a; run ", STATUS, "; 3")
    assert not Message.join("; ", [])


def test_error_reaches_another_process_whatever_its_cause():
    error = ProblemError("cannot read", cause=QueryError(1045, "denied"), advice=Message("See ", STATUS))
    copy = pickle.loads(pickle.dumps(error))  # noqa: S301
    assert copy.problem == error.problem
    assert str(copy) == str(error)
    assert Message(copy).commands == [STATUS]
