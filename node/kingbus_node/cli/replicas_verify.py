"""Runs ``kingbus replicas verify``. Needs the ``node`` extra."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

import click

from kingbus_node.api.client import AdminClient
from kingbus_node.api.connection import AdminError, NoResponseError
from kingbus_node.binlog.filtering.tables import TableFilter
from kingbus_node.cli.job import provisioning
from kingbus_node.cli.output import Format, field, items, print_result, printable
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.fingerprints import Difference, ObjectName
from kingbus_node.jobs.copies.cluster import read_cluster
from kingbus_node.jobs.copies.verify.replica import Cluster, ReplicaCheck, Request
from kingbus_node.jobs.copies.verify.servers import Endpoint
from kingbus_node.jobs.copies.verify.verdict import Outcome, Verdict
from kingbus_node.util.addresses import Address

EXIT_CODES: Final = {Outcome.EQUAL: 0, Outcome.DIFFERENT: 1, Outcome.INCOMPLETE: 3}


def verify(
    client: AdminClient,
    server: Address,
    request: Request,
    defaults_files: tuple[Path | None, Path | None],
    form: Format,
) -> Outcome:
    """Compare the server, and print the result. `defaults_files`: with the logins for it, and for the other servers."""
    try:
        with provisioning(f"cannot compare {server}", dry_run=False, again="Run the same command again") as observer:
            own, others = defaults_files
            endpoint = Endpoint(Login.read(own), server)
            check = ReplicaCheck(endpoint, Login.read(others or own), request, observer)
            verdict = check.run(lambda: _read_cluster(client))
    except (click.ClickException, AdminError) as error:
        click.echo(f"Error: {printable(str(error), lines=True)}", err=True)
        if form != "table":
            failed = {"server": str(server), "against": None, **_as_json(Verdict(), Outcome.INCOMPLETE)}
            print_result({**failed, "error": str(error)}, form, "")
        return Outcome.INCOMPLETE
    result = {"server": str(server), "against": str(check.expected), **_as_json(verdict, verdict.outcome)}
    lines = _as_lines(verdict, server, check.expected)
    print_result({**result, "error": None}, form, "\n".join(map(printable, lines)))
    return verdict.outcome


def _read_cluster(client: AdminClient) -> Cluster:
    try:
        view, serving = read_cluster(client), client.get("/v1/serving")
    except NoResponseError as error:
        raise OperationError(str(error), Reason.LOGIN) from error
    return Cluster(view, {str(field(one, "user")): _table_filter(one) for one in items(field(serving, "filters"))})


def _table_filter(reported: object) -> TableFilter:
    include, exclude = (tuple(map(str, items(field(reported, key)))) for key in ("include", "exclude"))
    return TableFilter(include, exclude)


def _as_lines(verdict: Verdict, server: Address, expected: Address | None) -> Sequence[str]:
    compared = f"{_count(verdict.tables, 'table')} with {_count(verdict.rows, 'row')}"
    if verdict.objects:
        compared += f", and {_count(verdict.objects, 'other object')}"
    summaries = {
        Outcome.EQUAL: f"{server} equals {expected}: compared {compared}.",
        Outcome.DIFFERENT: f"{server} differs from {expected}:",
        Outcome.INCOMPLETE: f"{server} could not be compared with {expected} in full. The rest is equal.",
    }
    findings = (f"  {finding}" for finding in (*verdict.differences, *verdict.uncompared))
    return [summaries[verdict.outcome], *findings, *verdict.notes]


def _count(number: int, noun: str) -> str:
    return f"{number:,} {noun}{'' if number == 1 else 's'}"


def _as_json(verdict: Verdict, outcome: Outcome) -> Mapping[str, object]:
    return {
        "result": outcome.value,
        "tables": verdict.tables,
        "rows": verdict.rows,
        "objects": verdict.objects,
        "differences": [_difference_as_json(difference) for difference in verdict.differences],
        "uncompared": [{**_name_as_json(one.name), "reason": one.reason} for one in verdict.uncompared],
        "notes": verdict.notes,
    }


def _difference_as_json(difference: Difference) -> Mapping[str, object]:
    return {
        **_name_as_json(difference.name),
        "problem": difference.kind.value,
        "parts": [part.value for part in difference.parts],
        "expected_rows": difference.expected_rows,
        "actual_rows": difference.actual_rows,
        "ranges": list(difference.ranges),
    }


def _name_as_json(name: ObjectName) -> Mapping[str, str]:
    return {"kind": name.kind.value, "name": str(name)}
