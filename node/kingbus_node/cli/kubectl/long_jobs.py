"""Runs a long command as a Job, or decides that it has to run on this machine."""

import contextlib
import functools
import hashlib
import json
import re
import secrets
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

import click
import yaml

from kingbus_node.cli.kubectl.arguments import CONFIG, CONFIG_DIR, LOGIN_FILES, Command, parse
from kingbus_node.cli.kubectl.cluster import Cluster, print_error
from kingbus_node.cli.kubectl.commands import Needs
from kingbus_node.cli.kubectl.credentials import kubernetes_user, name_for_audit
from kingbus_node.cli.kubectl.external_servers import external_servers
from kingbus_node.cli.kubectl.job_runner import CannotStartError, Ending, JobRunner, check_permissions
from kingbus_node.cli.kubectl.manifest import CONTAINER, Json, build_job
from kingbus_node.cli.kubectl.port_forward import find_target
from kingbus_node.cli.options import default_directory
from kingbus_node.cli.typed import PLUGIN_OPTIONS_VARIABLE, TYPED, plugin_options
from kingbus_node.jobs.cluster_files.kubectl import Kubectl, KubectlError
from kingbus_node.util.addresses import Address
from kingbus_node.util.files import is_dir
from kingbus_node.util.suggestions import shell_words
lazy from kingbus_node.config.loader import ConfigError
lazy from kingbus_node.dbserver.dba.errors import OperationError

_RUNNER: Final = ("python", "-m", "kingbus_node.cli.kubectl.in_pod")
_LOOPBACK: Final = re.compile(r"localhost|127(\.\d+){3}|::1")


def run_in_pod(kubectl: Kubectl, pod: str, words: Sequence[str]) -> int | None:
    """Run a short command that reads the archive in a node's pod. Return its exit code, or None if it runs here."""
    try:
        require_portable(parse(words))
    except CannotStartError as error:
        say_local(error)
        return None
    program = "env", f"{PLUGIN_OPTIONS_VARIABLE}={plugin_options()}", "kingbus"
    command = kubectl.command("exec", pod, f"--container={CONTAINER}", "--", *program, *words, f"--config={CONFIG}")
    if words[1] == "fetch" and sys.stdout.isatty():
        raise click.UsageError("a backup does not belong on a terminal: redirect the output")
    return subprocess.run(command, check=False).returncode


