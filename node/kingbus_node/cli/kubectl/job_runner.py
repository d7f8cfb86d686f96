"""Starts a Job with the user's kubectl, follows its log, and deletes it once the user has seen its end."""

import base64
import contextlib
import itertools
import json
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import click

from kingbus_node.cli.job import ask
from kingbus_node.cli.kubectl.arguments import OUTPUT, REPORT
from kingbus_node.cli.kubectl.cluster import print_error
from kingbus_node.cli.kubectl.manifest import CONTAINER, Json
from kingbus_node.cli.output import printable
from kingbus_node.jobs.cluster_files.kubectl import Kubectl, KubectlError
from kingbus_node.util.files import exists, whole_file
from kingbus_node.util.suggestions import shell_words
from kingbus_node.util.waiting import wait_until
lazy from kingbus_node.store.durable import fsync_directory

_KEPT_SECONDS: Final = 3600  # for which a Job that ended unseen keeps its result, and its login
_DEADLINE: Final = 7 * 86400  # ends a Job that can never finish, and with it the login
_START_TIMEOUT: Final = 300.0  # an autoscaler may have to add a host
_DELETE_TIMEOUT: Final = 90.0
_POLL_INTERVAL: Final = 1.0
_HOPELESS: Final = (
    "ErrImagePull", "ImagePullBackOff", "ErrImageNeverPull", "InvalidImageName", "CreateContainerConfigError",
    "CreateContainerError",
)  # fmt: skip
_PERMISSIONS: Final = (
    "create jobs",
    "get jobs",
    "patch jobs",
    "delete jobs",
    "list pods",
    "get pods --subresource=log",
)


class CannotStartError(Exception):
    """The command cannot run as a Job, and has done nothing. The message is a clause that can follow "because"."""


def check_permissions(kubectl: Kubectl, *, has_login: bool) -> None:
    """Raise CannotStartError unless the user may start, follow and delete a Job."""
    for action in (*_PERMISSIONS, *(["create secrets"] if has_login else [])):
        if kubectl.try_run("auth", "can-i", *action.split()) is None:
            raise CannotStartError(f"you may not {action.replace(' --subresource=', '/')}")


def _print_output(line: bytes) -> None:
    click.echo(line, nl=False)


@dataclass
class Ending:
    """How a command has ended. `report` has what `in_pod` has said about it."""

    code: int = 1
    report: dict[str, str] = field(default_factory=dict)


