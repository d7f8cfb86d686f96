"""``kubectl kingbus``: runs ``kingbus`` commands against the pods of a BinlogCluster.

It connects through the user's kubectl, so that user's contexts, credentials and permissions apply. Commands run
locally, not through ``kubectl exec``: their output files are local, and an interrupted one leaves nothing in a pod.
"""

from __future__ import annotations

import argparse
import contextlib
import functools
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple, NoReturn

import click
from click.shell_completion import ShellComplete

from kingbus_node.cli import main as kingbus
from kingbus_node.cli.extras import needs_node_extra
from kingbus_node.cli.port_forward import AdminForward, ServerRoutes
from kingbus_node.util.addresses import MYSQL_PORT, Address

_COMMANDS: Final = """\
commands:
  status                    show the cluster's health, members, source and replicas
  replicas list             list the replicas; also: kill, forget
  replicas add HOST:PORT    fill an empty server, and point it at the cluster's Service
  replicas verify HOST:PORT compare a replica's data with the source's
  candidates add HOST:PORT  make a server a failover candidate, and update the BinlogCluster; also: retire
  failover off              turn automatic failover off, and update the BinlogCluster
  users add NAME            add a user, and update the BinlogCluster and its Secret; see `users --help`
  passwords rotate --all    change the passwords on the servers and in the Secrets
  binlogs undo GTID         take a transaction back on the source; `binlogs search` finds it
  leader show               show the leader; also: transfer [POD]
  source show               show the source; also: stop, start
  source prepare HOST:PORT  prepare the servers, and write the Secrets and the BinlogCluster that -c names
  source drain HOST:PORT    switch over and fence a server before it stops; --print kubernetes gives a preStop hook
  source rejoin HOST:PORT   make a former source a replica; also with --rewind or --rebuild
  source switch HOST:PORT   replicate from another server, and update the BinlogCluster
  verify                    check the log of every pod, or of --pod, for corruption
  logs                      print the pods' logs; takes the options of `kubectl logs`: -f, --since=1h, --previous
  binlogs, gtid, members    these and other node commands work as in `kingbus`; see COMMAND --help
"""

_RUN_LOCALLY: Final = "this command does not apply to a BinlogCluster; run `kingbus {}` locally"
_EDIT_SPEC: Final = "the operator would revert this change. Change the BinlogCluster instead: `kubectl edit blc`"
UNSUPPORTED: Final[Mapping[str, str]] = {
    **{command: _RUN_LOCALLY.format(command) for command in ("certs", "completion", "demo", "node", "setup")},
    "init": "the operator bootstraps clusters. If it needs help, `kubectl get blc` shows the command to run",
    "config apply": "the operator writes the nodes' files. Change the BinlogCluster instead: `kubectl edit blc`",
    "members add": _EDIT_SPEC,
    "members remove": _EDIT_SPEC,
    "source set": _EDIT_SPEC,
}
"""Commands that do not apply to a BinlogCluster, each with its alternative."""


class Needs(NamedTuple):
    """What a command needs besides the admin API and routes to the servers."""

    spec: bool = False  # it changes the BinlogCluster in the place of a cluster's directory
    node: bool = False  # it points a server at the cluster, so --node defaults to the replicas' Service


SERVER_COMMANDS: Final[Mapping[str, Needs]] = {
    "binlogs undo": Needs(),
    "candidates add": Needs(spec=True, node=True),
    "candidates retire": Needs(spec=True),
    "failover": Needs(spec=True),
    "passwords": Needs(spec=True),
    "replicas add": Needs(node=True),
    "replicas verify": Needs(),
    "source drain": Needs(),
    "source rejoin --rebuild": Needs(node=True),
    "source rejoin --rewind": Needs(node=True),
    "users": Needs(spec=True),
}
"""The commands that log in to servers: a group, a command, or a command with one of its flags."""

_SWITCH_FLAGS: Final = ("--force", "--accept-purged", "--reset-log")

