"""Runs and prints ``kingbus candidates verify``, also for ``kingbus backup scheduled``. Needs the ``node`` extra."""

import click

from kingbus_node.cli.job import JobOptions
from kingbus_node.cli.output import Format, print_data
from kingbus_node.cli.replicas_verify import EXIT_CODES, print_verdict
from kingbus_node.jobs.copies.verify.candidates import CandidateVerdict, verify_candidates
from kingbus_node.jobs.copies.verify.compare import DEFAULT_TIMEOUT
from kingbus_node.jobs.copies.verify.verdict import Outcome
from kingbus_node.util.problems import Message


def compare_candidates(job: JobOptions, form: Format, timeout: float = DEFAULT_TIMEOUT) -> int:
    """Print each result as it comes, and return the exit code."""
    results: list[CandidateVerdict] = []
    failure = None
    try:
        with job.running(again="Run the same command again") as context:
            for result in verify_candidates(context, timeout):
                results.append(result)
                if result.against is None:
                    context.observer.note(Message(f"Error: cannot compare {result.server}: ", result.error))
                elif form == "table":
                    context.observer.step(f"Compared {result.server}")  # which also ends the line of progress
                    print_verdict(result.server, result.against, result.verdict, form)
    except click.ClickException as error:
        error.show()
        failure = error.message
    if not results and failure is None:
        click.echo("The cluster has no candidate to compare.", err=True)
    print_data({"candidates": [_as_json(result) for result in results], "error": failure}, form)
    outcomes = {result.outcome for result in results}
    if Outcome.DIFFERENT in outcomes:
        return EXIT_CODES[Outcome.DIFFERENT]
    if failure or Outcome.INCOMPLETE in outcomes:
        return EXIT_CODES[Outcome.INCOMPLETE]
    return EXIT_CODES[Outcome.EQUAL]


def _as_json(result: CandidateVerdict) -> dict[str, object]:
    verdict = result.verdict
    return {
        "server": str(result.server),
        "result": result.outcome.value,
        "findings": [str(finding) for finding in (*verdict.differences, *verdict.uncompared)],
        "notes": [str(note) for note in verdict.notes],
        "error": None if result.error is None else str(result.error),
    }