class JobRunner:
    """The Job of one name. Methods raise click.ClickException and KubectlError."""

    def __init__(self, kubectl: Kubectl, name: str, save_dir: Path = Path(), *, says_yes: bool = False) -> None:
        """`save_dir` gets the files that the Job saves. With `says_yes`, the user is not asked its question."""
        self._kubectl = kubectl
        self.name = name
        self._save_dir = save_dir
        self._says_yes = says_yes
        self._copies: dict[str, Path] = {}  # by the path in the pod
        self._job: Json = {}
        self._seen = 0  # lines of its log

    def find(self, image: str, key: Sequence[str]) -> bool:
        """Return whether an earlier run has started the Job, which must have this image and the arguments `key`."""
        self._job = self._kubectl.get("job", self.name, "--ignore-not-found")
        if not self._job:
            return False
        first = self._job["spec"]["template"]["spec"]["containers"][0]
        words = {word.replace("$$", "$") for word in (*first.get("command", ()), *first.get("args", ()))}
        if first["image"] != image or not words.issuperset(key):
            raise click.ClickException(
                f"the Job {self.name} exists, but with another image or command. See `{self._hint('logs')}`. To "
                f"start your own, first run `{self._hint('delete')}`"
            )
        if self._job["spec"].get("suspend"):  # its plugin was killed. Only a Job that this run creates gets the login
            self.delete()
        return bool(self._job)

    @property
    def has_ended(self) -> bool:
        return self._final_condition() is not None

    def start(self, job: Json, secret: str, files: Mapping[str, bytes]) -> None:
        """Create the Job, and then a Secret that it owns. Raises CannotStartError."""
        limits = {"suspend": True, "ttlSecondsAfterFinished": _KEPT_SECONDS, "activeDeadlineSeconds": _DEADLINE}
        try:
            self._job = self._kubectl.document("create", "--filename=-", body=job | {"spec": job["spec"] | limits})
        except KubectlError as error:
            if self._kubectl.get("job", self.name, "--ignore-not-found"):
                raise  # another run is ahead, so this one must not do the work in some other way
            raise CannotStartError(f"the Job was refused: {printable(error)}") from error
        uid = self._job["metadata"]["uid"]
        owner = {"apiVersion": "batch/v1", "kind": "Job", "name": self.name, "uid": uid}
        metadata = {"name": secret, "labels": job["metadata"]["labels"], "ownerReferences": [owner]}
        data = {key: base64.b64encode(value).decode() for key, value in files.items()}
        try:
            if files:
                body = {"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "immutable": True, "data": data}
                self._kubectl.document("create", "--filename=-", body=body)
            patch = json.dumps({"metadata": {"uid": uid}, "spec": {"suspend": False}})
            self._kubectl.document("patch", "job", self.name, "--type=merge", f"--patch={patch}")
        except KubectlError as error:
            self.delete()
            raise CannotStartError(f"the Job or its Secret was refused: {printable(error)}") from error

    def announce(self, verb: str) -> None:
        if ended := self._final_condition():
            print_error(f"The Job {self.name} ended at {ended['lastTransitionTime']}. This is its result:")
        else:
            print_error(f"{verb} the Job {self.name}, which goes on without you. To stop it: {self._hint('delete')}")

    def follow(self, output: Callable[[bytes], object] = _print_output) -> Ending:
        """Print the Job's log until it ends, and delete it. `output` gets its stdout. Raises CannotStartError."""
        ending = Ending()
        try:
            pod = self._await_start()
            while True:
                ended = _state(pod).get("terminated")
                is_read = self._print_log(pod["metadata"]["name"], ending, output, is_final=bool(ended))
                if ended and (is_read or ended["exitCode"] >= 128):  # the log of an evicted pod is gone
                    break
                if ended and self._pod():  # otherwise the Job was deleted
                    raise KubectlError("cannot read the Job's log", advice=f"see `{self._hint('logs')}`")
                time.sleep(_POLL_INTERVAL)
                if not (pod := self._pod()) or (pod["status"]["phase"] == "Failed" and "terminated" not in _state(pod)):
                    self.delete()
                    raise click.ClickException(f"the Job {self.name} was stopped. Run the same command again")
        except CannotStartError:
            self.delete()
            raise
        except KeyboardInterrupt, SystemExit, KubectlError:
            print_error(f"The Job {self.name} goes on. Run the same command again to follow it.")
            raise
        self.delete()
        if problem := ending.report.get("unreachable"):
            raise CannotStartError(f"a pod cannot log in to {printable(problem)}")
        ending.code = ended["exitCode"]
        if ending.code >= 128:
            why = printable(pod["status"].get("message") or ended.get("reason", ""))
            ending.report.setdefault("error", f"the Job's pod was killed ({why}). Run the same command again")
        return ending

    def delete(self) -> None:
        """Delete the Job, and wait until Kubernetes has deleted its pod and its Secret."""
        job = ("job", self.name, "--ignore-not-found")
        self._job = {}
        try:
            self._kubectl.run("delete", *job, "--cascade=foreground", "--wait=false")  # waiting would need `watch`
            if not wait_until(lambda: not self._kubectl.get(*job), _DELETE_TIMEOUT, _POLL_INTERVAL):
                raise KubectlError("its pod is still there")
        except KubectlError as error:
            print_error(f"Warning: the Job {self.name} is not deleted yet: {printable(error)}")

    def _hint(self, verb: str) -> str:
        return shell_words(*self._kubectl.command(verb, f"job/{self.name}"))

    def _final_condition(self) -> Json | None:
        conditions = self._job.get("status", {}).get("conditions", ())
        return next((one for one in conditions if one["type"] in ("Complete", "Failed")), None)

    def _pod(self) -> Json:
        pods = self._kubectl.get("pods", f"--selector=controller-uid={self._job['metadata']['uid']}")["items"]
        return pods[0] if pods else {}

    def _await_start(self) -> Json:
        """Return the pod once the command has started. Raises CannotStartError."""
        deadline = time.monotonic() + _START_TIMEOUT
        told = set[str]()
        while (_state(pod := self._pod())).keys().isdisjoint(("running", "terminated")):
            if problem := _find_obstacle(pod):
                raise CannotStartError(f"the Job's pod cannot start: {printable(problem)}")
            if not pod and (self.has_ended or self._job.get("status", {}).get("failed")):  # it may have run
                self.delete()
                raise click.ClickException(f"the pod of the Job {self.name} is gone. Run the same command again")
            for event in self._warnings(pod or self._job):
                message = printable(event["message"])
                if event["reason"] == "FailedCreate":
                    raise CannotStartError(f"the Job's pod was refused: {message}")
                if message not in told:
                    told.add(message)
                    print_error(f"Waiting for the Job's pod: {message}")
            if time.monotonic() > deadline:
                raise CannotStartError(
                    f"the Job's pod has not started in {_START_TIMEOUT:.0f} s. For the reason, see the pod's events "
                    "with `kubectl describe pod`"
                )
            time.sleep(_POLL_INTERVAL)
            if not (job := self._kubectl.get("job", self.name, "--ignore-not-found")):
                raise click.ClickException(f"the Job {self.name} was stopped. Run the same command again")
            self._job["status"] = job.get("status", {})
        return pod

    def _warnings(self, subject: Json) -> list[Json]:
        selector = f"--field-selector=type=Warning,involvedObject.uid={subject['metadata']['uid']}"
        with contextlib.suppress(KubectlError):  # not every user may read events
            return list(self._kubectl.get("events", selector)["items"])
        return []

    def _print_log(self, pod: str, ending: Ending, output: Callable[[bytes], object], *, is_final: bool) -> bool:
        """Print the lines that are new, until the pod ends or the connection does. Return whether kubectl succeeded."""
        command = self._kubectl.command("logs", pod, f"--container={CONTAINER}", "--follow")
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as process:
            assert process.stdout is not None
            try:
                for number, line in enumerate(process.stdout):
                    if number < self._seen or not (is_final or line.endswith(b"\n")):
                        continue
                    self._seen += 1
                    if line.startswith(REPORT):
                        ending.report |= json.loads(line[1:])
                        if (file := ending.report.pop("file", None)) and not is_final:
                            self._copy(pod, file)
                        if (question := ending.report.pop("question", None)) and not is_final:
                            self._answer(pod, ending.report["answer"], question)
                    elif line.startswith(OUTPUT):
                        output(line[1:])
                    else:
                        click.echo(line, nl=False, err=True)
            except BaseException:
                process.kill()
                raise
        return not process.returncode

    def _answer(self, pod: str, reply: str, question: str) -> None:
        """Put the Job's question to the user, unless an earlier run has done so."""
        if self._awaits(pod, reply):
            self._reply(pod, reply, "yes" if self._says_yes or ask(printable(question)) else "no")

    def _copy(self, pod: str, file: str) -> None:
        """Copy a file to this machine, and let the Job go on, unless an earlier run has done so."""
        if not self._awaits(pod, f"{file}.kept"):
            return
        copy = self._copies.setdefault(file, _free_path((self._save_dir / Path(file).name).absolute()))
        try:
            with whole_file(copy) as out:
                subprocess.run(self._kubectl.command(*_shell(pod, 'cat "$0"', file)), stdout=out, check=True)
            fsync_directory(copy.parent)  # the Job is about to delete the original
        except (OSError, subprocess.CalledProcessError) as error:
            raise KubectlError(
                f"cannot copy {copy.name} from the Job to this machine, and the Job waits until it is copied",
                cause=error,
            ) from error
        self._reply(pod, f"{file}.kept", str(copy))

    def _awaits(self, pod: str, reply: str) -> bool:
        return bool(self._exec(pod, 'test -e "$0" || echo waiting', reply))

    def _reply(self, pod: str, reply: str, text: str) -> None:
        self._exec(pod, 'printf %s "$1" > "$0.new"; mv "$0.new" "$0"', reply, text)

    def _exec(self, pod: str, *script: str) -> str:
        try:
            return self._kubectl.run(*_shell(pod, *script))
        except KubectlError as error:
            raise KubectlError("cannot send the reply that the Job is waiting for", cause=error) from error


def _shell(pod: str, *script: str) -> list[str]:
    return ["exec", pod, f"--container={CONTAINER}", "--", "sh", "-ec", *script]


def _free_path(path: Path) -> Path:
    """Number a name that is taken: a new Job lacks what an earlier run has saved under it."""
    numbered = (path.with_stem(f"{path.stem}-{number}") for number in itertools.count(2))
    return next(one for one in itertools.chain([path], numbered) if not exists(one))


def _state(pod: Json) -> Json:
    statuses = pod.get("status", {}).get("containerStatuses", ())
    return next((one["state"] for one in statuses if one["name"] == CONTAINER), {})


def _find_obstacle(pod: Json) -> str | None:
    status = pod.get("status", {})
    for container in (*status.get("initContainerStatuses", ()), *status.get("containerStatuses", ())):
        waiting = container["state"].get("waiting", {})
        ended = container["state"].get("terminated", {})
        if waiting.get("reason") in _HOPELESS or ended.get("exitCode"):
            about = waiting or ended
            return f"{container['image']}: {about.get('message', about['reason']).strip()}"
    return status.get("message", "it has failed") if status.get("phase") == "Failed" else None
