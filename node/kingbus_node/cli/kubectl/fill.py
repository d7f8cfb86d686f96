"""Lets ``candidates add``, which changes the BinlogCluster from this machine, fill its server in a Job."""

import functools
from collections.abc import Sequence
from dataclasses import fields, replace
from typing import Final

import click

from kingbus_node.cli.job import ADAPT, DRY_RUN_END
from kingbus_node.cli.kubectl.arguments import parse
from kingbus_node.cli.kubectl.cluster import Cluster
from kingbus_node.cli.kubectl.commands import Needs
from kingbus_node.cli.kubectl.job_runner import CannotStartError, Ending, check_permissions
from kingbus_node.cli.kubectl.long_jobs import LongJobs, require_portable, say_local
from kingbus_node.jobs.cluster_files.kubectl import Kubectl, KubectlError
from kingbus_node.util.signals import interruptible
lazy from kingbus_node.cli.kubectl.login_files import secret_data
lazy from kingbus_node.dbserver.dba.errors import OperationError, Reason
lazy from kingbus_node.jobs.changes.candidates.add import CandidateFill

_NEEDS: Final = Needs(job=True, client=True)


def delegate_fill(kubectl: Kubectl, cluster: Cluster, jobs: LongJobs, words: Sequence[str]) -> None:
    """Give the command a `JobContext.delegate`, or say why its fill would run on this machine."""
    command = parse(words)
    try:
        require_portable(command.with_values(directory=None))  # which the fill does not read
        check_permissions(kubectl, has_login=True)
    except CannotStartError as error:
        say_local(error)
        return
    fill = _Fill(jobs, str(command.servers()[0]), has_archive="archive" in cluster.resource["spec"])
    ADAPT.set(lambda context: replace(context, delegate=functools.partial(fill.run, dry_run=context.dry_run)))


class _Fill:
    """Runs ``replicas add`` for one server. The Job's name depends on nothing else, because a second run of the
    command could not choose the copy again while the first Job works.
    """

    def __init__(self, jobs: LongJobs, server: str, *, has_archive: bool) -> None:
        self._jobs = jobs
        self._words = ["replicas", "add", server]
        self._has_archive = has_archive
        self._runner = jobs.runner(["candidates", "fill", server])
        self._is_local = False
        self._is_running = jobs.is_started(self._runner, self._words)
        if self._is_running and self._runner.has_ended:  # the command looks at the server, which may have changed since
            self._runner.delete()
            self._is_running = False

    def run(self, request: object, *, dry_run: bool) -> bool:
        """Carry out a `CandidateFill`, or return False if it has to run here. Raises OperationError."""
        if self._is_local or not isinstance(request, CandidateFill):
            return False
        account = request.account
        fill = request.fill
        dry_run = dry_run or request.only_checks
        if self._is_running and dry_run:  # that Job has passed the checks, and has locked the server
            return True
        if not (self._is_running or fill.donor or request.keeps_data or self._has_archive):
            raise OperationError(
                "the cluster has no archive, and so no backups",
                Reason.BACKUP,
                advice="To copy a running server instead, give --from",
            )
        options = {one.name: getattr(fill, one.name) or None for one in fields(fill)}
        options |= {"user": account.user, "node_ca": account.ca or None}
        options |= {"dry_run": dry_run, "only_check": request.only_checks}
        try:
            with interruptible():
                ending = self._follow(options, secret_data(request.logins, account.password.encode()))
        except CannotStartError as error:
            say_local(error)
            self._is_local = True
            return False
        except KubectlError as error:  # the command must not take it for a reason to choose another copy
            raise click.ClickException(str(error)) from error
        except KeyboardInterrupt:
            raise OperationError("interrupted", Reason.INTERRUPTED) from None
        if ending.code:
            reason = next((one for one in Reason if one == ending.report.get("reason")), Reason.OTHER)
            raise OperationError(ending.report.get("error", f"the Job has ended with code {ending.code}"), reason)
        return True

    def _follow(self, options: dict[str, object], files: dict[str, bytes]) -> Ending:
        command = parse(self._words).with_values(**options)
        runner = self._runner
        if options["dry_run"]:
            runner = self._jobs.runner(["candidates", "check", *self._words])
            if self._jobs.is_started(runner, self._words):  # its answer is outdated
                runner.delete()
        if not self._is_running:
            self._jobs.start(runner, command, _NEEDS, files)
        if not options["dry_run"]:
            runner.announce("Following" if self._is_running else "Started")

        def output(line: bytes) -> None:
            """Keep the standard output for the command's own result, and for its script in a dry run."""
            if not options["only_check"] and line.strip() != DRY_RUN_END.encode():
                click.echo(line, nl=False, err=not options["dry_run"])

        return runner.follow(output)
