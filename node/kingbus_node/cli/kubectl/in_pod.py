"""The program of a Job that the plugin follows: runs a ``kingbus`` command, and marks its lines in the pod's log.

A log has only one stream. So the standard output is marked, as are messages to the plugin. Both marks are control
characters, which commands escape in a server's text. Plugins of other releases rely on the marks and the arguments.
"""

import argparse
import io
import json
import math
import secrets
import sys
from collections.abc import Buffer, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

import click

from kingbus_node.cli import main as kingbus
from kingbus_node.cli.job import ADAPT, ask
from kingbus_node.cli.kubectl.arguments import LOGIN_DIR, OUTPUT, REPORT, parse
from kingbus_node.cli.kubectl.external_servers import withheld_from
from kingbus_node.cli.typed import TYPED
from kingbus_node.util.addresses import Address
from kingbus_node.util.signals import interruptible
from kingbus_node.util.waiting import wait_until
lazy from kingbus_node.dbserver.dba.errors import OperationError, Reason
lazy from kingbus_node.dbserver.dba.login import DEFAULT_LOGIN, ON_KUBERNETES, Login, UnknownLogin
lazy from kingbus_node.dbserver.errors import ServerError
lazy from kingbus_node.jobs.context import JobContext
lazy from kingbus_node.store.errors import StoreError

_POLL_INTERVAL: Final = 0.2
_ANSWER_TIMEOUT: Final = 3600.0  # seconds; until then, an undo keeps other undos out


class _MarkedOutput(io.RawIOBase):
    """Writes whole lines to the standard error, which keeps the order of the two streams."""

    _rest = b""

    def writable(self) -> bool:
        return True

    def write(self, data: Buffer) -> int:
        *lines, self._rest = (self._rest + bytes(data)).split(b"\n")
        sys.stderr.buffer.writelines(OUTPUT + line + b"\n" for line in lines)
        sys.stderr.buffer.flush()
        return len(bytes(data))


def main(arguments: Sequence[str]) -> int:
    """Run the command after ``--``, and return its exit code."""
    parser = argparse.ArgumentParser()
    parser.add_argument("--check", action="store_true", help="only check that this release has the command's options")
    parser.add_argument("--reach", action="append", default=[], help="do nothing unless this server accepts a login")
    parser.add_argument("--typed", type=json.loads, help="the user's words as JSON, which messages may repeat")
    parser.add_argument(
        "--withhold-from", action="append", type=Address.parse, help="a server that must not get the DBA's login"
    )
    split = arguments.index("--")
    options = parser.parse_args(arguments[:split])
    words = arguments[split + 1 :]
    if options.check:
        parse(words)
        return 0
    if problem := next(filter(None, map(_find_login_problem, options.reach)), None):
        _report(unreachable=problem)
        return 1
    sys.stdout = io.TextIOWrapper(io.BufferedWriter(_MarkedOutput()), "utf-8", "backslashreplace", line_buffering=True)
    TYPED.set(options.typed or words)
    if options.withhold_from:
        words = _withhold_login(words, options.withhold_from)
    ADAPT.set(_adapt)
    _mark_as_job()
    try:
        return int(kingbus(words, prog_name="kubectl kingbus", standalone_mode=False) or 0)
    except click.Abort:
        _report(error="interrupted", reason="interrupted")
        return 1
    except click.UsageError as error:
        error.show()
        return error.exit_code
    except click.ClickException as error:
        _report(error=error.message, reason=_find_reason(error))
        return error.exit_code


def _withhold_login(words: Sequence[str], servers: Sequence[Address]) -> list[str]:
    """Make the command's option file the default login, for all but `servers`. Return the words without that file."""
    file = parse(words).values["defaults_file"]
    DEFAULT_LOGIN.set(lambda: withheld_from(servers, Login.read(file)))
    return [word for word in words if word != f"--defaults-file={file}"]


def _mark_as_job() -> None:
    ON_KUBERNETES.set(True)


def _find_login_problem(server: str) -> str | None:
    problem = None
    for file in Path(LOGIN_DIR).glob("*.cnf"):
        try:
            Login.read(file).connect(Address.parse(server)).close()
        except UnknownLogin as error:
            problem = f"{server}: {error.refusal}"  # the rest is about a file in this pod
        except ServerError as error:
            problem = f"{server}: {error}"
        else:
            return None
    return problem


def _find_reason(error: BaseException) -> str:
    while isinstance(error, click.ClickException) and error.__cause__ is not None:
        error = error.__cause__
    if isinstance(error, OperationError):
        return error.reason
    return Reason.BACKUP if isinstance(error, StoreError | OSError) else Reason.OTHER


def _adapt(context: JobContext) -> JobContext:
    confirm = _ask if context.confirm is ask else context.confirm
    return replace(context, keep_file=_hand_over, confirm=confirm, is_remote=True)


def _hand_over(path: Path) -> str:
    """Wait until the plugin has copied a file, which would end with the pod, and return the name of the copy."""
    click.echo("Waiting until `kubectl kingbus` has copied them from this pod.", err=True)
    receipt = Path(f"{path}.kept")
    receipt.unlink(missing_ok=True)  # an undo saves its file again when it finds further conflicts
    _report(file=str(path))
    return _await_reply(receipt, math.inf)


def _ask(question: str) -> bool:
    """Let the plugin ask the user."""
    answer = Path(f"answer-{secrets.token_hex(4)}").absolute()
    _report(question=question, answer=str(answer))
    return _await_reply(answer, _ANSWER_TIMEOUT) == "yes"


def _await_reply(file: Path, seconds: float) -> str:
    with interruptible():
        return file.read_text() if wait_until(file.exists, seconds, _POLL_INTERVAL) else ""


def _report(**fields: str) -> None:
    click.echo(REPORT + json.dumps(fields).encode(), err=True)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