_CREDENTIALS: Final = 'cat "$KINGBUS_ADMIN_TOKEN_FILE" "$KINGBUS_ADMIN_CA_FILE"'
"""A shell command that prints the admin token and the CA certificate in a pod."""


class _Cluster(NamedTuple):
    name: str
    any_pod: str  # a target for which kubectl picks a pod, preferring a ready one
    paused: bool | None
    endpoints: object
    revision: int | None
    selector: str
    pods: Sequence[str]
    leader: str | None
    health: str
    service: Address  # where replicas reach it


def main() -> NoReturn:
    """Run the script ``kubectl-kingbus``, which kubectl finds by its name."""
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda number, _: sys.exit(128 + number))  # exit through the cleanup handlers
    try:
        sys.exit(_run(sys.argv[1:]))
    except KeyboardInterrupt:
        sys.exit(130)


def parser() -> argparse.ArgumentParser:
    """Build the parser for the plugin's and kubectl's options. All other arguments go to the ``kingbus`` command."""
    result = argparse.ArgumentParser(
        "kubectl kingbus",
        usage="kubectl kingbus COMMAND [OPTIONS]",
        description="Inspect and administer a BinlogCluster.",
        epilog=_COMMANDS,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        add_help=False,
        allow_abbrev=False,
    )
    result.add_argument("-c", "--cluster", metavar="NAME", help="the BinlogCluster to use, if there are several")
    result.add_argument("--pod", help="the pod to use, or `leader`")
    result.add_argument("-n", "--namespace", help="passed to kubectl")
    for name in ("--context", "--kubeconfig", "--as"):
        result.add_argument(name, help="passed to kubectl")
    return result


def _run(arguments: Sequence[str]) -> int:
    options, words = parser().parse_known_args(arguments)
    if not words or words[0] in ("-h", "--help"):
        parser().print_help()
        return 0
    if words[0] not in _commands() and words[0] != "logs":
        return _kingbus(words)  # prints a usage error, or the version
    command, given = " ".join(words[:2]), {word.partition("=")[0] for word in words}
    for name in (words[0], command):
        if name in UNSUPPORTED:
            _fail(f"kubectl kingbus {name}: {UNSUPPORTED[name]}")
    if words[0] != "logs" and not {"-h", "--help", "--print"}.isdisjoint(given):
        return _kingbus(words)
    if shutil.which("kubectl") is None:
        _fail("expected kubectl in PATH: install it, since the plugin uses it to reach the pods")
    forwarded = {name: value for name, value in vars(options).items() if value and name not in ("cluster", "pod")}
    kubectl = ["kubectl", *(f"--{name}={value}" for name, value in forwarded.items())]

    if command == "source prepare":
        name = options.cluster or _fail("expected -c NAME, the name of the BinlogCluster to write")
        words.append(f"--kubernetes={name}")
        # A running cluster knows the replicas that must turn GTIDs on with the source.
        ask = [*kubectl, "get", "binlogcluster", name, "--output=jsonpath={.status.leader}"]
        leader = subprocess.run(ask, capture_output=True, text=True, check=False).stdout
        with _server_routes(kubectl):
            return _run_on_pod(kubectl, leader, words, "") if leader else _kingbus(words)
    rows = (*(f"{command} {flag}" for flag in given), command, words[0])
    if needs := next((SERVER_COMMANDS[row] for row in rows if row in SERVER_COMMANDS), None):
        cluster = _find_cluster(kubectl, options.cluster)
        if needs.node and "--node" not in given:
            words.append(f"--node={cluster.service}")
        pod = cluster.leader if options.pod == "leader" else options.pod
        with _server_routes(kubectl):
            edited = cluster.name if needs.spec else None
            return _run_on_pod(kubectl, pod or cluster.any_pod, words, cluster.health, edited)

    health = ""
    if options.pod not in (None, "leader") and command != "source switch":
        pods: Sequence[str] = [options.pod]
    else:
        cluster = _find_cluster(kubectl, options.cluster)
        health = cluster.health
        if command == "source switch":
            return _switch(kubectl, cluster, words)
        elif options.pod == "leader":
            pods = [cluster.leader or _fail(f"{cluster.name} has no leader. {health}")]
        elif words[0] == "logs":
            pods = [f"--selector={cluster.selector}", "--prefix", "--ignore-errors", "--max-log-requests=9"]
        elif words[0] == "verify":
            pods = cluster.pods
        else:
            pods = [cluster.any_pod]
    if words[0] == "logs":
        os.execvp("kubectl", [*kubectl, "logs", *pods, "--container=kingbus", *words[1:]])
    for pod in pods:
        if len(pods) > 1:
            _print_error(f"{pod}:")
        if code := _run_on_pod(kubectl, pod, words, health):
            return code
    return 0