class LongJobs:
    """The Jobs of one cluster and one user. Methods raise click.ClickException and KubectlError."""

    def __init__(self, kubectl: Kubectl, cluster: Cluster, pod: str | None, tool_image: str | None) -> None:
        self._kubectl = kubectl
        self._cluster = cluster
        self._pod = pod
        self._tool_image = tool_image
        self._backups: Json = cluster.resource["spec"].get("archive", {}).get("backups", {})

    def run(
        self, command: Command, needs: Needs, *, prints_manifest: bool = False, save_dir: Path = Path()
    ) -> int | None:
        """Run a command as a Job, and return its exit code. Return None, and say why, if it is to run here."""
        try:
            require_portable(command, ignores_directory=prints_manifest)
        except CannotStartError as error:
            if prints_manifest:
                raise click.ClickException(f"this cannot be a Job, because {error}") from error
            say_local(error)
            return None
        if needs.archive and "archive" not in self._cluster.resource["spec"]:
            raise click.ClickException(
                f"{self._cluster.name} has no archive. Set spec.archive: docs/tasks/kubernetes-archive-and-backups.md"
            )
        try:
            if prints_manifest:
                self._print_manifest(command, needs)
                return 0
            ending = self._run(command, needs, save_dir)
        except CannotStartError as error:
            if needs.archive or prints_manifest:
                raise click.ClickException(f"cannot run this as a Job, because {error}") from error
            say_local(error)
            return None
        if "error" in ending.report:
            click.ClickException(ending.report["error"]).show()
        return ending.code

    def exists(self, command: Command) -> bool:
        """Return whether this user has a Job for a command."""
        name = self._name(_identity(command).words(), self._user)
        with contextlib.suppress(KubectlError):  # a user who may not see Jobs has started none
            return bool(self._kubectl.get("job", name, "--ignore-not-found"))
        return False

    def _run(self, command: Command, needs: Needs, save_dir: Path) -> Ending:
        check_permissions(self._kubectl, has_login=command.logs_in)
        typed = _identity(command)
        name = self._name(typed.words(), self._user)
        runner = JobRunner(self._kubectl, name, save_dir, says_yes=bool(command.values.get("yes")))
        if self.is_started(runner, typed.with_values(when=None, until=None).words()):
            runner.announce("Following")
            return runner.follow()
        paths = [command.values[name] for name in LOGIN_FILES if name in command.values]
        if not needs.archive and any(path.is_fifo() for path in paths):
            raise CannotStartError("a login file is a pipe, not a regular file")  # which could not be read again here
        files = {}
        if command.logs_in:
            with _reading():
                from kingbus_node.cli.kubectl.login_files import read_files

                files = read_files(command)
        self.start(runner, command, needs, files)
        runner.announce("Started")
        return runner.follow()

    def runner(self, words: Sequence[str]) -> JobRunner:
        """Return this user's Job for a command."""
        return JobRunner(self._kubectl, self._name(words, self._user))

    def is_started(self, runner: JobRunner, words: Sequence[str]) -> bool:
        """Return whether the Job exists. Refuse one that does not run these words in the cluster's image."""
        containers = self._statefulset["spec"]["template"]["spec"]["containers"]
        return runner.find(next(one["image"] for one in containers if one["name"] == CONTAINER), [*_RUNNER, *words])

    def start(self, runner: JobRunner, command: Command, needs: Needs, files: Mapping[str, bytes]) -> None:
        """Start a Job, with `files` in its Secret. Raises CannotStartError."""
        words = _pod_words(
            command.with_values(**{name: key for name, key in LOGIN_FILES.items() if key in files}), needs
        )
        self._check_release(words)
        # A command that could also run here first tries its logins, because the servers may accept only local ones.
        reached = [] if needs.archive else [*map(str, command.servers()), *self._source()]
        typed = [f"--typed={json.dumps(TYPED.get())}"] if needs.undoes else []  # earlier pods lack the option
        external = [*map(str, external_servers(self._cluster.resource["spec"]))]
        options = [*typed, *(f"--reach={server}" for server in dict.fromkeys(reached) if server not in external)]
        if needs.as_administrator and "defaults_file" not in command.values:
            options += [f"--withhold-from={server}" for server in external]
        program = [*_RUNNER, *options, "--"]
        secret = f"{runner.name}-{secrets.token_hex(4)}"  # nobody can have prepared a pod that waits for it
        job = self._build(runner.name, command, needs, program, words, secret if files else None)
        (container,) = job["spec"]["template"]["spec"]["containers"]
        container["env"].append({"name": PLUGIN_OPTIONS_VARIABLE, "value": plugin_options()})
        container["env"].append({"name": "KINGBUS_USER", "value": name_for_audit(self._kubectl)})
        _require_answer(command)
        runner.start(job, secret, files)

    def _print_manifest(self, command: Command, needs: Needs) -> None:
        if command.values.get("rewind") or command.values.get("rebuild"):
            raise CannotStartError("the errant transactions that it saves would be deleted with the pod")
        words = _pod_words(command, needs)
        name = self._name(words)
        keys = [key for key in LOGIN_FILES.values() if any(word.endswith(f"/login/{key}") for word in words)]
        if keys:
            sources = [f"--from-file={key}" for key in keys]
            click.echo(f"# The Job needs this Secret: kubectl create secret generic {shell_words(name, *sources)}")
        job = self._build(name, command, needs, ["kingbus"], words, name if keys else None)
        click.echo(yaml.safe_dump(json.loads(json.dumps(job)), sort_keys=False), nl=False)  # without YAML's aliases

    def _build(
        self,
        name: str,
        command: Command,
        needs: Needs,
        program: Sequence[str],
        words: Sequence[str],
        secret: str | None,
    ) -> Json:
        image, pull_secrets = self._find_tool_image(command.servers()[0]) if needs.client else (None, [])
        return build_job(
            name,
            self._statefulset,
            program,
            words,
            pods=[self._pod] if self._pod else self._cluster.pods,
            secret=secret,
            tool_image=image,
            pull_secrets=pull_secrets,
            resources=self._backups.get("resources"),
            with_accounts=self._may_restore_source(command),
        )

    def _may_restore_source(self, command: Command) -> bool:
        """Return whether a command may restore the source of a cluster that was bootstrapped from its archive."""
        is_whole_restore = command.path == ["restore"] and "tables" not in command.values
        return is_whole_restore and "bootstrap" in self._cluster.resource["spec"]

    def _find_tool_image(self, server: Address) -> tuple[str, Sequence[Json]]:
        """Return an image with the server's client program, and the Secrets that pull it."""
        if self._tool_image:
            return self._tool_image, []
        with contextlib.suppress(KubectlError, ValueError, IndexError):  # it has no target, or that has no pod
            *namespace, _ = target = find_target(self._kubectl, server.host)
            found = self._kubectl.get(*target)
            if found["kind"] == "Service":
                selector = ",".join(f"{key}={value}" for key, value in found["spec"]["selector"].items())
                found = self._kubectl.get(*namespace, "pods", f"--selector={selector}")["items"][0]

            def rank(container: Json) -> tuple[bool, bool]:
                ports = [one["containerPort"] for one in container.get("ports", ())]
                return container["name"] in ("mysql", "mysqld", "mariadb"), server.port in ports

            is_here = found["metadata"]["namespace"] == self._cluster.resource["metadata"]["namespace"]
            pull_secrets = found["spec"].get("imagePullSecrets", []) if is_here else []
            return max(found["spec"]["containers"], key=rank)["image"], pull_secrets
        raise CannotStartError(f"{server} has no pod from which to take the mysql client: give --tool-image")

    def _check_release(self, words: Sequence[str]) -> None:
        """Raise CannotStartError if a pod lacks the options. A restore must work while no pod does, too."""
        shell = ["sh", "-c", '"$@" >/dev/null 2>&1 || echo earlier', "sh", *_RUNNER, "--check", "--", *words]
        if self._kubectl.try_run("exec", self._pod or self._cluster.any_pod, f"--container={CONTAINER}", "--", *shell):
            raise CannotStartError("the pods run an earlier release of Kingbus")

    def _source(self) -> list[str]:
        endpoint = self._cluster.resource["status"].get("source", {}).get("endpoint")
        return [endpoint] if endpoint else []

    def _name(self, words: Sequence[str], user: str = "") -> str:
        digest = hashlib.sha256(json.dumps([self._cluster.name, user, words]).encode()).hexdigest()[:10]
        path = words[:1] if words[0] == "restore" else words[:2]
        return "-".join([self._cluster.name[:30].rstrip("-."), *path, digest])

    @functools.cached_property
    def _user(self) -> str:
        return kubernetes_user(self._kubectl)

    @functools.cached_property
    def _statefulset(self) -> Json:
        return self._kubectl.get("statefulset", self._cluster.name)


