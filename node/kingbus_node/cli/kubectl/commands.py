"""The table of the commands that the plugin treats specially."""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import LOCAL_COMMANDS, Suggestion, mention

HELP: Final = """\
commands:
  status                    show the cluster's health, members, source and replicas
  replicas list             list the replicas; also: kill, forget
  replicas add HOST:PORT  * copy the data to an empty server, and make it replicate from the cluster's Service
  replicas verify HOST    * compare a replica's data with the source's
  backup list               list the backups, and the time range that each can restore
  backup create           * back up a server into the archive; also: verify, prune, delete, and `archive verify`
  restore --into HOST     * restore a server, or with --table some tables
  candidates add HOST:PORT  make a server a failover candidate, and update the BinlogCluster; also: retire
  candidates tune HOST      set up parallel apply on a candidate, so that it keeps pace with the source
  candidates verify       * compare each candidate's data with the source's, and mark those that differ
  failover off              turn failover off, and update the BinlogCluster
  failover status           an alias of `source primary`; also: promote, drain, rejoin
  users add NAME            add a user, and update the BinlogCluster and its Secret; see `users --help`
  passwords rotate --all    change the passwords on the servers and in the Secrets
  binlogs search            find a transaction; * with --from-archive
  binlogs undo GTID         undo a transaction on the source; * with --spare, or if the nodes have purged it
  leader show               show the leader; also: transfer [POD]
  source show               show the source; also: stop, start
  source primary            show which server takes writes, and which candidates can be promoted
  source promote [HOST]     switch over or fail over to a candidate
  source take-over          make a standby the source, once the old one is read-only; also: hand-over
  source prepare HOST:PORT  prepare the servers, and write the Secrets and the BinlogCluster that -c names
  source install-plugin     install the semi-sync or clone plugin on a MySQL server
  source drain HOST:PORT    switch over and fence a server before it stops; --print kubernetes gives a preStop hook
  source rejoin HOST:PORT   make a former source a replica; * with --rewind or --rebuild
  source restore-accounts   restore the accounts that a dump of all databases has replaced
  source switch HOST:PORT   replicate from another server, and update the BinlogCluster
  verify                    check the binlogs stored on every pod, or on --pod, for corruption
  logs                      print the pods' logs; takes the options of `kubectl logs`: -f, --since=1h, --previous
  binlogs, gtid, members    these and other node commands work as in `kingbus`; see COMMAND --help

* runs as a Kubernetes Job, as does the data copy of `candidates add`. A Job keeps running if you disconnect.
  To follow its output again, repeat the command.
"""


def _run_locally(command: str) -> Message:
    return Message("this command does not apply to a BinlogCluster; run ", Suggestion((command,)), " locally")


_EDIT: Final = "`kubectl edit blc`, or the values of its Helm release if it has one"
_EDIT_SPEC: Final = f"the operator would revert this change. Change the BinlogCluster instead: {_EDIT}"
UNSUPPORTED: Final[Mapping[str, Text]] = {
    **{command: _run_locally(command) for command in LOCAL_COMMANDS},
    "init": "the operator bootstraps clusters. If it needs help, `kubectl get blc` shows the command to run",
    "backup scheduled": f"this is for hosts. Set spec.archive.backups instead: {_EDIT}",
    "config apply": f"the operator writes the nodes' files. Change the BinlogCluster instead: {_EDIT}",
    "members add": _EDIT_SPEC,
    "members remove": _EDIT_SPEC,
    "source install-hook": Message("this is for hosts. For pods, see ", mention("source drain --print kubernetes")),
    "source set": _EDIT_SPEC,
}
"""Commands that do not apply to a BinlogCluster, each with its alternative."""


class Needs(NamedTuple):
    """A command's requirements besides the admin API. On this machine, it also gets routes to the servers."""

    spec: bool = False  # it changes the BinlogCluster in the place of a cluster's directory
    node: bool = False  # it points a server at the cluster, so --node defaults to the replicas' Service
    archive: bool = False  # it cannot do without the pods' archive settings. Unless it is a Job, it runs in a pod
    job: bool = False  # it runs as a Job
    fills: bool = False  # only its fill does
    undoes: bool = False  # it does only if it needs the archive
    as_administrator: bool = False  # it logs in with the resource's administrator by default
    for_any_server: bool = False  # but not if its server is one that the resource does not list
    restores_accounts: bool = False  # it also restores those of the database chart
    client: bool = False  # its Job needs the server's client program


_COMMANDS: Final[Mapping[str, Needs]] = {
    "archive verify": Needs(archive=True, job=True),
    "backup create": Needs(archive=True, job=True),
    "backup delete": Needs(archive=True, job=True),
    "backup fetch": Needs(archive=True),
    "backup list": Needs(archive=True),
    "backup prune": Needs(archive=True, job=True),
    "backup verify": Needs(archive=True, job=True, client=True),
    "binlogs search --from-archive": Needs(archive=True),  # the role view could read the rows in a Job's log
    "binlogs search --column": Needs(),
    "binlogs undo": Needs(undoes=True, as_administrator=True),
    "candidates add": Needs(spec=True, node=True, fills=True),
    "candidates retire": Needs(spec=True),
    "candidates tune": Needs(),
    "candidates verify": Needs(job=True, as_administrator=True),
    "failover": Needs(spec=True, as_administrator=True),
    "passwords": Needs(spec=True, as_administrator=True),
    "replicas add": Needs(node=True, job=True, client=True),
    "replicas verify": Needs(job=True, as_administrator=True, for_any_server=True),
    "restore --into": Needs(archive=True, job=True, client=True),
    "source drain": Needs(),
    "source errant apply": Needs(as_administrator=True),
    "source rejoin --rebuild": Needs(node=True, job=True, client=True, as_administrator=True),
    "source rejoin --rewind": Needs(node=True, job=True, as_administrator=True),
    "source restore-accounts": Needs(spec=True, restores_accounts=True, as_administrator=True),
    "users": Needs(spec=True, as_administrator=True),
}
"""A row is for a group, a command, or a command with one of its flags. The first that fits counts."""


def find_row(words: Sequence[str]) -> Needs | None:
    """Return what a command line needs, or None if the admin API is enough."""
    names = " ".join(words[:3]), " ".join(words[:2]), words[0]
    rows = (*(f"{name} {word.partition('=')[0]}" for name in names for word in words if word.startswith("--")), *names)
    return next((needs for row, needs in _COMMANDS.items() if row in rows), None)
