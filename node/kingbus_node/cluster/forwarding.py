"""Forwards commands to the leader.

A command's name and arguments travel as JSON over an RPC stream, which every node has to every other beside Raft. The
result or rejection comes back unchanged. A forwarded command is never forwarded again, so that it cannot loop between
two nodes that each take the other for the leader.

Each command is tried once. `LeaderlessError` means that it was not started and can be retried. If the leader is lost
while running it, the outcome is unknown and it is not retried: a retry could undo a later command that has already been
reported as successful.

The leader writes an audit line for each forwarded command, in addition to the node that has received it.
"""

import contextlib
import hmac
import logging
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final, get_type_hints

from kingbus_node.api.problem_parts import decode_problem, encode_problem
from kingbus_node.api.typed_messages import decode_messages, encode_messages
from kingbus_node.cluster import rpc
from kingbus_node.cluster.cluster import Cluster
from kingbus_node.raft.errors import NotLeaderError, OutcomeUnknownError
from kingbus_node.util import audit, typed_json
from kingbus_node.util.adapters import adapter, to_json_value
from kingbus_node.util.audit import AuditEntry, Result
from kingbus_node.util.errors import CommandRejected, Rejection
from kingbus_node.util.older_texts import read_message
from kingbus_node.util.problems import AnyCause, Message, Problem, Text

logger = logging.getLogger(__name__)

_RESPONSE_GRACE: Final = 2.0
"""How long to keep waiting for a response after the leader has changed, as it does in a leadership transfer."""
_READABLE_TIMEOUT: Final = 5.0
"""How long to wait for a forwarded command's changes to become readable on this node."""


class LeaderlessError(CommandRejected):
    """The command was not started because no leader is available. It can be retried shortly."""

    def __init__(self, summary: Text, leader: str | None, *, cause: AnyCause = "") -> None:
        super().__init__(summary, Rejection.UNAVAILABLE, cause=cause, retryable=True, leader=leader)


class LeaderForwarder:
    """A thread-safe callable that runs a command on the leader, from any node.

    A command is a method with JSON arguments and an annotated return type. It raises NotLeaderError on a follower,
    OutcomeUnknownError if leadership is lost while it runs, and CommandRejected to reject the request.
    """

    def __init__(
        self,
        cluster: Cluster,
        stream: str,
        timeout: float,
        commands: Mapping[str, Callable[..., object]],
        proofs: Callable[[], Sequence[str]] | None,
        *,
        is_audited: bool = True,
    ) -> None:
        """Register `commands`, keyed by RPC name, for streams of the kind `stream`. `timeout` is seconds per command.

        `proofs` proves each valid admin token, this node's own first; a leader that has a token rejects others. It is
        None for commands that the admin token does not guard. `is_audited` is false for mere queries.
        """
        self._cluster = cluster
        self._stream = stream
        self._timeout = timeout
        self._proofs = proofs
        self._is_audited = is_audited
        self._commands = commands
        self._names = {command: name for name, command in commands.items()}
        self._return_types: dict[str, type[object]] = {
            name: get_type_hints(command)["return"] for name, command in self._commands.items()
        }
        rpc.register_with_sender(cluster, stream, self._handle)

    def __call__[**P, T](self, command: Callable[P, T], *arguments: P.args, **options: P.kwargs) -> T:
        """Run `command` on the leader, and return its result. Raises LeaderlessError or another CommandRejected."""
        name = self._names.get(command)
        if name is None:
            raise LookupError(f"the command {command!r} is not registered for forwarding")
        if not self._cluster.is_leader:
            return self._forward(name, arguments, options)  # type: ignore[return-value] # validated at run time
        with leadership_errors():
            return command(*arguments, **options)

    def _forward(self, name: str, arguments: tuple[object, ...], options: dict[str, object]) -> object:
        cluster = self._cluster
        leader = cluster.leader
        if leader is None:
            summary = "this command needs a leader, and this node knows of none"
            reason = cluster.waiting_for or cluster.suspended or ""
            if not cluster.cluster_id:  # not bootstrapped, so a retry would not help
                raise CommandRejected(summary, Rejection.UNAVAILABLE, cause=reason, leader=None)
            raise LeaderlessError(summary, None, cause=reason)
        request: list[object] = [name, arguments, options, next(iter(self._own_proofs()), "")]
        if (entry := audit.current()) is not None:
            request.append(typed_json.encode(entry))
        try:
            response = rpc.call_leader(cluster, self._stream, request, self._timeout, _LeaderChanged(cluster, leader))
        except rpc.NoResponseError as error:
            raise _leader_lost(Message(error)) from error
        except rpc.UnsupportedRequestError as error:
            raise CommandRejected(
                f"cannot forward the command to the leader {leader}, so send it there directly",
                Rejection.REMOTE_FAILED,
                cause=error,
                leader=leader,
            ) from error
        except rpc.RpcError as error:
            raise LeaderlessError(f"cannot forward the command to the leader {leader}", leader, cause=error) from error
        return self._result_of(name, response, leader)

    def _result_of(self, name: str, response: object, leader: str) -> object:
        """Return the result in the leader's response to the command `name`, or raise its rejection."""
        match response:
            case {"answer": plain, "index": int(index), **others}:
                self._cluster.wait_readable(index, time.monotonic() + _READABLE_TIMEOUT)
                result = decode_messages(others.get("typed", plain))
                return adapter(self._return_types[name]).validate_python(result)
            case {"declined": [int(kind), str(text), dict(extra)], **others}:
                problem = decode_problem(others.get("parts"), text) or Problem("", read_message(text))
                raise CommandRejected(
                    problem.summary, Rejection(kind), cause=problem.cause, advice=problem.advice, **extra
                )
            case {"leads": False, "begun": False}:
                raise LeaderlessError(f"{leader} is no longer the leader: try again", None)
            case {"leads": False}:
                raise _leader_lost(f"{leader} is no longer the leader")
            case _:
                raise CommandRejected(
                    f"cannot parse the response of {leader}: does it run another version?", Rejection.REMOTE_FAILED
                )

    def _handle(self, request: object, sender: str) -> object:
        match request:
            case [str(name), list(arguments), dict(options), str(proof), *extras] if name in self._commands:
                pass
            case _:
                return _declined(CommandRejected("the leader does not support this command", Rejection.UNSUPPORTED))
        if not self._cluster.is_leader:
            return {"leads": False, "begun": False}
        entry = _forwarded_entry(name, arguments, extras, sender)
        with audit.audited(entry) if self._is_audited else contextlib.nullcontext():
            return self._run(name, arguments, options, proof, entry)

    def _run(
        self, name: str, arguments: Sequence[object], options: Mapping[str, object], proof: str, entry: AuditEntry
    ) -> object:
        """Run a forwarded command, set the result of `entry`, and return the response."""
        try:
            self._check_proof(proof)
            result = self._commands[name](*arguments, **options)
        except NotLeaderError as error:
            has_begun = isinstance(error, OutcomeUnknownError)
            entry.result = Result.UNKNOWN if has_begun else Result.FAILED
            return {"leads": False, "begun": has_begun}
        except CommandRejected as rejection:
            entry.set_status(rejection.kind.value)
            return _declined(rejection)
        except Exception:  # an RPC boundary: log the error here, and still respond
            logger.exception("the forwarded command %s failed", name)
            return _declined(CommandRejected("the command failed on the leader: see its log", Rejection.INTERNAL))
        entry.result = Result.OK
        kind = self._return_types[name]
        plain = adapter(kind).dump_python(result, mode="json")
        typed = encode_messages(to_json_value(kind, result))
        return {"answer": plain, "typed": typed, "index": self._cluster.commit_index}

    def _own_proofs(self) -> Sequence[str]:
        return () if self._proofs is None else self._proofs()

    def _check_proof(self, proof: str) -> None:
        expected = self._own_proofs()
        if expected and not any(hmac.compare_digest(one.encode(), proof.encode(errors="replace")) for one in expected):
            raise CommandRejected(
                "the leader rejects commands from this node, whose admin token is different or missing: "
                "admin.token_file must be the same on all nodes",
                Rejection.FORBIDDEN,
            )