def say_local(error: CannotStartError) -> None:
    """Tell the user why a command is no Job."""
    print_error(f"Running on this machine, because {error}.")


def require_portable(command: Command, *, ignores_directory: bool = False) -> None:
    """Raise CannotStartError if the command is about a file or an address of this machine."""
    if option := command.find_local_option():
        raise CannotStartError(f"{option} refers to this machine")
    try:
        servers = command.servers()
    except ValueError as error:
        raise click.ClickException(str(error)) from error
    if local := next((server for server in servers if _LOOPBACK.fullmatch(server.host)), None):
        raise CannotStartError(f"a pod cannot reach {local}")
    directory = default_directory()
    if "config" in command.parameters and is_dir(directory) and not ignores_directory:
        with contextlib.suppress(click.ClickException), _reading():
            from kingbus_node.jobs.cluster_files.location import ClusterDirectory

            if (config := ClusterDirectory(directory).archive_config()) and config.archive.url:
                raise CannotStartError(f"the directory {directory} has archive settings")


def _identity(command: Command) -> Command:
    """Return the part of a command by which another run finds its Job."""
    return command.with_values(yes=None, **dict.fromkeys(LOGIN_FILES))


def _require_answer(command: Command) -> None:
    """Raise CannotStartError if nobody can answer a rebuild's Job, which asks once it has named what it deletes."""
    values = command.values
    if values.get("rebuild") and not (values.get("yes") or values.get("dry_run") or sys.stdin.isatty()):
        raise CannotStartError("a Job cannot ask for confirmation: add --yes")


def _pod_words(command: Command, needs: Needs) -> list[str]:
    translated = command.for_pod()
    if command.path == ["replicas", "add"] and "password_file" not in command.values:
        translated = translated.with_values(password_file=f"{CONFIG_DIR}/users/{command.values.get('user', 'repl')}")
    uses_backup = needs.archive or (needs.client and "donor" not in command.values)
    return translated.with_values(config=CONFIG if uses_backup else None).words()


@contextlib.contextmanager
def _reading() -> Iterator[None]:
    """Turn a failure to read this machine's files into a ClickException."""
    try:
        yield
    except (OperationError, ConfigError, OSError) as error:
        raise click.ClickException(str(error)) from error
