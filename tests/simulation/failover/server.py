"""A model of a MySQL or MariaDB server. tests/integration/failover/test_server_model.py compares it with real ones."""

from dataclasses import dataclass
from functools import lru_cache
from itertools import count

from kingbus_node.binlog.executed import executed_from_json
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.facts.gtids import ServerGtids
from kingbus_node.dbserver.facts.identity import ServerIdentity
from kingbus_node.store.behaviour import Behaviour
from kingbus_node.util.addresses import Address

from .scheduler import Condition

DIALECTS = {"mysql": Dialect.of("8.4.2"), "mariadb": Dialect.of("10.11.11-MariaDB")}
CLUSTER_UUID = "00000000-0000-0000-0000-00000000c1c1"
parse_gtids = lru_cache(4096)(executed_from_json)


@dataclass(eq=False, slots=True)
class Transaction:
    """Two transactions can have one GTID, after a rewind or the loss of a disk."""

    writer: ServerIdentity
    number: int
    changes_account: bool = False
    is_stray: bool = False  # a DBA has written it on a replica
    is_heartbeat: bool = False  # a provider has written it to a table of its own

    @property
    def gtid(self):
        return f"{self.writer.uuid}:{self.number}" if self.writer.uuid else f"0-{self.writer.server_id}-{self.number}"

    def __str__(self):
        return f"db{self.writer.server_id}:{self.number}"


def gtids_of(dialect, transactions):
    """Return gtid_executed or gtid_binlog_state for a history."""
    last = sorted({one.writer.name: one.number for one in transactions}.items(), key=lambda item: item[1])
    form = "0-{}-{}" if dialect.is_mariadb else "{}:1-{}"
    return parse_gtids(dialect.flavor, ",".join(form.format(*item) for item in last))


@dataclass(eq=False, slots=True)
class Client:
    """An application's session."""

    id: int
    commit: Transaction | None = None  # which it waits for
    has_succeeded: bool = False  # its last commit


@dataclass(slots=True)
class Channel:
    node: str
    is_receiving: bool = True
    is_applying: bool = True
    is_connected: bool = False
    knows_source: bool = False
    has_failed: bool = False  # its last attempt to connect
    has_filter: bool = False
    error: int = 0  # the code with which its applier has stopped
    failed: Transaction | None = None  # at which it has stopped


