"""``kingbus source drain``. It asks the leader, and uses the DBA's login only if the leader cannot do it."""

from __future__ import annotations

from pathlib import Path
from typing import Final

import click

from kingbus_node.api.client import COMMAND_TIMEOUT, AdminClient
from kingbus_node.api.connection import AdminError, NoResponseError
from kingbus_node.cli.client import with_client
from kingbus_node.cli.drain import hooks
from kingbus_node.cli.extras import needs_node_extra
from kingbus_node.cli.options import ServerAddress, defaults_file_option
from kingbus_node.cli.output import Format, Report, field, items, output_option, show, text
from kingbus_node.util.addresses import Address

_LEADER_TIMEOUT: Final = 75.0  # a little longer than the leader waits for a drain
_STATES: Final = {
    "drained": "drained and fenced: stop it now",
    "stopped": "not running",
    "undone": "no longer drained",
}


@click.command("drain")
@click.argument("server", required=False, metavar="HOST:PORT", type=ServerAddress())
@click.option("--undo", is_flag=True, help="End the drain without a restart. A switchover is not reversed.")
@click.option(
    "--print",
    "printed",
    type=click.Choice(list(hooks.FILES)),
    help="Print the shell script that drains a server at shutdown, the snippet that runs it, or the option file "
    "for upgrades of Debian's mysql-server, and drain nothing.",
)
@click.option(
    "--wait",
    type=click.IntRange(0, 3600),
    default=20,
    show_default=True,
    metavar="SECONDS",
    help="If the cluster does not answer, how long a source gets for a switchover before this command fences it.",
)
@defaults_file_option
@output_option
@with_client
def drain_server(
    client: AdminClient,
    form: Format,
    server: Address | None,
    undo: bool,
    printed: str | None,
    wait: int,
    defaults_file: Path | None,
) -> None:
    """Prepare a server for its shutdown: switch over if it is the source and a candidate is ready, and fence it.

    The server stays out until it has restarted, and then returns by itself. If the cluster cannot drain it, this
    command logs in with --defaults-file and fences it. It is safe to run again.
    """
    if printed is not None:
        if server is not None or undo:
            raise click.UsageError("--print excludes HOST:PORT and --undo")
        click.echo(hooks.render(printed), nl=False)
        return
    if server is None:
        raise click.UsageError("give the server's HOST:PORT, or --print")
    primary: object = None
    try:
        primary = client.get("/v1/source/primary")
        if field(primary, "managed"):
            body = {"server": str(server), "undo": undo}
            show(client.send("POST", "/v1/source/drain", body, _LEADER_TIMEOUT), form, _report)
            return
        is_off = field(primary, "managed") is False or field(primary, "protected", "state") == "off"
        why = "failover is off" if is_off else "a node runs an earlier release, which may unfence the server"
        fallback = _Fallback(client, server, primary, why, wait=0, is_off=is_off)
    except NoResponseError as error:
        if undo:  # only the leader knows whether the server may take clients
            raise
        fallback = _Fallback(client, server, primary, str(error), wait=wait, is_off=False)
    show(fallback.run(defaults_file, undo=undo), form, _report)


class _Fallback:
    """A drain with the DBA's login. `primary`: the cluster's view, if it has answered. `why` it cannot drain."""

    def __init__(
        self, client: AdminClient, server: Address, primary: object, why: str, *, wait: int, is_off: bool
    ) -> None:
        self._client, self._server, self._primary, self._why = client, server, primary, why
        self._wait, self._is_off = wait, is_off
        self._is_source = field(primary, "server") == str(server)
        self._warnings = [f"the cluster could not do this: {why}"]
        self._promoted: object = None

    def run(self, defaults_file: Path | None, *, undo: bool) -> dict[str, object]:
        """Return a result in the form of the leader's."""
        with needs_node_extra():
            from kingbus_node.dbserver.dba.drain import DirectDrain
            from kingbus_node.dbserver.dba.errors import OperationError
            from kingbus_node.dbserver.dba.login import Login
            from kingbus_node.dbserver.errors import ServerError

        try:
            direct = DirectDrain(Login.read(defaults_file), self._server)
            if undo:
                direct.undo(unfence=self._is_off or self._is_source)  # any leader unfences a replica
                return self._result("undone")
            if self._is_source and not self._is_off and field(self._primary, "managed") is None:
                self._switch_over()
            direct.drain(self._wait)
        except (ServerError, OperationError) as error:
            # The leader cannot reach it either, so this is not a wrong address or this machine's firewall.
            if not undo and field(self._primary, "managed") and isinstance(error.__cause__, ConnectionRefusedError):
                return self._result("stopped")
            outcome = "may still be drained" if undo else "is not fenced"
            raise click.ClickException(
                f"{self._server} {outcome}: {error}\nThe cluster could not do this either: {self._why}"
            ) from error
        return self._result("drained")

    def _switch_over(self) -> None:
        """Ask a leader that knows no drains for a switchover."""
        candidates = items(field(self._primary, "candidates"))
        if target := next((field(one, "server") for one in candidates if field(one, "able")), None):
            try:
                self._promoted = self._client.send("POST", "/v1/source/promote", {"to": target}, COMMAND_TIMEOUT)
            except (click.ClickException, AdminError) as error:
                self._warnings.append(f"the switchover failed: {error}")

    def _result(self, state: str) -> dict[str, object]:
        return {
            "server": str(self._server),
            "state": state,
            "source": field(self._promoted, "to"),
            "closed_seconds": field(self._promoted, "closed_seconds"),
            "warnings": self._warnings,
        }


def _report(response: object) -> Report:
    result = Report()
    state, source, paused = (field(response, name) for name in ("state", "source", "closed_seconds"))
    result.pairs(
        {
            "Server": f"{text(field(response, 'server'))}, {_STATES.get(text(state), text(state))}",
            **({"Source": text(source)} if source else {}),
            **({"Writes paused": f"for {paused:.3f} s"} if isinstance(paused, float) else {}),
            **{f"Warning {number}": text(item) for number, item in enumerate(items(field(response, "warnings")), 1)},
        }
    )
    return result
