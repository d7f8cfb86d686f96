"""The queue through which other threads reach the owner of the Raft core."""

import select
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from kingbus_node.cluster.inbox import Inbox


def await_request(inbox):
    poll = select.poll()
    poll.register(inbox.fd, select.POLLIN)
    assert poll.poll(30_000)


def test_owner_runs_the_request_and_caller_gets_its_outcome() -> None:
    inbox = Inbox()
    with ThreadPoolExecutor(1) as pool:
        result = pool.submit(inbox.call, threading.current_thread)
        await_request(inbox)
        inbox.run()
        assert result.result() is threading.current_thread()
        failure = pool.submit(inbox.call, lambda: 1 // 0)
        await_request(inbox)
        inbox.run()
        with pytest.raises(ZeroDivisionError):
            failure.result()
    inbox.close()


def test_request_posted_during_a_round_waits_for_the_next() -> None:
    inbox, done = Inbox(), []
    inbox.post(lambda: inbox.post(lambda: done.append("later")))
    inbox.post(lambda: done.append("first"))
    inbox.run()
    assert done == ["first"]
    inbox.run()
    assert done == ["first", "later"]
    inbox.close()


def test_no_caller_waits_for_a_loop_that_has_ended() -> None:
    inbox = Inbox()
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(inbox.call, lambda: "queued")
        await_request(inbox)
        inbox.close()
        assert waiting.result(30) == "queued"
        assert pool.submit(inbox.call, lambda: "late").result(30) == "late"
