"""Parses the plugin's arguments, and decides where each command runs."""

import argparse
import os
import shutil
import signal
import sys
from collections.abc import Sequence
from typing import Final, NoReturn

import click
from click.shell_completion import ShellComplete

from kingbus_node.cli import main as kingbus
from kingbus_node.cli.aliases import resolve_alias
from kingbus_node.cli.extras import needs_node_extra
from kingbus_node.cli.kubectl.arguments import parse
from kingbus_node.cli.kubectl.candidate_manifest import print_candidate_manifest
from kingbus_node.cli.kubectl.chart_accounts import run_restore_accounts
from kingbus_node.cli.kubectl.chart_servers import refuse_change_of_servers
from kingbus_node.cli.kubectl.cluster import Cluster, fail, find_cluster, print_error
from kingbus_node.cli.kubectl.commands import HELP, UNSUPPORTED, Needs, find_row
from kingbus_node.cli.kubectl.fill import delegate_fill
from kingbus_node.cli.kubectl.local import run_kingbus, run_on_pod, server_routes
from kingbus_node.cli.kubectl.long_jobs import LongJobs, run_in_pod
from kingbus_node.cli.kubectl.switch import switch_source
from kingbus_node.cli.kubectl.undo import run_undo
from kingbus_node.cli.output import printable
from kingbus_node.cli.typed import TYPED
from kingbus_node.jobs.changes.shutdown_hook import HAS_SHUTDOWN_HOOK
from kingbus_node.jobs.cluster_files.kubectl import Kubectl, KubectlError
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import FOR_PLUGIN, PLUGIN, suggest
lazy from kingbus_node.cli.kubectl.secret_login import login_from_secret

_FORWARDED: Final = ("namespace", "context", "kubeconfig", "as")


def main() -> NoReturn:
    """Run the script ``kubectl-kingbus``, which kubectl finds by its name."""
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda number, _: sys.exit(128 + number))  # exit through the cleanup handlers
    try:
        with needs_node_extra():
            sys.exit(_run(sys.argv[1:]))
    except click.ClickException as error:
        error.show()
        sys.exit(error.exit_code)
    except KubectlError as error:
        fail(printable(error))
    except KeyboardInterrupt:
        sys.exit(130)


def parser() -> argparse.ArgumentParser:
    """Build the parser for the plugin's and kubectl's options. All other arguments go to the ``kingbus`` command."""
    result = argparse.ArgumentParser(
        "kubectl kingbus",
        usage="kubectl kingbus COMMAND [OPTIONS]",
        description="Inspect and administer a BinlogCluster.",
        epilog=HELP,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        add_help=False,
        allow_abbrev=False,
    )
    result.add_argument("-c", "--cluster", metavar="NAME", help="the BinlogCluster to use, if there are several")
    result.add_argument("--pod", help="the pod to use, or `leader`")
    place = result.add_mutually_exclusive_group()
    place.add_argument("--local", action="store_true", help="run a long command on this machine, not as a Job")
    place.add_argument("--manifest", action="store_true", help="print a long command's Job without starting it")
    result.add_argument("--tool-image", metavar="IMAGE", help="the image from which a Job takes the mysql client")
    result.add_argument("-n", "--namespace", help="passed to kubectl")
    for name in ("--context", "--kubeconfig", "--as"):
        result.add_argument(name, help="passed to kubectl")
    return result


def _run(arguments: Sequence[str]) -> int:
    """Run the plugin, and return its exit code. In this module, `words` are the arguments for ``kingbus``."""
    TYPED.set(arguments)
    options, words = parser().parse_known_args(arguments)
    words = resolve_alias(words)
    if not words or words[0] in ("-h", "--help"):
        parser().print_help()
        return 0
    if words[0] not in _commands() and words[0] != "logs":
        return run_kingbus(words)  # prints a usage error, or the version
    _refuse_if_unsupported(words)
    if words[0] != "logs" and not {"-h", "--help", "--print"}.isdisjoint(_option_names(words)):
        return run_kingbus(words)  # only prints a text
    return _run_with_kubectl(_kubectl(options), options, words)


def _command_of(words: Sequence[str]) -> str:
    """Return the group and the name of a command, such as ``source switch``."""
    return " ".join(words[:2])


def _option_names(words: Sequence[str]) -> set[str]:
    return {word.partition("=")[0] for word in words}


def _refuse_if_unsupported(words: Sequence[str]) -> None:
    for name in (words[0], _command_of(words)):
        if name in UNSUPPORTED:
            fail(Message(f"{PLUGIN} {name}: ", UNSUPPORTED[name]).render(FOR_PLUGIN))


def _kubectl(options: argparse.Namespace) -> Kubectl:
    if shutil.which("kubectl") is None:
        fail("expected kubectl in PATH: install it, since the plugin uses it to reach the pods")
    forwarded = {name: value for name, value in vars(options).items() if value and name in _FORWARDED}
    return Kubectl(["kubectl", *(f"--{name}={value}" for name, value in forwarded.items())])


