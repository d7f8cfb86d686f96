"""The schema names and response field descriptions for OpenAPI and the manual. For requests, see `admin.bodies`."""

from collections.abc import Mapping
from typing import Any, Final

from pydantic.json_schema import GenerateJsonSchema

from kingbus_node.admin import bodies
from kingbus_node.api.binlogs import ArchiveStatus, BinlogPosition, PurgeResult, RepairResult
from kingbus_node.api.cluster import BootstrapResult, CopyProgress, Health, HistorySample
from kingbus_node.api.failover import PromotionResult
from kingbus_node.api.replicas import ReaderAtRisk

_PUBLISHED_NAMES: Final = {
    bodies.BootstrapRequest.__name__: "Birth",
    bodies.RepairRequest.__name__: "MendOrder",
    bodies.PurgeRequest.__name__: "PurgeOrder",
    bodies.RejoinRequest.__name__: "Readmission",
    ArchiveStatus.__name__: "Archived",
    CopyProgress.__name__: "Copying",
    BinlogPosition.__name__: "Found",
    BootstrapResult.__name__: "Founded",
    RepairResult.__name__: "Mended",
    HistorySample.__name__: "Moment",
    PurgeResult.__name__: "Purged",
    Health.__name__: "Verdict",
    ReaderAtRisk.__name__: "Losing",
    PromotionResult.__name__: "Promoted",
}
"""The schemas whose names differ from their classes'. Generated clients use the names, so they never change."""

SCHEMAS: Final[Mapping[str, str]] = {
    "AutomaticRejoin": "The return of a former source under `source.failover.rejoin`.",
    "Candidate": "A server that is configured as a possible next source.",
    "Copying": "The progress of copying the log from another node, because this node has none or is too far behind.",
    "DrainResult": "The result of draining a server, or of undoing that.",
    "HandOverResult": "The result of a hand-over, or of its dry run.",
    "LastFailover": "The last replacement of a source that had failed.",
    "LastPromotion": "A promotion that has finished.",
    "Losing": "A disconnected reader that needs binlogs which will be purged within a day.",
    "NextFailover": "What Kingbus will do about a source that is failing.",
    "PlacedMember": "A node or a managed server, and where it runs.",
    "Placement": "Where the nodes and the managed servers run, and which losses the cluster survives.",
    "Primary": "The server that takes writes, and the candidates for promotion.",
    "Promoted": "The result of a promotion, or of its dry run.",
    "Protection": "Whether the source could fail now without losing a commit, and a candidate could replace it.",
    "RejoinCheck": "What the cluster knows about a server that may be rewound or rebuilt.",
    "SavedErrant": "A file of errant transactions, which a rewind saved before it undid them.",
    "ServerHealth": "The state of a managed server: the source, a candidate or a read replica.",
    "Source": "The state of replication from the source.",
    "SourceDetails": "The source's settings and replication status.",
    "SourceSettings": "The source settings that are stored in the cluster. See `source` in the configuration.",
    "Standby": "The state of a cluster that only reads its source, which belongs to someone else.",
    "Step": "One step of a promotion.",
    "Takeover": "The takeover with which the cluster has ceased to be a standby.",
    "TakeoverResult": "The result of a takeover, or of its dry run.",
}
"""Replaces the docstrings of the response types that are defined outside this package."""