def _kingbus(words: Sequence[str]) -> int:
    """Run a ``kingbus`` command in this process, and return its exit code."""
    try:
        kingbus(words, prog_name="kubectl kingbus")
    except SystemExit as end:
        return end.code if isinstance(end.code, int) else 0
    return 0


@contextlib.contextmanager
def _server_routes(kubectl: Sequence[str]) -> Iterator[None]:
    """Let a command with the DBA's account reach the servers by the names that pods use."""
    try:
        with needs_node_extra():
            from kingbus_node.dbserver.dba.login import ROUTE
    except click.ClickException as error:
        _fail(error.message)
    with contextlib.closing(ServerRoutes(kubectl)) as routes:
        ROUTE.set(routes.open)
        yield


def _run_on_pod(kubectl: Sequence[str], pod: str, words: Sequence[str], health: str, edited: str | None = None) -> int:
    """Run a command against a pod, and return its exit code. Print `health` if the pod is unreachable.

    `edited`: the BinlogCluster that the command changes in the place of a cluster's directory.
    """
    credentials = [*kubectl, "exec", pod, "--container=kingbus", "--", "sh", "-c", _CREDENTIALS]
    with contextlib.closing(AdminForward(kubectl, pod)) as forward, tempfile.NamedTemporaryFile("w") as ca_file:
        if edited is not None:
            from kingbus_node.cli.job import LOCATION
            from kingbus_node.jobs.cluster_files.spec_rollout import BinlogCluster, SpecRollout

            LOCATION.set(functools.partial(BinlogCluster, rollout=SpecRollout(kubectl, edited, forward.renew)))
        try:
            result = subprocess.run(credentials, stdout=subprocess.PIPE, text=True, check=False)
            if result.returncode:  # kubectl has printed the error
                if health:
                    _print_error(f"{health}\n`kubectl describe blc,pod` and `kubectl kingbus logs` show details.")
                return result.returncode
            token, begin, certificates = result.stdout.partition("-----BEGIN")
            ca_file.write(begin + certificates)
            ca_file.flush()
            os.environ["KINGBUS_ADMIN"] = f"https://localhost:{forward.port()}"
            os.environ["KINGBUS_ADMIN_CA_FILE"] = ca_file.name
            os.environ["KINGBUS_ADMIN_TOKEN"] = token.strip()
            os.environ.pop("KINGBUS_ADMIN_TOKEN_FILE", None)
            return _kingbus(words)
        except ConnectionError as error:
            sys.exit(str(error))


