"""The order in which a cluster's files take effect: check them on every host, store, deliver, reload, restart.

Each run compares the hosts with the directory, and asks the nodes what waits for a restart, so a repeat finishes what a
kill or a host that was down has left.
"""

import contextlib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from http import HTTPStatus
from pathlib import Path
from typing import Final, Self

from kingbus_node.api.client import AdminClient
from kingbus_node.api.connection import AdminError, RefusedError
from kingbus_node.config.live import needs_restart
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.jobs.cluster_files import kubernetes, layout
from kingbus_node.jobs.cluster_files.apply import ineffective
from kingbus_node.jobs.cluster_files.apply.delivery import Delivery
from kingbus_node.jobs.cluster_files.apply.machine import REPLACED, Machine, MachineError, in_parallel
from kingbus_node.jobs.cluster_files.apply.nodes import (
    DirectoryNode,
    check_failover_ends_at_source,
    check_members,
    check_source_stays_listed,
    nodes_of_hosts,
    nodes_without_hosts,
)
from kingbus_node.jobs.cluster_files.apply.restarts import RollingRestart
from kingbus_node.jobs.cluster_files.check import check_node_file
from kingbus_node.jobs.cluster_files.files import CONFIGURATION, MANIFESTS, ClusterFiles, locked
from kingbus_node.jobs.cluster_files.setup import haproxy, scripts
from kingbus_node.jobs.cluster_files.setup.hosts import add_backup_units, is_this_machine
from kingbus_node.util.addresses import Address
from kingbus_node.util.files import is_dir
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.rotating import is_companion
from kingbus_node.util.suggestions import shell_words, suggest
from kingbus_node.util.waiting import polling

_RELOAD_TIMEOUT: Final = 30.0  # the admin API takes a new certificate within five seconds
_RELOAD_INTERVAL: Final = 0.2


@dataclass(frozen=True, slots=True)
class RolloutOptions:
    """The options of ``kingbus config apply``. Routine commands, such as ``users add``, use the defaults.

    :ivar hosts: the hosts that get the files; none means all
    :ivar start: also install and start the nodes that are not running
    :ivar overwrite: also replace files that were edited on a host
    :ivar from_script: ``install.sh`` or ``update.sh`` runs the command
    :ivar edited: a person has changed the files, not the command
    """

    hosts: Sequence[str] = ()
    start: bool = False
    overwrite: bool = False
    from_script: bool = False
    edited: bool = False


class UnreachedHostsError(OperationError):
    """All nodes have the change, except those on `hosts`, each of which has a message."""

    def __init__(self, message: Text, hosts: dict[str, Text]) -> None:
        super().__init__(message, Reason.CLUSTER)
        self.hosts = hosts