FIELDS: Final[Mapping[str, Mapping[str, str]]] = {
    "Archived": {
        "url": "The archive's URL; null if there is no archive.",
        "recoverable": "The Unix time up to which all of the source's commits are archived; null if unknown.",
        "trouble": "The error that stops uploads; empty if there is none.",
        "parcels": "The number of archive objects; 0 until they have been counted.",
        "bytes": "The total size of the archive objects.",
        "lag_seconds": "How long an upload has been overdue; null if unknown.",
        "hole": "Describes a gap that arose in the archive within the last day; empty if there is none.",
        "earliest": "The Unix time at which `earliest_file` starts, by the source's clock; null if unknown.",
        "earliest_file": "The oldest binlog file that a restore can start from; null if unknown.",
        "cold": "Older objects exist, but are in cold storage.",
        "last_backup": "The Unix time at which the newest backup began; null if there is none, or it is not known yet.",
        "last_backup_id": "The id of that backup, or null.",
        "last_verified": "The newest success of `kingbus backup verify`; null if none is known.",
        "last_verification": "The newest result of that command, whatever its outcome, or null.",
        "foreign": "The names of other clusters' archives at the URL about which an administrator must decide.",
        "awaits_source": "The cluster continues such an archive, and has no source until an administrator names one.",
        "choices": "Describes the ways forward; empty if `foreign` is.",
        "confirmed": "Like `recoverable`, but as far as the source's heartbeats have confirmed it; null if unknown.",
        "confirmed_index": "The log entry up to which the archive must reach to hold all commits up to `confirmed`.",
        "source_relays": "The source is a replica or a member of a group, so it may lack commits of those times.",
    },
    "BackupVerification": {
        "backup": "The id of the backup that was loaded.",
        "compared_with": "The id of the backup to which it was replayed; `backup` if it was verified alone.",
        "outcome": "`verified`, `not_compared` (no fingerprints), `unloadable`, or `failed` (after the load).",
        "finished": "The Unix time at which it ended.",
        "problem": "Why it failed; empty if it did not.",
    },
    "Binlog": {
        "name": "The file's name, which is the same on all nodes.",
        "size": "The committed bytes, which is the size of a download.",
        "closed": "The file is complete: its source has ended it, or a later file has begun.",
        "source_name": "The file's name on the current source; null if an earlier source wrote it.",
        "left_out": "Bytes that the source skipped because earlier files have those transactions. Positions include "
        "them, so the file ends at `size` + `left_out`.",
        "first_time": "The Unix time of the first event, by the source's clock; null if unknown. The first file from a "
        "new source starts with its first transaction in the log.",
        "last_time": "The Unix time of the last event, by the source's clock; null if unknown.",
        "gtids": "The GTIDs in the file; null if unknown. MariaDB ranges such as `0-1-7..99` may include sequence "
        "numbers of other servers in the domain.",
        "gap": "Changes just before or during this file that are in no binlog, as text; null if there are none.",
        "gap_time": "The Unix time by which those changes had been made; null if unknown.",
        "archived": "The start of the file has left this node's disk, and is served from the archive. Its times and "
        "GTIDs are null until the node has read them, which a listing triggers.",
    },
    "Candidate": {
        "server": "The server's HOST:PORT.",
        "able": "The server could be promoted now.",
        "reasons": "Why the server cannot be promoted now.",
        "door": "The access mode: `closed` (fenced), `readable` (read-only) or `open` (read-write); null if the server "
        "is unreachable.",
        "priority": "Its entry in `source.failover.priorities`.",
        "manual_only": "It is listed in `source.failover.manual_only`, so it is promoted only by name.",
        "is_next": "It would be promoted now by a failover, or by a request that names no server.",
    },
    "ConfigStatus": {
        "servers": "The servers in `source.endpoints` and under `source.failover`, as in effect.",
        "failover": "The `source.failover.mode` in effect.",
        "needs_restart": "The keys whose values in the file take effect only when the node restarts.",
        "error": "Why the node has refused its changed file, and keeps the previous settings; empty if it has not.",
        "file_sha256": "The SHA-256 of the last file that the node accepted; empty while the node starts.",
        "age_seconds": "The time since the settings in effect last changed, or since the node started.",
        "path": "The absolute path of the file, on the node's host.",
    },
    "Copying": {
        "peer": "The node that the log is copied from.",
        "done_bytes": "The bytes copied so far.",
        "total_bytes": "The bytes to copy in total; 0 while unknown.",
    },
    "Finding": {
        "summary": "What is wrong, in a few words.",
        "reason": "The cause or the details; empty if there are none, or if another finding has them.",
        "advice": "What to do; empty if there is no advice, or if an earlier finding has it.",
        "nodes": "The affected nodes; empty if the problem concerns the source or the whole cluster.",
        "code": "The kind of problem: one of the problem codes. Empty if a node of an earlier release has reported it.",
        "parts": "The summary, reason and advice in parts; null if they are plain text.",
        "quotes": "Further texts that it stands for, such as one of `protected.reasons`, which a client need not show "
        "again. Null if a node of an earlier release has reported it.",
    },
    "Found": {
        "file": "The binlog file that contains the transaction.",
        "position": "The position at which the transaction starts.",
        "gtid": "The transaction's GTID; null if it has none.",
        "time": "The Unix time of its commit by the application. On MariaDB and 5.7, when its last statement began.",
        "microseconds": "The fraction of `time`; 0 on MariaDB and 5.7.",
        "mariadb": "The binlogs come from MariaDB.",
        "port": "The port on which this node serves replicas.",
        "user": "An account in the users file that may read binlogs; null if there is none.",
        "tls": "This node offers TLS to replicas.",
    },
    "Founded": {
        "cluster_id": "The ID of the new cluster.",
        "disk": "The incarnation of the data directory on which the cluster was bootstrapped.",
        "fetching": "The node is still reading the archive. Repeat the request to keep waiting.",
        "warnings": "How far the archive reaches, and any steps that are left to the administrator.",
        "progress": "The current step, while `fetching` is true.",
    },
    "Gtid": {
        "executed": "All transactions that the log contains or once contained, as in `gtid_executed`.",
        "purged": "The executed transactions that are in no binlog file, as in `gtid_purged`.",
        "position": "The end of the log as FILE:POSITION while the source's transactions have no GTIDs; else null.",
    },
    "LastFailover": {
        "time": "The Unix time of the switch to the new source.",
        "former": "The source that failed.",
        "to": "The server that replaced it.",
        "reason": "What was wrong with the source.",
        "automatic": "Kingbus started the failover, and not a command.",
        "protected": "The source was protected, so no commit that a client saw succeed was lost.",
    },
    "LastPromotion": {
        "time": "The Unix time at which the promotion finished.",
        "former": "The previous source.",
        "to": "The server that replaced it.",
        "requested_by": "Who asked for it, as text for people; null if a leader of an earlier release began it.",
    },
    "Losing": {
        "id": "The reader's ID, as in the list of replicas.",
        "user": "The account that the reader used.",
        "seconds": "The estimated time until the binlogs that it needs are purged.",
    },
    "Member": {
        "name": "The member's `node.name`.",
        "address": "The Raft address at which other nodes reach it; empty for a node without `raft.listen`.",
        "role": "The member's Raft role. A witness is a full voter with negative priority.",
        "match_index": "The last log entry known to be durable on the member. Only the leader knows it for all.",
        "connected": "The member is reachable.",
        "priority": "The highest priority is preferred as leader.",
        "admin": "The URL of the member's admin API; null if unknown.",
        "joining": "The member is a learner that becomes a voter once it has caught up.",
        "round_trip_seconds": "The round-trip time to the member.",
        "in_flight_bytes": "Bytes sent to the member and not yet acknowledged. Only the leader knows it.",
        "slow": "`disk` or `cpu` while that makes the member much slower than the others. Only the leader knows it.",
        "version": "The member's Kingbus version; null if it did not respond, and with `local=true`.",
        "config": "The state of the member's configuration; null if it did not respond or cannot reload it, and with "
        "`local=true`.",
    },
    "Mended": {
        "segment": "The file name of the repaired segment.",
        "source": "The node that supplied the copy.",
    },
    "MessagePart": {
        "text": "The text; empty for a command. It may quote another field of the status, with commands in backticks.",
        "command": "The words of a suggested command after `kingbus`, unquoted; null for text.",
    },
    "Moment": {
        "time": "The Unix time of the sample.",
        "node": "The node that was the leader.",
        "source_bytes": "Bytes received from the source per second.",
        "transactions": "Complete transactions received from the source per second.",
        "lag_seconds": "The lag behind the source; null if unknown.",
        "commit_seconds": "The average time until a quorum had a batch on disk; null if there was no batch.",
    },
    "NextFailover": {
        "state": "`waiting` for the failover's delay to pass, `running` a promotion, or `blocked` by `reason`.",
        "text": "The same as a sentence.",
        "seconds": "The time until the failover starts; null unless it is being counted down.",
        "reason": "Why automatic failover is blocked; empty if it is not.",
    },
    "PlacedMember": {
        "name": "The node's name, or the server's HOST:PORT.",
        "address": "The node's Raft address, or the server's HOST:PORT.",
        "kind": "`node` or `server`.",
        "host": "The machine on which it runs, or last ran; empty if that is not known.",
        "zone": "Its zone; empty if it has none.",
    },
    "Placement": {
        "survives": "The largest loss that the cluster survives, whichever it hits: `zone`, `host`, `process` or "
        "`nothing`. It is `unknown` if that depends on a host that is not known.",
        "summary": "The same in words, with the place whose loss would stop writes.",
        "advice": "What to move or to add; empty if there is no advice.",
        "is_at_risk": "The cluster is spread over several hosts or zones, but the loss of one would stop writes.",
        "members": "The nodes and the managed servers.",
        "unknown": "The names of the members whose host is not known.",
        "critical_hosts": "The hosts whose loss would stop writes; empty if the cluster is on one host.",
        "critical_zones": "The zones whose loss would stop writes; empty if the cluster is in one zone.",
        "unmatched": "The entries of `placement` in the leader's configuration that name no node and no server.",
    },
    "Primary": {
        "server": "The source's HOST:PORT.",
        "open": "Clients can write to the source; null if it cannot be polled.",
        "protected": "Whether the source is protected.",
        "candidates": "The servers that are configured as possible next sources, and the read replicas.",
        "promotion": "The current step of a running promotion; null if there is none.",
        "warnings": "Conditions on the servers that Kingbus cannot verify.",
        "managed": "Kingbus may fence, drain and promote servers; null if the leader is of an earlier release.",
        "last_promotion": "The last switchover or failover that has finished; null if none is known.",
        "is_standby": "The source belongs to someone else, and the cluster only reads it.",
    },
    "Standby": {
        "source": "The HOST:PORT of the source.",
        "source_state": "What the leader has last found there. Another cluster is read-only once it has handed over.",
        "ready": "The cluster could take over as soon as the writes there have ended.",
        "obstacles": "Why it is not ready.",
        "next_source": "The server that would be promoted; null if none can be.",
        "lag_seconds": "How far that server, or else the log, is at least behind the source; null if that is unknown.",
        "uncopied_accounts": "The source's accounts that are missing or different on the cluster's servers, and why.",
        "take_over_requested": "`source.standby.take_over` is set on the leader.",
        "waiting_for": "Why the source's writes are not known to have ended; empty if they have.",
        "errant_gtids": "After a hand-over, the log's transactions that the other cluster has taken over without.",
    },
    "Takeover": {
        "time": "When it happened, as Unix time.",
        "former": "The HOST:PORT of the old source.",
        "to": "The HOST:PORT of the server that was promoted.",
        "log_end": "The log's GTIDs at that moment.",
        "confirmed": "The log had every commit of the old source. False if a loss was accepted.",
        "from_cluster": "The old source is another Kingbus cluster.",
        "late_gtids": "The old source's commits that the log lacks, as last seen while `source.standby` is set.",
    },
    "TakeoverResult": {
        "former": "The HOST:PORT of the old source.",
        "to": "The HOST:PORT of the new source; null in a dry run that finds none.",
        "steps": "The steps, in order.",
        "obstacles": "In a dry run, what would block the takeover.",
        "warnings": "What applications may miss on the new source, and steps that have failed.",
        "events": "The scheduled events that start to run.",
        "log_end": "The log's GTIDs at the takeover, or now in a dry run.",
        "next_steps": "How to keep the old source from taking writes, and how to prepare the way back.",
        "already_done": "This request changed nothing, and reports an earlier takeover.",
    },
    "HandOverResult": {
        "former": "The HOST:PORT of the source that is fenced.",
        "to": "The first of `source.standby.endpoints`.",
        "log_end": "The log's GTIDs.",
        "warnings": "What remains to be done.",
        "already_done": "This request changed nothing, because the cluster is a standby.",
        "errant_gtids": "The log's transactions that the other cluster has taken over without.",
        "obstacles": "Why this cluster cannot follow the other one yet. Its source is fenced nevertheless.",
        "next_steps": "What to do about the servers and the readers, once `accept_loss` has reset the log.",
        "steps": "The steps that this request has run, or in a dry run would run.",
    },
    "DrainResult": {
        "server": "The server's HOST:PORT.",
        "state": "`drained`: it is fenced, and can be stopped. `undone`: it is no longer drained.",
        "source": "The source's HOST:PORT now.",
        "closed_seconds": "How long a switchover stopped writes; null if there was none.",
        "warnings": "What an administrator should know, such as that no server takes writes.",
    },
    "ProblemParts": {
        "code": "The kind of problem. The codes of causes and of `reason_parts` may change between releases.",
        "summary": "What is wrong.",
        "reason": "Why, unless `cause` says so.",
        "cause": "The problem that has led to this one; null if there is none.",
        "advice": "What to do.",
    },
    "Promoted": {
        "to": "The new source's HOST:PORT.",
        "former": "The former source's HOST:PORT.",
        "steps": "The steps, in order.",
        "closed_seconds": "How long no server accepted writes; null after a failover and in a dry run.",
        "warnings": "Problems that need the administrator's attention.",
        "already_done": "This request changed nothing, and reports an earlier promotion.",
    },
    "Protection": {
        "state": "Whether the source is protected; `off` if `source.failover` is off.",
        "reasons": "Why the source is not protected.",
        "failover_seconds": (
            "An estimate of the pause in writes if the source crashed now; null if no candidate can be promoted, or if "
            "its speed is not known yet."
        ),
    },
    "Purged": {
        "files": "The number of purged files; 0 with `keep_archived`.",
        "oldest": "The oldest remaining file; null if nothing is purged.",
        "purged": "The cluster's purged GTID set.",
        "held": "The number of files that are kept because a connected replica needs them.",
        "names": "The names of the purged files.",
        "bytes": "The total size of the purged files.",
        "cut_off": "Disconnected replicas that still need the purged files. They get error 1236 if they reconnect.",
        "silent": "Nodes that did not respond. Replicas that only they know are missing from `cut_off`.",
        "archive": "The archive's URL, if there is one. Purged files stay there for restores, but are not served.",
        "freed_bytes": "With `keep_archived`, the disk space freed on the leader.",
    },
    "QueryConnections": {
        "open": "The number of client sessions that have a connection to the source.",
        "limit": "The setting `serve.max_query_connections`.",
    },
    "RejoinCheck": {
        "was_source": "The server has been the source.",
        "accounts": "The users with which the cluster logs in to the server.",
        "statements": "The SQL with which the leader would point the server at the cluster, without the password.",
        "obstacle": "Why the leader cannot point the server at the cluster; empty if it can.",
        "may_be_seen": "Clients may have seen its errant transactions succeed, so the cluster is to keep them.",
    },
    "Replica": {
        "id": "Identifies the replica here, in metrics and for `DELETE`: its server_uuid, else `server-<id>`, else "
        "`connection-<number>@<node>`. The first two forms survive a reconnect to any node. It reveals no address or "
        "user.",
        "server_id": "The replica's server ID.",
        "uuid": "The replica's server_uuid; null if it sent none.",
        "host": "The client's address and port.",
        "report_port": "The port on which the replica says that it listens; null if it has not registered one.",
        "user": "The account that the replica logged in with.",
        "version": "The version that the client reported; null if it sent none.",
        "file": "The binlog file of the last event sent; null if nothing was sent.",
        "position": "The position in `file` after the last event sent.",
        "gtid_sent": "The GTIDs that the replica had or has been sent.",
        "lag_bytes": "Committed bytes not sent yet; null if nothing was sent, or if `file` has been purged.",
        "lag_seconds": "The age of the next event to send; 0 if everything was sent, null if unknown.",
        "node": "The node that the replica is or was connected to.",
        "sent_bytes": "Bytes that this node has sent to the replica, over all its connections.",
        "connection": "The connection ID on that node, as for SQL's KILL.",
        "semi_sync": "The replica sends semi-sync acknowledgements.",
        "acks": "The number of acknowledgements on this connection.",
        "acked_file": "The binlog file of the last acknowledgement.",
        "acked_position": "The position of the last acknowledgement.",
        "connected": "The replica is connected now.",
        "last_seen": "The Unix time at which the replica disconnected; null while it is connected.",
        "error": "The error with which the replica was refused; null if it was not.",
        "by_gtid": "The replica requests binlogs by GTID, not by file and position.",
        "needs_purged": "The `error` is that the replica needs binlogs that have been purged.",
        "tables": "The user's table filter, such as `shop.* except shop.card_*`, cut to 1000 characters; null without "
        "one.",
        "saved_bytes": "Bytes that the table filter kept this node from sending to the replica, over all its "
        "connections.",
        "old_password": "The client has logged in with a password that is no longer its user's current one.",
        "stale_login": "Why the client would be refused if it reconnected: its user has another `password` or "
        "`auth_string`, has lost the `privilege` to replicate, or now needs `tls`. Null if no reason is known.",
        "only_there": "Errant transactions: GTIDs of a current or former source that the replica has and the cluster "
        "does not. MySQL only.",
    },
    "AutomaticRejoin": {
        "state": "`waiting`, `running`, `failed` (Kingbus will try again), `refused` (it will not), `rejoined`, "
        "`rewound`, or `left` to an administrator.",
        "promotion": "The number of the promotion that replaced the server.",
        "time": "The Unix time of the last change of this object.",
        "reason": "What is running, or why nothing is; may be empty.",
        "advice": "What an administrator can do; may be empty.",
        "failures": "The number of attempts that have failed.",
        "was_unlisted": "Whether the server was removed from the list of servers before it had rejoined.",
    },
    "SavedErrant": {
        "id": "The first 12 hexadecimal digits of the file's SHA-256.",
        "server": "The server that had the transactions.",
        "promotion": "The number of the promotion that replaced the server.",
        "time": "The Unix time at which the file was saved.",
        "transactions": "The number of transactions.",
        "gtids": "Their GTIDs, cut after 200 characters.",
        "bytes": "The size of the file.",
        "archive": "The URL of the archive that has the file; null if the nodes have it.",
        "nodes": "The nodes that have the file.",
        "dismissed": "Whether an administrator has applied or dismissed it.",
        "may_be_seen": "Whether a client may have seen one of the transactions succeed.",
    },
    "ServerHealth": {
        "restarts": "How often the source has restarted in the last 10 minutes, without a drain; 0 for the others.",
        "lacks_hook": "It is or can become the source, and no shutdown hook has announced itself since it started.",
        "compared_at": "When its rows were last compared with the source's, as Unix time; null if never.",
        "proved": "Whether a replica is known to have the source's rows.",
        "differs": "Whether a comparison has found other rows or objects than the source's.",
        "comparing": "Whether the leader is comparing its rows with the source's, or is about to.",
        "comparison_error": "Why the leader's comparisons of it fail; empty if they do not.",
        "rejoin": "The last automatic rejoin of a former source; null for another server, or if rejoining is manual.",
        "behind": "Whether a replica has not yet applied a transaction that the log had 10 s ago. It can still be "
        "promoted.",
        "server": "The server's address.",
        "role": "A former source is a `candidate` again once it has rejoined. For a read replica, see `reads_only`.",
        "was_source": "Whether a server at this address has been the source, and another one is now.",
        "purge_obstacle": "Why its binlogs grow in spite of `source.failover.purge_binlogs`; otherwise empty.",
        "state": "`detached`: neither the source nor a replica. `refused`: it runs, but cannot be polled. `unknown`: "
        "the leader has not polled it yet.",
        "error": "Why it cannot be polled; empty if it can.",
        "errant_gtids": "Its transactions that are not in the log; empty if there are none, or if it cannot be polled.",
        "obstacle": "Why a candidate that is `up` cannot be promoted, or why one that is `detached` cannot simply "
        "rejoin; otherwise empty.",
        "applied_lag_seconds": "The age of the oldest transaction that this server has not applied, as far as this "
        "leader has seen. Null for the source, for a server that is no replica or cannot be polled, and if the lag is "
        "unknown, as while the source does not answer.",
        "full": "Whether it has reached max_connections, or is so near it that new readers go to other replicas.",
        "awaited_lock": "The lock that keeps a replica's applier waiting, with the sessions that hold it; or empty.",
        "few_workers": "Whether it applies serially or with few threads, so that `kingbus candidates tune` would make "
        "it faster.",
        "tuning_obstacle": "Why it must do without the fastest settings for parallel apply, which could change rows, "
        "and what would allow them; otherwise empty.",
        "takes_reads": "Whether the address for reads leads to it.",
        "read_obstacle": "Why a server other than the source takes no reads; otherwise empty.",
        "reads_only": "Whether it is listed in `source.failover.read_replicas`, so that it is never promoted.",
        "manual_only": "Whether it is listed in `source.failover.manual_only`, so that it is promoted only by name.",
        "lost_accounts": "The nodes' users that its grant tables lack, or have with another password or fewer "
        "privileges.",
        "unknown_login": "Whether it refuses the admin account's name or password.",
        "unfinished": "Whether a command is changing its data, or was interrupted.",
        "may_be_empty": "Whether it is no replica and has none of the cluster's transactions, or refuses the login as "
        "a new server would.",
    },
    "Serving": {
        "nodes": "The HOST:PORT at which replicas reach each node, where it is known. Nodes that are up come first.",
        "server_id": "The `server_id` that replicas see.",
        "source_server_id": "The `server_id` with which the cluster reads from its source.",
        "log": "The state of the log, for `kingbus replicas add`. Its format is internal.",
        "filtered_users": "The users that have a table filter on this node.",
        "filters": "The patterns of each of those users, for `kingbus replicas verify`.",
        "knows_rejoin": "Always true. The commands of 0.6.0 read it.",
    },
    "UserFilter": {
        "user": "The user's name.",
        "include": "The patterns of the tables that the user gets.",
        "exclude": "The patterns of the tables that it does not get, even if they are included.",
    },
    "Source": {
        "endpoint": "The source's HOST:PORT.",
        "state": "The state of replication. `connecting` retries by itself; `refused` needs an administrator.",
        "error": "Why the cluster is not replicating; null if there is no error.",
        "error_parts": "`error` in parts, if `cause` is `no_space`; or null.",
        "semi_sync": "Semi-sync was negotiated on the current connection.",
        "lag_seconds": "The age of the newest event received; 0 when caught up, null if unknown.",
        "file": "The source's name for the binlog file of the last committed event.",
        "position": "The position in `file` up to which events are committed in the log.",
        "version": "The source's server version.",
        "missing": "The GTIDs because of which the source is refused, if known.",
        "waits": "False if semi-sync is or was in use, but the source does not wait for acknowledgements.",
        "clock_ahead": "Seconds by which the leader's clock is ahead of the source's.",
        "commit_wait_seconds": "How long commits on the source have waited for an acknowledgement without any of them "
        "finishing; 0 if none waits, null if unknown.",
        "commits_wait_for": "Why no commit has finished on the source for some seconds; null if commits move, if "
        "there are none, or if that is unknown.",
        "commit_stall_seconds": "How long commits have waited for `commits_wait_for`; otherwise 0, or null if unknown.",
        "warnings": "Settings with which the source does not log full rows, which CDC tools need, and those that a "
        "Galera cluster lacks for equal GTIDs on all members.",
        "cause": "A code for `error`: `no_space` on the nodes, or `transactions_missing`, `other_history` or "
        "`sessions_blocked` on the source; or null.",
        "standby_session": "This node has an idle session on the source to take over with; null if it needs none.",
        "doubt": "Why the source's transactions may not arrive although the cluster is connected; or null.",
        "other_acknowledgers": "If not 0, Kingbus does not acknowledge commits, because it has seen this many other "
        "semi-sync replicas.",
        "acknowledgers_missing": "How many more semi-sync replicas the source needs now, while Kingbus leaves "
        "acknowledging to them.",
        "retention": "How long the source keeps its binlogs; null until the leader has read that, and if the source "
        "is a Kingbus cluster.",
        "missing_transactions": "The log's transactions that the source lacks, as after another system's failover; "
        "null unless it is refused for that reason.",
    },
    "SourceRetention": {
        "expiry": "When the source purges a closed file by its age: `timed`, `never` or `unknown`.",
        "seconds": "That age, if `timed`. 0 means at once.",
        "max_bytes": "The source's limit on the size of all its binlogs, if it has one.",
        "too_short": "It keeps them for an hour or less, so the cluster is degraded.",
        "kept": "How long it keeps them, in words, with the settings that say so.",
        "text": "How long the cluster may be away, in words, followed by `kept`.",
        "remedy": "What to do if the retention is too short or unknown; may be empty.",
    },
    "MissingTransactions": {
        "endpoint": "The HOST:PORT of the server that lacks them.",
        "gtids": "Their GTIDs. For MariaDB, ranges such as `0-1-8..10`.",
        "count": "Their number. For MariaDB, it is computed from the sequence numbers.",
        "reused": "GTIDs that the server has given to other transactions although the log has their numbers; may be "
        "empty. For MySQL, only the newest.",
        "save": "The command that saves them to a file.",
        "save_words": "The arguments of `kingbus` in `save`.",
        "ways": "The ways to continue. Choose one.",
    },
    "WayToContinue": {
        "text": "What it achieves, what to do first, and its consequences.",
        "command": "The shell command.",
        "command_words": "The arguments of `kingbus` in `command`; empty if it runs other programs.",
    },
    "SourceDetails": {
        "settings": "The source settings in effect.",
        "status": "The state of replication from the source.",
        "missing": "The GTIDs because of which the source is refused, if known.",
        "identity": "Distinguishes this source from other servers: `uuid:…` for MySQL, `server_id:…` for MariaDB. "
        "A Galera member adds `/` and its wsrep_gcomm_uuid.",
        "tls": "The TLS version of the connection; null without TLS.",
        "compression": "The compression algorithm of the connection; null without compression.",
        "warnings": "Problems that do not stop replication.",
    },
    "SourceSettings": {
        "endpoints": "HOST:PORT addresses, tried in this order.",
        "flavor": "The required server type: auto, mysql or mariadb.",
        "user": "The replication user on the source.",
        "server_id": "The server ID with which Kingbus connects to the source.",
        "semi_sync": "Kingbus offers semi-sync acknowledgements.",
        "compression": "The allowed algorithms, in order of preference.",
        "tls": "The TLS settings: `mode`.",
        "start": "Where an empty log starts: earliest, current, a GTID set or FILE:POSITION.",
        "retry": "The `initial` and `max` delay between connection attempts, in seconds.",
        "stopped": "An administrator has stopped replication.",
        "accept_missing": "The GTIDs that a forced switch allows the source to lack.",
    },
    "Status": {
        "node": "This node's name.",
        "role": "This node's Raft role. A witness is a full voter with negative priority.",
        "term": "The current Raft term.",
        "leader": "The leader's name; null if this node knows of none.",
        "quorum": "This node has quorum contact.",
        "commit_index": "The index of the last committed log entry on this node.",
        "last_index": "The index of the last log entry on this node.",
        "members": "The members of the cluster.",
        "source": "The state of replication from the source.",
        "gtid": "The GTID sets of this node's log.",
        "replicas": "The replicas of all nodes that responded.",
        "storage": "The log on this node's disk.",
        "ready": "This node can serve replicas.",
        "version": "This node's Kingbus version.",
        "reasons": "Why this node is not ready.",
        "silent": "The nodes that did not respond in time.",
        "suspended": "Why this node cannot become leader, such as a full disk; null if it can.",
        "copying": "The progress of copying the log from another node; null if no copy is running.",
        "waiting_for": "What this node is waiting for, such as a quorum, and what to do about it.",
        "cluster_id": "The cluster's ID; empty if this node does not belong to a cluster yet.",
        "disk": "The incarnation of the data directory, which changes when the directory is replaced. It is a string "
        "because it has more digits than a JavaScript number.",
        "awaited_voters": "The number of voters needed before replication starts; 0 once it has been reached.",
        "members_change": "The latest change to `members` is not committed yet, and may be rolled back.",
        "last_term": "The term of the last log entry. Of two surviving logs, the one with the higher term has more of "
        "the acknowledged transactions, whatever their lengths.",
        "overruled": "Source settings in this node's configuration that the cluster's stored settings override.",
        "certificate_ends": "The earliest expiry of this node's TLS certificates, as Unix time.",
        "verdict": "The health of the cluster.",
        "protected": "Whether the source is protected.",
        "archive": "The state of the archive; null if there is none.",
        "losing": "Disconnected readers that need binlogs which will be purged within a day.",
        "unreadable": "Why this node cannot read binlogs from the archive; empty if it can.",
        "lacks_encryption": "The source encrypts its binlog, and this node lacks `storage.encrypted_volume`.",
        "users_error": "Why this node rejected its changed users file; empty if it did not.",
        "supports_filters": "This node accepts `tables` and `uncompress_events` in its users file.",
        "supports_placement": "This node accepts `placement`, and `priorities`, `manual_only` and `host_down_after` in "
        "`source.failover`.",
        "supports_purge": "This node accepts `source.failover.purge_binlogs`.",
        "supports_keep_table_ids": "This node accepts `keep_table_ids` in its users file.",
        "failover": "This node's `source.failover.mode`: `off`, `manual` or `automatic`.",
        "servers": "The managed servers; empty if `source.failover` is not configured.",
        "placement": "Which losses the cluster survives; null if the leader has not responded, or is of an earlier "
        "release.",
        "next_failover": "Whether and when Kingbus will replace the source; null while the source works, or if that "
        "is left to an administrator.",
        "last_failover": "The last failover; null if there was none.",
        "later_promotion": "The last promotion, if it came after `last_failover`: a switchover, or any promotion by a "
        "leader of an earlier release.",
        "saved_errant": "The files that rewinds have saved in the last 30 days, oldest first.",
        "query_connections": "This node's pass-through connections to the source.",
        "config": "The state of this node's configuration. A node that cannot reload it lacks this field.",
        "is_standby": "The source belongs to someone else, and the cluster only reads it.",
        "standby": "Whether the standby could take over; null if the cluster is none, or the leader has not responded.",
        "takeover": "The last takeover; null if there was none, or if the cluster is a standby.",
        "reason_parts": "Those of `reasons` that have a cause, in parts.",
        "accepted_differences": "This node's `source.failover.accept_differences`.",
    },
    "Step": {
        "text": "What the step does.",
        "seconds": "How long the step took. In a dry run, an estimate, or null if there is none.",
        "server": "The server on which `statements` run.",
        "statements": "The SQL statements of the step.",
    },
    "Storage": {
        "segments": "The number of segment files.",
        "bytes": "The size of the log on disk.",
        "oldest": "The Unix time of the oldest event on this disk.",
        "free_bytes": "The free space on the file system.",
        "capacity_bytes": "The size of the file system.",
        "low_on_space": "The disk is full or nearly full.",
        "damaged": "The number of corrupt segments that are not repaired yet.",
        "scrubbed": "The Unix time of the last scrub of the whole log.",
    },
    "Verdict": {
        "state": "`down` if no node has both a quorum and a leader, `degraded` for any other problem.",
        "text": "All findings in one string, separated by semicolons.",
        "summary": "The first problem in one line of at most 95 characters.",
        "findings": "The problems, each once. The leader's come first.",
    },
}


class SchemaGenerator(GenerateJsonSchema):
    """A generator of JSON schemas that refer to each other by their published names."""

    def normalize_name(self, name: str) -> str:
        return _PUBLISHED_NAMES.get(name) or super().normalize_name(name)


def describe(schema: dict[str, Any]) -> None:
    """Add the published name and the descriptions to a generated JSON schema, in place."""
    title = schema.get("title", "")
    if title in _PUBLISHED_NAMES:
        title = schema["title"] = _PUBLISHED_NAMES[title]
    if title in SCHEMAS:
        schema["description"] = SCHEMAS[title]
    for name, description in FIELDS.get(title, {}).items():
        if name in schema["properties"]:
            schema["properties"][name]["description"] = description
