"""One way to the leader: what only it can do is done there, whichever node was told.

The order goes over a stream beside Raft, which every node has to every other: its name and arguments as JSON. What came
of it comes back as it was, the answer or the refusal. What was passed on once is not passed on again: two nodes that
each believe the other to be the leader must not play ball.

An order is tried once here. When nobody has begun it, `LeaderlessError` says so, and it may be given again. When the
leader was lost over it, nobody knows what became of it, and it is not repeated: somebody else may have ordered the
opposite meanwhile, and was told that it is done.
"""

from __future__ import annotations

import contextlib
import hmac
import logging
import time
from collections.abc import Callable, Iterable, Iterator
from http import HTTPStatus
from typing import Final, ParamSpec, TypeVar, get_type_hints

from kingbus_node.cluster import asking
from kingbus_node.cluster.cluster import Cluster
from kingbus_node.raft.errors import NotLeaderError, UndecidedError
from kingbus_node.util.adapters import adapter
from kingbus_node.util.declined import Declined

logger = logging.getLogger(__name__)

_LAST_WORD_SECONDS: Final = 2.0
"""How long an answer may come later than the news of another leader, which there is after a transfer, too."""
_FOLLOW_SECONDS: Final = 5.0
"""How long is waited for what the order has changed to be here, too."""

P = ParamSpec("P")
T = TypeVar("T")


class LeaderlessError(Declined):
    """Nobody leads who could have begun with it. It is worth another try in a moment."""

    def __init__(self, detail: str, leader: str | None) -> None:
        super().__init__(HTTPStatus.SERVICE_UNAVAILABLE, detail, later=True, leader=leader)


class ByLeader:
    """Call it with an order and its arguments, from any thread: on any node that comes to the same.

    An order is a method that raises NotLeaderError where this node does not lead, UndecidedError where it is lost over
    it, and Declined for people. Its arguments are JSON; its answer is of the type that it names.
    """

    def __init__(
        self,
        cluster: Cluster,
        stream: str,
        seconds: float,
        orders: Iterable[Callable[..., object]],
        proof: Callable[[], str] = lambda: "",
    ) -> None:
        """`stream`: of this name, between the nodes. `seconds`: how long another node is waited for. `proof`: of what
        people must know to give orders at this node; a leader that asks for something else, or more, refuses.
        """
        self._cluster = cluster
        self._stream = stream
        self._seconds = seconds
        self._proof = proof
        self._orders = {_name(order): order for order in orders}
        self._answers: dict[str, type[object]] = {
            name: get_type_hints(order)["return"] for name, order in self._orders.items()
        }
        asking.answer(cluster, stream, self._answer)

    def __call__(self, order: Callable[P, T], *arguments: P.args, **options: P.kwargs) -> T:
        """What the leader's `order` gives, or raises. LeaderlessError; Declined as well when it is lost over it."""
        name = _name(order)
        if name not in self._orders:
            raise LookupError(f"no node can pass on the order {name}: it was not named when this was made")
        if not self._cluster.is_leader:
            return self._pass_on(name, arguments, options)  # type: ignore[return-value] # as `order` says
        with leading():
            return order(*arguments, **options)

    def _pass_on(self, name: str, arguments: tuple[object, ...], options: dict[str, object]) -> object:
        cluster = self._cluster
        leader = cluster.leader
        if leader is None:
            why = cluster.waiting_for or cluster.suspended
            text = "there is no leader now, and only a leader can do this" + (f": {why}" if why else "")
            if not cluster.cluster_id:  # and there will be none
                raise Declined(HTTPStatus.SERVICE_UNAVAILABLE, text, leader=None)
            raise LeaderlessError(text, None)
        question = [name, arguments, options, self._proof()]
        try:
            told = asking.ask_leader(cluster, self._stream, question, self._seconds, _Loss(cluster, leader))
        except asking.UnfinishedError as error:
            raise _lost(str(error)) from error
        except asking.RefusedQuestionError as error:
            raise Declined(
                HTTPStatus.BAD_GATEWAY, f"only the leader {leader} can do this, ask it directly: {error}", leader=leader
            ) from error
        except asking.UnansweredError as error:
            raise LeaderlessError(f"only the leader {leader} can do this: {error}", leader) from error
        match told:
            case {"answer": answer, "index": int(index)}:
                cluster.wait_readable(index, time.monotonic() + _FOLLOW_SECONDS)
                return adapter(self._answers[name]).validate_python(answer)
            case {"declined": [int(status), str(text), dict(facts)]}:
                raise Declined(status, text, **facts)
            case {"leads": False, "begun": False}:
                raise LeaderlessError(f"{leader} is not the leader any more: try again", None)
            case {"leads": False}:
                raise _lost(f"{leader} is not the leader any more")
            case _:
                raise Declined(
                    HTTPStatus.BAD_GATEWAY, f"the answer of {leader} cannot be read: is its version another?"
                )

    def _answer(self, question: object) -> object:
        match question:
            case [str(name), list(arguments), dict(options), str(proof)] if name in self._orders:
                pass
            case _:
                return {"declined": [HTTPStatus.NOT_IMPLEMENTED, "the leader does not know this order", {}]}
        if not self._cluster.is_leader:
            return {"leads": False, "begun": False}
        try:
            self._check(proof)
            answer = self._orders[name](*arguments, **options)
        except NotLeaderError as error:
            return {"leads": False, "begun": isinstance(error, UndecidedError)}
        except Declined as refusal:
            return {"declined": [refusal.status, str(refusal), refusal.facts]}
        except Exception:  # the border between two nodes: logged here, and the other one gets an answer
            logger.exception("the order %s of another node failed", name)
            return {"declined": [HTTPStatus.INTERNAL_SERVER_ERROR, "the leader could not do it; its log says why", {}]}
        encoded = adapter(self._answers[name]).dump_python(answer, mode="json")
        return {"answer": encoded, "index": self._cluster.commit_index}

    def _check(self, proof: str) -> None:
        wanted = self._proof()
        if wanted and not hmac.compare_digest(wanted.encode(), proof.encode(errors="replace")):
            raise Declined(
                HTTPStatus.FORBIDDEN,
                "the leader takes no orders from this node, which has another admin token, or none: admin.token_file "
                "must be the same on all nodes",
            )


class _Loss:
    """Whether somebody else leads by now: a leader that hangs may keep us waiting for as long as it likes."""

    def __init__(self, cluster: Cluster, leader: str) -> None:
        self._cluster, self._leader = cluster, leader
        self._since: float | None = None

    def __call__(self) -> bool:
        now = time.monotonic()
        if self._cluster.leader in (None, self._leader):
            self._since = None
        elif self._since is None:
            self._since = now
        return self._since is not None and now - self._since > _LAST_WORD_SECONDS


@contextlib.contextmanager
def leading() -> Iterator[None]:
    """What an order raises when this node leads no more, for people. LeaderlessError."""
    try:
        yield
    except UndecidedError as error:
        raise _lost(str(error)) from error
    except NotLeaderError as error:
        raise LeaderlessError(str(error), error.leader) from error


def undecided(why: str) -> Declined:
    """It was begun, and nobody here knows what became of it."""
    return Declined(
        HTTPStatus.BAD_GATEWAY, f"{why}. It may have been carried out, or may be yet: look before you repeat it"
    )


def _lost(why: str) -> Declined:
    return undecided(f"the leader was lost over this: {why}")


def _name(order: Callable[..., object]) -> str:
    return order.__name__.strip("_")
