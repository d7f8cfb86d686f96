"""The Raft loop's thread: races between link events, and commits on a full disk."""

import errno
import logging
import socket
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from support.single_node import start_single_member
from unit.store.samples import Source

from kingbus_node.cluster.cluster import Cluster
from kingbus_node.cluster.loop import Loop
from kingbus_node.cluster.status import RaftStatus
from kingbus_node.cluster.transport.hello import Hello, Purpose
from kingbus_node.cluster.transport.transport import NewLink
from kingbus_node.demo.waiting import wait_until
from kingbus_node.raft.core import Raft
from kingbus_node.raft.errors import DivergedError, OutdatedLogError
from kingbus_node.store.catalogue import Catalogue, FileInfo
from kingbus_node.store.log import Log

PEER = "z:1"


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    log = Log.open(tmp_path)
    cluster = start_single_member(log)
    yield cluster
    cluster.close()
    log.close()


class Peer:
    """A fake peer that holds the remote ends of a link's two connections."""

    def __init__(self, cluster: Cluster, number: int) -> None:
        control, self.control = socket.socketpair()
        bulk, self.bulk = socket.socketpair()
        for one in (control, bulk):
            one.setblocking(False)
        hello = Hello(Purpose.CONTROL, number, incarnation=7, sender=PEER, receiver="alone", name="z")
        ours = cluster._greeting(cluster._loop._raft, Purpose.CONTROL, number, PEER)
        self.connected = NewLink(hello, ours, number, control, bulk)

    def close(self) -> None:
        self.control.close()
        self.bulk.close()


def linked(loop: Loop, number: int) -> bool:
    link = loop.peers.links.get(PEER)
    return link is not None and link.number == number


def test_link_may_close_and_reconnect_in_one_loop_iteration(cluster: Cluster) -> None:
    loop: Loop = cluster._loop
    first, second = Peer(cluster, 1), Peer(cluster, 2)
    try:
        loop.inbox.call(lambda: loop.peers.add(first.connected))
        assert linked(loop, 1)

        def close_and_reconnect() -> None:  # in the loop's thread, so that it sees both events in its next round
            first.close()
            loop.inbox.post(lambda: loop.peers.add(second.connected))

        loop.inbox.call(close_and_reconnect)
        wait_until(lambda: linked(loop, 2), 30, "the second link")
        source = Source()
        assert cluster.leader_term().wait_committed(
            cluster.leader_term().propose([source.flavor(), source.file()]), time.monotonic() + 30
        )
    finally:
        first.close()
        second.close()


def test_commit_is_not_announced_while_enospc_hides_it_from_readers(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    source, tried = Source(), threading.Event()

    def full(_: Catalogue, __: FileInfo) -> None:
        tried.set()
        raise OSError(errno.ENOSPC, "No space left on device")

    heard: list[int] = []
    leader_term = cluster.leader_term()
    assert leader_term.wait_committed(leader_term.propose([source.flavor()]), time.monotonic() + 30)
    cluster.add_commit_listener(heard.append)
    with monkeypatch.context() as patch:
        patch.setattr(Catalogue, "put", full)
        index = leader_term.propose([source.file()])
        assert tried.wait(30)
        assert not leader_term.wait_committed(index, time.monotonic() + 0.2)
        assert heard == []
    assert leader_term.wait_committed(index, time.monotonic() + 30)
    wait_until(lambda: heard == [index], 30, "listeners to hear of it")


@pytest.mark.parametrize(("error", "tracebacks"), [(OutdatedLogError("old"), 0), (DivergedError("conflict"), 1)])
def test_only_an_unexpected_stop_logs_a_traceback(
    cluster: Cluster, caplog: pytest.LogCaptureFixture, error: Exception, tracebacks: int
) -> None:
    cluster._inbox.fail(error)
    wait_until(lambda: cluster.failure is error, 30, "Raft to stop")
    assert sum(record.exc_info is not None and record.exc_info[1] is error for record in caplog.records) == tracebacks


def test_requested_suspension_is_not_a_warning(cluster: Cluster, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    cluster.suspend("it is stopping")
    wait_until(lambda: cluster.suspended == "it is stopping", 30, "the suspension")
    levels = {record.getMessage(): record.levelname for record in caplog.records}
    assert levels["this node cannot be leader: it is stopping"] == "INFO"


def test_transfer_to_the_leader_succeeds_and_changes_nothing(cluster: Cluster) -> None:
    term = cluster.leader_term()
    for name in (cluster.name, cluster.address):
        assert cluster.membership.transfer(name, time.monotonic() + 30) == cluster.name
    assert cluster.leader_term() is term


def test_commits_publish_no_new_status(cluster: Cluster) -> None:
    source, leader_term, status = Source(), cluster.leader_term(), cluster._terms.status
    for entry in (source.flavor(), source.file()):
        assert leader_term.wait_committed(leader_term.propose([entry]), time.monotonic() + 30)
    assert cluster._terms.status is status
    assert status == cluster._loop.call(RaftStatus.of)


def test_other_threads_see_a_request_only_when_it_is_complete(cluster: Cluster) -> None:
    halfway, resume = threading.Event(), threading.Event()
    before = cluster.cluster_id

    def change_id(raft: Raft) -> None:
        raft.data_dir.set_cluster_id("halfway")
        halfway.set()
        assert resume.wait(30)
        raft.data_dir.set_cluster_id("complete")

    with ThreadPoolExecutor(1) as pool:
        request = pool.submit(cluster._loop.call, change_id)
        assert halfway.wait(30)
        meanwhile = cluster.cluster_id
        resume.set()
        request.result(30)
    assert (meanwhile, cluster.cluster_id) == (before, "complete")
