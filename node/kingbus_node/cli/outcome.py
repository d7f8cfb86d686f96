"""Prints the result of a job that changes a cluster."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

import click

from kingbus_node.cli.output import Format, print_result, printable


def print_outcome(fields: Mapping[str, object], lines: Iterable[str], form: Format, *, dry_run: bool) -> None:
    """Print `fields` as JSON or YAML, or else `lines`. A dry run adds the lines to its SQL script, as comments."""
    if form != "table" and not dry_run:
        print_result(fields, form, "")
        return
    for line in lines:
        click.echo(f"-- {printable(line)}" if dry_run else printable(line))