def _run_with_kubectl(kubectl: Kubectl, options: argparse.Namespace, words: list[str]) -> int:
    """Run a command that needs Kubernetes: in a way of its own, as its row in the table says, or against pods."""
    command = _command_of(words)
    needs = find_row(words)
    if options.manifest:
        _require_job(needs)
    if command == "source install-plugin":  # the BinlogCluster may not exist yet
        with server_routes(kubectl):
            return run_kingbus(words)
    if command == "source prepare":
        return _prepare_source(kubectl, options, words)
    if needs and (code := _run_row(kubectl, options, needs, words)) is not None:
        return code
    if command == "source switch":
        return switch_source(kubectl, find_cluster(kubectl, options.cluster), words)
    return _run_on_pods(kubectl, options, words)


def _require_job(needs: Needs | None) -> None:
    """Refuse --manifest for a command whose Job cannot be printed."""
    if needs and needs.undoes:
        fail("an undo has no --manifest: its Job needs the plugin, which asks its question and saves its conflicts")
    if not (needs and (needs.job or needs.fills)):
        fail(Message("--manifest needs a command that runs as a Job: see ", suggest("--help")).render(FOR_PLUGIN))


def _prepare_source(kubectl: Kubectl, options: argparse.Namespace, words: list[str]) -> int:
    name = options.cluster or fail("expected -c NAME, the name of the BinlogCluster to write")
    words.append(f"--kubernetes={name}")
    # A running cluster knows the replicas that must turn GTIDs on with the source.
    leader = kubectl.try_run("get", "binlogcluster", name, "--output=jsonpath={.status.leader}")
    with server_routes(kubectl):
        return run_on_pod(kubectl, leader, words, "") if leader else run_kingbus(words)


def _run_on_pods(kubectl: Kubectl, options: argparse.Namespace, words: list[str]) -> int:
    """Print the logs of the chosen pods, or run a command against each of them until it fails."""
    if options.pod in (None, "leader"):
        cluster = find_cluster(kubectl, options.cluster)
        HAS_SHUTDOWN_HOOK.set(cluster.is_database_chart)
        health = cluster.health
        pods = _choose_pods(cluster, words[0], wants_leader=options.pod == "leader")
    else:
        health = ""
        pods = [options.pod]
    if words[0] == "logs":
        os.execvp("kubectl", kubectl.command("logs", *pods, "--container=kingbus", *words[1:]))
    for pod in pods:
        if len(pods) > 1:
            print_error(f"{pod}:")
        if code := run_on_pod(kubectl, pod, words, health):
            return code
    return 0


def _choose_pods(cluster: Cluster, command: str, *, wants_leader: bool) -> Sequence[str]:
    """Return the pods for a command for which the user has named none. For ``logs``, return options that select all."""
    if wants_leader:
        return [cluster.leader or fail(f"{cluster.name} has no leader. {cluster.health}")]
    if command == "logs":
        return [f"--selector={cluster.selector}", "--prefix", "--ignore-errors", "--max-log-requests=9"]
    if command == "verify":
        return cluster.pods
    return [cluster.any_pod]


def _run_row(kubectl: Kubectl, options: argparse.Namespace, needs: Needs, words: list[str]) -> int | None:
    """Run a command of the table, and return its exit code, or None if it is left to run like any other."""
    given = _option_names(words)
    if needs.fills and "--zone" in given:
        fail("leave out --zone: on Kubernetes, a server's zone comes from the node that runs its pod")
    if needs.archive and (options.local or "--config" in given) and not options.manifest:
        if not options.local:
            print_error("Running on this machine, because --config names a local file.")
        return None
    cluster = find_cluster(kubectl, options.cluster)
    refuse_change_of_servers(cluster, words)
    is_unlisted = needs.for_any_server and not cluster.lists(str(parse(words).values["server"]))
    if not needs.as_administrator or options.manifest or is_unlisted:
        return _run_in_cluster(kubectl, cluster, options, needs, words)
    with login_from_secret(kubectl, cluster):
        return _run_in_cluster(kubectl, cluster, options, needs, words)


def _run_in_cluster(
    kubectl: Kubectl, cluster: Cluster, options: argparse.Namespace, needs: Needs, words: list[str]
) -> int | None:
    """Run a command of the table on this machine, in a pod or as a Job. The result is that of `_run_row`."""
    pod = cluster.leader if options.pod == "leader" else options.pod
    if needs.node and "--node" not in _option_names(words):
        words.append(f"--node={cluster.service}")

    def run_here() -> int:
        with server_routes(kubectl):
            edited = cluster.name if needs.spec else None
            return run_on_pod(kubectl, pod or cluster.any_pod, words, cluster.health, edited)

    if needs.restores_accounts:
        return run_restore_accounts(kubectl, cluster, words, run_here)
    jobs = LongJobs(kubectl, cluster, pod, options.tool_image)
    if needs.undoes:
        return run_here() if options.local else run_undo(jobs, words, run_here)
    if not options.local:
        if needs.fills and options.manifest:
            return print_candidate_manifest(cluster, jobs, words)
        if needs.fills:
            delegate_fill(kubectl, cluster, jobs, words)
        elif needs.job:
            if (code := jobs.run(parse(words), needs, prints_manifest=options.manifest)) is not None:
                return code
        elif needs.archive:
            return run_in_pod(kubectl, pod or cluster.any_pod, words)
    return None if needs.archive else run_here()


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