class Server:
    cluster_uuid = CLUSTER_UUID  # of the nodes that it replicates from
    binlog_reads = 0  # apart from the source reader's

    def __init__(self, scheduler, dialect, number):
        self.scheduler, self.dialect = scheduler, dialect
        self.name = f"db{number}"
        self.address = Address(self.name, 3306)
        self.written = Condition(scheduler)
        self.on_shown = lambda _server, _transactions: None  # called with what a client has seen
        self._number, self._ids = number, count(1)
        self.boot = 0
        self.shut_down_boots = set()  # those that did not end with a crash
        self.statements = []  # the changes that it has been sent
        self.on_statement = lambda _statement: None  # for scripted cases. It runs first, and may raise QueryError
        self.polled = {}  # for scripted cases: the fields of `PolledServer` that the model lacks
        self.variables = {}  # for scripted cases: the global variables that the model lacks
        self.options = {"sql_mode": ""}  # the `settings` that it starts with, which decide how it behaves
        self.open_writes = 0  # for scripted cases: the sessions that have changed rows and not committed yet
        self.replace_disk()
        self.has_lost_disk = False
        self.start()

    def replace_disk(self):
        uuid = "" if self.dialect.is_mariadb else f"{self._number:08}-0000-0000-0000-{next(self._ids):012}"
        self.identity, self.has_lost_disk = ServerIdentity(self._number, uuid), True
        self.committed, self.waiting = [], []  # together they are its binlog
        self.skipped = []  # it has their GTIDs, but not their rows
        self.applied = ""  # gtid_slave_pos
        self.applier_error = 0  # the code with which it fails to apply any transaction
        self.channel, self.starts_fenced, self.has_accounts, self.is_unfinished = None, False, True, False

    def start(self):
        """Crash recovery commits everything that is in the binlog."""
        self.committed, self.waiting, self.clients = self.binlog, [], []
        self.is_up, self.is_paused, self.boot = True, False, max(self.boot + 1, int(self.scheduler.unix_time))
        self.is_fenced = self.is_read_only = self.starts_fenced
        self.mode_changed = self.is_drained = self.has_semi_sync = False
        self.has_lossy_flush = False  # innodb_flush_log_at_trx_commit is 0
        self.unacknowledged, self._killed = 0, set()
        self.settings, self.volatile = dict(self.options), set()
        if self.channel is not None:
            self.channel = Channel(self.channel.node)

    def lose_unflushed(self):
        """Lose the rows of the last commits in a crash. The binlog keeps their GTIDs."""
        self.skipped += self.committed[-2:]

    def crash(self):
        self.is_up, self.is_paused, self.clients = False, False, []
        self.written.notify_all()

    def shut_down(self):
        self.shut_down_boots.add(self.boot)
        self.set_semi_sync(enabled=False)
        self.crash()

    @property
    def binlog(self):
        return self.committed + self.waiting

    @property
    def blocks_logins(self):
        """An account statement keeps the lock on the accounts while it waits for its acknowledgement."""
        return any(one.changes_account for one in self.waiting)

    def behaviour(self):
        return Behaviour(self.dialect.version_text, dict(self.settings), {}, ())

    def gtids(self):
        logged = gtids_of(self.dialect, self.binlog)
        if self.dialect.is_mariadb:
            return ServerGtids(logged, applied=parse_gtids(self.dialect.flavor, self.applied))
        executed = gtids_of(self.dialect, self.committed) if self.waiting else logged
        return ServerGtids(executed, logged - executed if self.waiting else GtidSet())

    # Applications

    def log_in(self):
        if not self.is_up or self.is_paused or self.is_fenced or self.blocks_logins:
            return None
        self.clients.append(client := Client(next(self._ids)))
        self.on_shown(self, self.committed)
        return client

    def write(self, client, *, changes_account=False):
        """Begin a commit, and return False if the server refuses it."""
        client.has_succeeded = False
        if self.is_read_only or client not in self.clients:
            return False
        client.commit = Transaction(self.identity, self._next_number(), changes_account)
        self.waiting.append(client.commit)
        self.written.notify_all()
        if not self.has_semi_sync:
            self._finish(len(self.waiting))
        return True

    def _next_number(self):
        return max((one.number for one in self.binlog if one.writer.uuid == self.identity.uuid), default=0) + 1

    def _finish(self, number):
        if self._killed.intersection(self.waiting[number : number + 1]):
            number = len(self.waiting)
        finished, self.waiting = self.waiting[:number], self.waiting[number:]
        self.committed += finished
        if self.clients:
            self.on_shown(self, finished)
        for client in self.clients:
            if client.commit in finished:
                client.commit, client.has_succeeded = None, True

    # Replication

    def acknowledge(self, logged):
        self._finish(sum(one in logged for one in self.waiting))

    def apply(self, transaction):
        """With semi-sync on, the applier's commits wait too."""
        if self.applier_error:
            self.channel.is_applying = False
            self.channel.error = self.applier_error
            self.channel.failed = transaction
            return
        if self.channel.has_filter or transaction.writer.server_id == self.identity.server_id:
            self.skipped.append(transaction)
        self.applied = f"0-{transaction.writer.server_id}-{transaction.number}"
        (self.waiting if self.has_semi_sync else self.committed).append(transaction)

    # Administrators

    def write_stray(self):
        """Commit a transaction in spite of read_only."""
        self.committed.append(Transaction(self.identity, self._next_number(), is_stray=True))

    def log_flush(self):
        """Log a FLUSH statement in spite of read_only, which the reader finds only at its next turn."""
        self.committed.append(Transaction(self.identity, self._next_number()))

    def skip_failed(self):
        """Give the server the GTID of the transaction at which its applier has stopped, without the rows."""
        self.applier_error = 0
        self.skipped.append(self.channel.failed)
        self.apply(self.channel.failed)

    def start_replication(self):
        if (channel := self.channel) is not None:
            channel.is_receiving = True
            channel.is_applying = True
            channel.has_failed = False
            channel.error = 0
            channel.failed = None

    def set_semi_sync(self, *, enabled):
        self.has_semi_sync = enabled
        if not enabled:
            self.unacknowledged += len(self.waiting)
            self._finish(len(self.waiting))

    def set_fenced(self, *, fenced):
        """offline_mode disconnects the clients, while init_connect only refuses new ones."""
        self.is_fenced, self.mode_changed = fenced, True
        if fenced and not self.dialect.is_mariadb:
            self.clients = []

    def kill(self, number, *, is_soft):
        """The commit goes on waiting, except after MariaDB's hard kill: then it ends as soon as it is the first.

        The other commits of its group end with it. The model assumes the worst, which is that all are in one group.
        """
        for client in [one for one in self.clients if one.id == number]:
            self.clients.remove(client)
            if client.commit is not None and self.dialect.is_mariadb and not is_soft:
                self._killed.add(client.commit)
                self._finish(0)