class Rollout:
    """Brings the `files` of a cluster on hosts to its nodes. Create it with `open`.

    Methods raise OperationError, ConfigError, OSError and AdminError.
    """

    def __init__(self, files: ClusterFiles, observer: Observer, options: RolloutOptions) -> None:
        self.files = files
        self._observer = observer
        self._options = options
        self.nodes: list[DirectoryNode] = []
        """The nodes that get the files."""
        self.unreached: dict[str, Text] = {}
        """The hosts that cannot get them, each with a message."""
        self._everyone: list[DirectoryNode] = []  # also the nodes that this run leaves out

    @classmethod
    @contextlib.contextmanager
    def open(
        cls,
        directory: Path,
        client: AdminClient,
        observer: Observer,
        *,
        require_all: bool = True,
        options: RolloutOptions | None = None,
    ) -> Iterator[Self]:
        """Lock the directory, and check that a change could reach the nodes. That changes nothing.

        Without `require_all`, hosts may be down: `apply` then raises UnreachedHostsError at its end.
        """
        with locked(directory):
            rollout = cls(ClusterFiles(directory), observer, options or RolloutOptions())
            rollout.files.refuse_conflicts()
            # Scheduled backups are on while that option file exists.
            if rollout.files.hosts and rollout.files.read(Path(layout.BACKUP_LOGIN)) is not None:
                add_backup_units(rollout.files)  # the directory of an earlier release lacks them
            rollout._find_nodes(client)
            check_failover_ends_at_source(rollout._everyone, is_released_script=rollout._options.from_script)
            check_source_stays_listed(rollout._everyone)
            rollout._inspect()
            silent = [node for node in rollout.nodes if node.status is None and rollout._is_running(node)]
            problems = [*rollout.unreached.values(), *(f"{node.label}: the node does not respond" for node in silent)]
            if require_all and problems:
                advice = "Nothing was changed. Repeat the command when all are up"
                raise OperationError(Message.join("\n", problems), Reason.CLUSTER, advice=advice)
            ineffective.record_edits(rollout.files, dict(rollout._deliveries()))
            if not rollout._options.edited:  # a routine command, which delivers earlier edits along with its own
                rollout._check_pending_edits()
            yield rollout

    def clients(self) -> dict[str, AdminClient]:
        """Return a client for each node that responded at the start, by name."""
        return {node.name: node.client() for node in self.nodes if node.status is not None}

    @property
    def serve_addresses(self) -> list[Address]:
        return [node.serve_address for node in self.nodes if node.status is not None]

    def _find_nodes(self, client: AdminClient) -> None:
        """Find the nodes that get the files: those of the named hosts, or else all members.

        A directory has no hosts before ``kingbus setup``, when a node can run with the files where they are.
        """
        files = self.files
        named_hosts = self._options.hosts
        self._check_directory()
        if not files.hosts:
            self._everyone = nodes_without_hosts(files, client)
            self.nodes = self._everyone
            return
        self._everyone, members = nodes_of_hosts(files, client)
        if named_hosts:
            self.nodes = [node for node in self._everyone if node.host in named_hosts]
        else:
            check_members(files, self._everyone, members)
            for node in self._everyone:
                # `members` is empty if no node tells them, as in a new cluster.
                if members and node.name not in members:
                    self._observer.note(f"{node.host} is left out, because it is not a member of the cluster.")
                else:
                    self.nodes.append(node)
        for node in self.nodes:
            node.delivery = self._delivery_for(node)

    def _check_directory(self) -> None:
        """Refuse a directory that has no configuration, lacks a named host, or is for Kubernetes."""
        files = self.files
        if not files.exists:
            raise OperationError(
                f"{files.directory / CONFIGURATION} does not exist",
                Reason.CONFIGURATION,
                advice="Name the cluster's directory with --to, or run `. cluster/env`",
            )
        if unknown := [host for host in self._options.hosts if host not in files.hosts]:
            advice = Message("Add it with ", suggest("setup"))
            raise OperationError(f"{files.directory} has no host {unknown[0]}", Reason.REQUEST, advice=advice)
        if not files.hosts and kubernetes.has_manifests(files.directory):
            manifests = files.directory / MANIFESTS
            raise OperationError(
                f"{files.directory} is for Kubernetes, where the operator writes the nodes' files",
                Reason.CONFIGURATION,
                advice=f"Edit the manifests in {manifests}, and run `kubectl apply -f {shell_words(manifests)}`",
            )

    def _delivery_for(self, node: DirectoryNode) -> Delivery | None:
        """Return the delivery to a node's host, or None for a node that runs from the cluster's directory."""
        files = self.files
        if node.reads_directory:
            return None
        # A node that is down does not say which file it reads. If its data is in this directory, it has been tried from
        # here, and only --start installs it on its host.
        if node.reads is None and not self._options.start and is_dir(node.configuration.parent / layout.TRIAL_DATA):
            return None
        is_local = len(files.hosts) == 1 and is_this_machine(node.host)
        return Delivery(files, node.host, Machine(node.host, is_local=is_local))

    def _check_pending_edits(self) -> None:
        """Keep edits that have not been applied from restarting nodes, or from failing a routine command halfway."""
        changed = self._changed()
        for host, delivery in changed:
            unit = [layout.UNIT] if layout.UNIT in delivery.difference.send else []
            if names := [*filter(needs_restart, delivery.changed_keys), *unit]:
                raise OperationError(
                    f"{self.files.directory} has a change of {', '.join(names)} that {host} does not have yet, and "
                    "that needs a restart. Nothing was changed",
                    Reason.CONFIGURATION,
                    advice=Message("First run ", suggest("config apply"), ", or undo that change"),
                )
        self._stage(changed, discard=True)
        self._check_here()
        for host, delivery in changed:
            names = [*delivery.difference.send, *delivery.difference.remove]
            self._observer.note(f"{host} also gets an earlier change of {_describe(delivery, names)}.")

    def _deliveries(self) -> Iterator[tuple[str, Delivery]]:
        """Yield each host that has been reached so far, and its delivery."""
        for node in self.nodes:
            if node.delivery is not None and node.host not in self.unreached:
                yield node.host, node.delivery

    def _changed(self) -> list[tuple[str, Delivery]]:
        return [(host, delivery) for host, delivery in self._deliveries() if delivery.difference]

    def _is_running(self, node: DirectoryNode) -> bool:
        if node.delivery is None:  # it runs from the cluster's directory, so systemd was not asked
            return node.status is not None
        return node.host not in self.unreached and node.delivery.is_running

    def _inspect(self) -> None:
        """Compare each host's files with the wanted ones, and record the hosts that cannot get them.

        Refuse files that were edited on a host, unless they are to be overwritten.
        """
        conflicts = []
        deliveries = dict(self._deliveries())
        self._observer.check_interrupt()
        errors = in_parallel(_try_inspect, deliveries.values())
        self._observer.check_interrupt()
        for (host, delivery), error in zip(deliveries.items(), errors, strict=True):
            if error is not None:
                self.unreached[host] = Message(error)
            elif delivery.found.is_new_machine and not self._options.start:
                self.unreached[host] = Message(f"{host} has no node. Install it with ", suggest("config apply --start"))
            elif changed := delivery.difference.changed_there:
                conflicts.append(
                    f"{host} has other files than were installed from here: {_describe(delivery, changed)}"
                )
        if conflicts and not self._options.overwrite:
            advice = Message(
                f"Make the same changes in {self.files.directory}, or replace them with ",
                suggest("config apply --overwrite"),
            )
            raise OperationError(Message.join("\n", conflicts), Reason.CONFIGURATION, advice=advice)

    def apply(self) -> list[str]:
        """Store the changes in `files`, and return once they are in effect. Return the work that is left to the user,
        which has been shown.
        """
        self._inspect()
        changed = self._changed()
        self._stage(changed, discard=self._observer.dry_run)
        if self._observer.dry_run:
            self._preview(changed)
            return []
        self._store()
        self._commit(changed)
        reasons = self._reload()
        self._start()
        # A node without a delivery runs from the cluster's directory, and only the user can restart it.
        restartable = {node.name for node in self.nodes if node.delivery is not None}
        left = [f"Restart {name} {reason}." for name, reason in reasons.items() if name not in restartable]
        if restarts := {name: reason for name, reason in reasons.items() if name in restartable}:
            self._restart(restarts)
        self._settle()
        for line in left:
            self._observer.note(line)
        if self.unreached:
            others = "The other nodes have the files. " if len(self.unreached) < len(self.nodes) else ""
            advice = f"{others}Repeat the command when these hosts are back, and `ssh root@HOST` logs in to each"
            raise UnreachedHostsError(Message.join("\n", [*self.unreached.values(), advice]), dict(self.unreached))
        if self._options.edited and not left:
            self._observer.note(f"The nodes have the files in {self.files.directory}.")
        return left

    def _settle(self) -> None:
        """Store the edited source settings in the cluster, and after a person's edit, name what has no effect."""
        running = [node for node in self.nodes if self._is_running(node) and node.host not in self.unreached]
        try:
            ineffective.store_edits(self.files, dict(self._deliveries()), running, self._observer)
        except AdminError as error:
            if self._options.edited:
                raise
            # The earlier edit must not stop a routine command halfway.
            self._observer.note(Message("That failed: ", error, ". Run ", suggest("config apply"), " afterwards."))
        if self._options.edited:
            ineffective.report(self.files, running, self._observer)

    def _restart(self, reasons: dict[str, str]) -> None:
        """Restart the nodes that have a reason, one at a time. An error also names the hosts that were not reached."""
        down = [node.name for node in self.nodes if not self._is_running(node) and node.status is None]
        try:
            RollingRestart(self._everyone, down, self._observer).run(reasons)
        except OperationError as error:
            raise OperationError(Message.join("\n", [*self.unreached.values(), error]), error.reason) from error

    def _stage(self, changed: Sequence[tuple[str, Delivery]], *, discard: bool) -> None:
        """Let every host check its new files, before any host's are replaced.

        The staged files stay for `_commit`, unless a check fails, or the caller wants only the check and says
        `discard`.
        """
        # A mere check leaves out new machines: it would create the node's user there.
        deliveries = [one for _, one in changed if not (discard and one.found.is_new_machine)]
        self._observer.check_interrupt()
        with contextlib.ExitStack() as staged:
            staged.callback(in_parallel, _discard, deliveries)
            for warnings in in_parallel(Delivery.stage, deliveries):
                for warning in warnings:
                    self._observer.note_once(f"Warning: {warning}.")
            self._observer.check_interrupt()
            if not discard:
                staged.pop_all()

    def _preview(self, changed: Sequence[tuple[str, Delivery]]) -> None:
        """Show the deliveries and restarts that a dry run leaves out."""
        files = self.files
        if not files.hosts and not files.changes:  # the check reads the disk, where a dry run writes no changes
            self._check_here()
        for host, delivery in changed:
            self._observer.step(_summary(host, delivery))
        for node in self.nodes:
            reason = _restart_reason(node, is_preview=True)
            if reason and self._is_running(node) and self._options.edited:
                self._observer.step(f"Restart {node.label} {reason}")
            elif node.delivery is None and self._is_running(node) and self._options.edited:
                self._observer.note(f"Only a real run tells whether you must restart {node.label}.")
        for problem in self.unreached.values():
            self._observer.note(Message(problem, "."))

    def _store(self) -> None:
        """Write the changes to the cluster's directory, and update its ``env`` and HAProxy's file."""
        files = self.files
        for _, delivery in self._deliveries():
            delivery.save_record()  # it must know a file before that is deleted here, to delete it on the host
        files.write()
        for note in files.notes:
            self._observer.note_once(note)
        if files.hosts:  # ``env`` has the hosts' addresses, so it exists only after ``kingbus setup``
            scripts.write_environment(files)
        if written := haproxy.write_configuration(files):
            self._observer.note(written)
        self._check_here()

    def _check_here(self) -> None:
        """Check the files that nodes read from the directory."""
        for path in dict.fromkeys(node.configuration for node in self.nodes if node.delivery is None):
            check_node_file(path, lambda warning: self._observer.note_once(f"Warning: {warning}."), {})

    def _commit(self, changed: Sequence[tuple[str, Delivery]]) -> None:
        """Replace each host's files with its staged ones. A host that fails counts as unreached; the others go on."""
        for host, delivery in changed:
            self._observer.check_interrupt()
            self._observer.step(_summary(host, delivery))
            try:
                delivery.commit()
            except MachineError as error:
                self.unreached[host] = Message(error)
                continue
            # These were, or may have been, edited on the host.
            if kept := [*delivery.difference.changed_there, *delivery.difference.unknown]:
                self._observer.note(f"{host} keeps its previous {', '.join(kept)} in {REPLACED}.")

    def _start(self) -> None:
        """Start the nodes that are not running if the user has asked for that, and otherwise only name them."""
        stopped = {host: delivery for host, delivery in self._deliveries() if not delivery.is_running}
        for host in stopped:
            if self._options.start:
                self._observer.check_interrupt()
                self._observer.step(f"Start the node on {host}")
            else:
                self._observer.note_once(f"The node on {host} is not running. It reads the files when it starts.")
        if self._options.start:
            in_parallel(Delivery.start, stopped.values())

    def _reload(self) -> dict[str, str]:
        """Make the running nodes reload, and return the reason of each that must restart, by name."""
        reasons = {}
        running = [node for node in self.nodes if self._is_running(node)]
        for node, error in zip(running, in_parallel(self._try_reload, running), strict=True):
            if error is not None:
                # The node may not respond because its new settings move the admin API, which takes a restart.
                if node.delivery is not None and node.delivery.record.new_settings and self._options.edited:
                    reasons[node.name] = "for its new settings"
                else:
                    self.unreached[node.label] = Message(
                        f"{node.label} has the files, but did not reload them: ", error
                    )
            elif reason := _restart_reason(node):
                # `apply` asks the user to restart a node that runs from the directory. A routine command leaves any
                # other restart that an earlier edit needs to ``config apply``.
                if node.delivery is None or self._options.edited:
                    reasons[node.name] = reason
                else:
                    self._observer.note_once(
                        Message(f"{node.label} still needs a restart {reason}: run ", suggest("config apply"), ".")
                    )
            elif node.delivery is not None:
                node.delivery.note_started()  # it has everything in effect, so no restart is due any more
        return reasons

    def _try_reload(self, node: DirectoryNode) -> AdminError | None:
        """Ask a node to reload until it does, or else return the last error. Raises RefusedError for invalid files."""
        last_error = None
        for _ in polling(_RELOAD_TIMEOUT, _RELOAD_INTERVAL):
            try:
                node.reload()
            except AdminError as error:
                # A refused token is tried again, because the token may be among the files that have just changed.
                if isinstance(error, RefusedError) and error.status != HTTPStatus.UNAUTHORIZED:
                    raise
                last_error = error
            else:
                return None
        return last_error