def _find_cluster(kubectl: Sequence[str], name: str | None) -> _Cluster:
    result = subprocess.run([*kubectl, "get", "binlogclusters", "-o", "json"], stdout=subprocess.PIPE, check=False)
    if result.returncode:
        sys.exit(result.returncode)  # kubectl has printed the error
    clusters = {item["metadata"]["name"]: item for item in json.loads(result.stdout)["items"]}
    if not clusters:
        _fail("there is no BinlogCluster in this namespace. `kubectl get blc -A` lists those in all namespaces")
    if name is None and len(clusters) > 1:
        _fail(f"there are several BinlogClusters. Choose with -c and one of: {', '.join(clusters)}")
    if name is not None and name not in clusters:
        _fail(f"there is no BinlogCluster {name} here. Expected one of: {', '.join(clusters)}")
    name = name or next(iter(clusters))
    spec, status = clusters[name]["spec"], clusters[name].get("status", {})
    summary = status.get("verdict", "It has no status yet: check that the operator is running.")
    health = "".join(char if char.isprintable() else " " for char in summary)  # it may quote a server
    if not status.get("members"):
        _fail(f"{name} has no pods. {health}")
    return _Cluster(
        name=name,
        any_pod=f"statefulset/{name}",
        paused=spec.get("paused"),
        endpoints=spec["source"]["endpoints"],
        revision=spec["source"].get("failover", {}).get("revision"),
        selector=status["selector"],
        pods=[member["pod"] for member in status["members"]],
        leader=status.get("leader"),
        health=health,
        service=Address(
            f"{name}-replicas.{clusters[name]['metadata']['namespace']}.svc",
            spec.get("services", {}).get("replicas", {}).get("port", MYSQL_PORT),
        ),
    )


def _switch(kubectl: Sequence[str], cluster: _Cluster, words: Sequence[str]) -> int:
    """Switch the source, update ``spec.source.endpoints`` (which the operator enforces), and return the exit code.

    The spec is patched first, which checks the user's permission. The BinlogCluster is paused during the switch, and
    its spec is reverted if the switch is refused.
    """
    arguments = words[2:]
    endpoints = [word.rpartition(":") for word in arguments if not word.startswith("-")]
    if not all(host and port.isdigit() for host, _, port in endpoints) or not endpoints:
        _fail("expected kubectl kingbus source switch HOST:PORT")
    if unknown := {word for word in arguments if word.startswith("-")}.difference(_SWITCH_FLAGS, ["--begin-anew"]):
        _fail(
            f"unsupported option {', '.join(unknown)}: expected {', '.join(_SWITCH_FLAGS)}. Put other settings in "
            "spec.source of the BinlogCluster"
        )

    def change(spec: Mapping[str, object]) -> int:
        patch = ["patch", "binlogcluster", cluster.name, "--type=merge", "--patch", json.dumps({"spec": spec})]
        return subprocess.run([*kubectl, *patch], stdout=subprocess.DEVNULL, check=False).returncode

    def source(servers: object, step: int) -> dict[str, object]:
        """With a revision, the API server accepts other endpoints only together with a higher one."""
        raised = {} if cluster.revision is None else {"failover": {"revision": cluster.revision + step}}
        return {"endpoints": servers, **raised}

    named = [{"host": host.strip("[]"), "port": int(port)} for host, _, port in endpoints]
    if code := change({"paused": True, "source": source(named, 1)}):
        return code
    after: dict[str, object] = {"paused": cluster.paused, "source": source(cluster.endpoints, 2)}
    try:
        code = _run_on_pod(kubectl, cluster.any_pod, words, cluster.health)
        if code == 0:
            after = {"paused": cluster.paused}
    finally:
        if change(after):
            _print_error(f"{cluster.name} is still paused. Set this in its spec: {json.dumps(after)}")
    return code


def _print_error(text: str) -> None:
    sys.stderr.write(f"{text}\n")


def _fail(text: str) -> NoReturn:
    sys.exit(f"Error: {text}")


def _commands() -> dict[str, click.Command]:
    context = click.Context(kingbus)
    found = {name: kingbus.get_command(context, name) for name in kingbus.list_commands(context)}
    return {name: command for name, command in found.items() if command is not None}


def complete() -> None:
    """Run the script ``kubectl_complete-kingbus``, which kubectl calls to complete the last word."""
    *before, last = sys.argv[1:] or [""]
    _, words = parser().parse_known_args(before)
    commands = {name: command for name, command in _commands().items() if name not in UNSUPPORTED}
    group = click.Group("kingbus", {**commands, "logs": click.Command("logs", help="Print the pods' logs.")})
    for item in ShellComplete(group, {}, "kingbus", "").get_completions(words, last):
        sys.stdout.write(f"{item.value}\t{item.help or ''}\n")
    sys.stdout.write(":4\n")  # no file name completion