def _forwarded_entry(name: str, arguments: Sequence[object], extras: Sequence[object], sender: str) -> AuditEntry:
    """Return the audit entry in the `extras` of a request. For a node's own request, describe the RPC instead."""
    try:
        entry: AuditEntry = typed_json.decode(AuditEntry, extras[0])
    except IndexError, TypeError:
        entry = AuditEntry(name)
        entry.add_arguments({"values": arguments or None})
    entry.via = sender
    return entry


def _declined(rejection: CommandRejected) -> object:
    """Return the response for a rejection. 0.6.0 reads both forms."""
    declined = [rejection.kind.value, str(rejection), rejection.extra]
    return {"declined": declined, "parts": encode_problem(rejection.problem)}


class _LeaderChanged:
    """A callable that returns True once another node has been leader for a while, to stop waiting for a hung one."""

    def __init__(self, cluster: Cluster, leader: str) -> None:
        self._cluster = cluster
        self._leader = leader
        self._since: float | None = None

    def __call__(self) -> bool:
        now = time.monotonic()
        if self._cluster.leader in (None, self._leader):
            self._since = None
        elif self._since is None:
            self._since = now
        return self._since is not None and now - self._since > _RESPONSE_GRACE


@contextlib.contextmanager
def leadership_errors() -> Iterator[None]:
    """Translate the loss of leadership into LeaderlessError, or into CommandRejected if the outcome is unknown."""
    try:
        yield
    except OutcomeUnknownError as error:
        raise _leader_lost(Message(error)) from error
    except NotLeaderError as error:
        raise LeaderlessError(Message(error), error.leader) from error


def outcome_unknown(reason: Text) -> CommandRejected:
    """Return the error for a command that was started but whose outcome is unknown."""
    advice = "The command may have taken effect, or may still: check before you repeat it"
    return CommandRejected(reason, Rejection.REMOTE_FAILED, advice=advice)


def _leader_lost(reason: Text) -> CommandRejected:
    return outcome_unknown(Message("the leader was lost while it ran the command: ", reason))