def _try_inspect(delivery: Delivery) -> MachineError | None:
    try:
        delivery.inspect()
    except MachineError as error:
        return error
    return None


def _discard(delivery: Delivery) -> None:
    with contextlib.suppress(MachineError):  # the next run removes it
        delivery.machine.discard()


def _restart_reason(node: DirectoryNode, *, is_preview: bool = False) -> str:
    """Return why a node must restart, as a phrase that follows "Restart NODE", or "".

    With `is_preview`, the files that are still to be sent count as if the node had them.
    """
    delivery = node.delivery
    unsent: Sequence[str] = ()
    keys = list(node.waiting)  # the settings that the node has read, but cannot apply while it runs
    if is_preview and delivery is not None and delivery.difference.send:
        unsent = delivery.difference.send
        keys += filter(needs_restart, delivery.changed_keys)
    if keys:
        return f"for {', '.join(dict.fromkeys(keys))}"
    if delivery is None:  # it runs from the cluster's directory, so no record tells what has changed since its start
        return ""
    if delivery.record.new_unit or layout.UNIT in unsent:
        return "for its new systemd unit"
    return ""


def _describe(delivery: Delivery, names: Sequence[str]) -> str:
    """List the files for a message, and after the configuration the settings in which the host differs."""
    keys = f" ({', '.join(delivery.changed_keys)})"
    return ", ".join(name + (keys if name == CONFIGURATION else "") for name in names)


def _briefly(names: Sequence[str]) -> list[str]:
    """Return the names, with one phrase for the two hidden files of each secret that is being changed."""
    plain = [name for name in names if not is_companion(name)]
    return plain if len(plain) == len(names) else [*plain, "the temporary files of the secrets"]


def _summary(host: str, delivery: Delivery) -> str:
    """Return the step that announces a host's delivery."""
    difference = delivery.difference
    if delivery.found.is_new_machine:
        return f"Install the files on {host}"
    parts = []
    if difference.send:
        parts.append(f"send {_describe(delivery, _briefly(difference.send))}")
    if difference.remove:
        parts.append(f"remove {', '.join(_briefly(difference.remove))}")
    return f"Update {host}: {'; '.join(parts)}"
