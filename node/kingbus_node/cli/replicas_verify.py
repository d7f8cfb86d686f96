"""Prints the result of ``kingbus replicas verify``. Needs the ``node`` extra."""

from collections.abc import Mapping, Sequence
from typing import Final

import click

from kingbus_node.cli.output import Format, print_data, print_result, printable
from kingbus_node.dbserver.fingerprints.model import Difference, ObjectName
from kingbus_node.jobs.copies.verify.verdict import Outcome, Verdict
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Text

EXIT_CODES: Final = {Outcome.EQUAL: 0, Outcome.DIFFERENT: 1, Outcome.INCOMPLETE: 3}


def print_verdict(server: Address, against: Address, verdict: Verdict, form: Format) -> None:
    result = {"server": str(server), "against": str(against), **_as_json(verdict, verdict.outcome), "error": None}
    print_result(result, form, "\n".join(map(printable, _as_lines(verdict, server, against))))


def print_failure(server: Address, error: str, form: Format) -> None:
    click.echo(f"Error: {error}", err=True)
    result = {"server": str(server), "against": None, **_as_json(Verdict(), Outcome.INCOMPLETE), "error": error}
    print_data(result, form)


def _as_lines(verdict: Verdict, server: Address, expected: Address) -> Sequence[Text]:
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
        "notes": [str(note) for note in verdict.notes],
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
