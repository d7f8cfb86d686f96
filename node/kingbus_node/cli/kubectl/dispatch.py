"""Parses the plugin's arguments, and decides where each command runs."""

from __future__ import annotations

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
from kingbus_node.cli.kubectl.arguments import parse
from kingbus_node.cli.kubectl.candidate_manifest import print_candidate_manifest
from kingbus_node.cli.kubectl.cluster import fail, find_cluster, print_error
from kingbus_node.cli.kubectl.commands import HELP, UNSUPPORTED, Needs, find_row
from kingbus_node.cli.kubectl.fill import delegate_fill
from kingbus_node.cli.kubectl.local import run_kingbus, run_on_pod, server_routes
from kingbus_node.cli.kubectl.long_jobs import LongJobs, run_in_pod
from kingbus_node.cli.kubectl.switch import switch_source
from kingbus_node.cli.kubectl.undo import run_undo
from kingbus_node.cli.output import printable
from kingbus_node.cli.typed import TYPED
from kingbus_node.jobs.cluster_files.kubectl import Kubectl, KubectlError

_FORWARDED: Final = ("namespace", "context", "kubeconfig", "as")


def main() -> NoReturn:
    """Run the script ``kubectl-kingbus``, which kubectl finds by its name."""
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda number, _: sys.exit(128 + number))  # exit through the cleanup handlers
    try:
        sys.exit(_run(sys.argv[1:]))
    except click.ClickException as error:
        error.show()
        sys.exit(error.exit_code)
    except KubectlError as error:
        fail(printable(str(error)))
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
    TYPED.set(arguments)
    options, words = parser().parse_known_args(arguments)
    words = resolve_alias(words)
    if not words or words[0] in ("-h", "--help"):
        parser().print_help()
        return 0
    if words[0] not in _commands() and words[0] != "logs":
        return run_kingbus(words)  # prints a usage error, or the version
    command = " ".join(words[:2])
    given = {word.partition("=")[0] for word in words}
    for name in (words[0], command):
        if name in UNSUPPORTED:
            fail(f"kubectl kingbus {name}: {UNSUPPORTED[name]}")
    if words[0] != "logs" and not {"-h", "--help", "--print"}.isdisjoint(given):
        return run_kingbus(words)
    if shutil.which("kubectl") is None:
        fail("expected kubectl in PATH: install it, since the plugin uses it to reach the pods")
    forwarded = {name: value for name, value in vars(options).items() if value and name in _FORWARDED}
    kubectl = Kubectl(["kubectl", *(f"--{name}={value}" for name, value in forwarded.items())])
    needs = find_row(words)
    if options.manifest and needs and needs.undoes:
        fail("an undo has no --manifest: its Job needs the plugin, which asks its question and saves its conflicts")
    if options.manifest and not (needs and (needs.job or needs.fills)):
        fail("--manifest needs a command that runs as a Job: see `kubectl kingbus --help`")

    if command == "source install-plugin":  # the BinlogCluster may not exist yet
        with server_routes(kubectl):
            return run_kingbus(words)
    if command == "source prepare":
        name = options.cluster or fail("expected -c NAME, the name of the BinlogCluster to write")
        words.append(f"--kubernetes={name}")
        # A running cluster knows the replicas that must turn GTIDs on with the source.
        leader = kubectl.try_run("get", "binlogcluster", name, "--output=jsonpath={.status.leader}")
        with server_routes(kubectl):
            return run_on_pod(kubectl, leader, words, "") if leader else run_kingbus(words)
    if needs and (code := _run_row(kubectl, options, needs, words)) is not None:
        return code

    health = ""
    if options.pod not in (None, "leader") and command != "source switch":
        pods: Sequence[str] = [options.pod]
    else:
        cluster = find_cluster(kubectl, options.cluster)
        health = cluster.health
        if command == "source switch":
            return switch_source(kubectl, cluster, words)
        elif options.pod == "leader":
            pods = [cluster.leader or fail(f"{cluster.name} has no leader. {health}")]
        elif words[0] == "logs":
            pods = [f"--selector={cluster.selector}", "--prefix", "--ignore-errors", "--max-log-requests=9"]
        elif words[0] == "verify":
            pods = cluster.pods
        else:
            pods = [cluster.any_pod]
    if words[0] == "logs":
        os.execvp("kubectl", kubectl.command("logs", *pods, "--container=kingbus", *words[1:]))
    for pod in pods:
        if len(pods) > 1:
            print_error(f"{pod}:")
        if code := run_on_pod(kubectl, pod, words, health):
            return code
    return 0


def _run_row(kubectl: Kubectl, options: argparse.Namespace, needs: Needs, words: list[str]) -> int | None:
    """Run a command of the table, and return its exit code, or None if it is left to run like any other."""
    given = {word.partition("=")[0] for word in words}
    if needs.archive and (options.local or "--config" in given) and not options.manifest:
        if not options.local:
            print_error("Running on this machine, because --config names a local file.")
        return None
    cluster = find_cluster(kubectl, options.cluster)
    pod = cluster.leader if options.pod == "leader" else options.pod
    if needs.node and "--node" not in given:
        words.append(f"--node={cluster.service}")

    def run_here() -> int:
        with server_routes(kubectl):
            edited = cluster.name if needs.spec else None
            return run_on_pod(kubectl, pod or cluster.any_pod, words, cluster.health, edited)

    if not options.local:
        jobs = LongJobs(kubectl, cluster, pod, options.tool_image)
        if needs.undoes:
            return run_undo(jobs, words, run_here)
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
