"""``make copies``: copy random schemas and values, and check Kingbus's verdicts against an independent comparison.

For each seed:

1. `backup create` and `restore --into` must give the same bytes, and report that.
2. The copy becomes a replica. While clients write, `replicas verify` must find it equal.
3. Two thirds of its objects get one unlogged change each. `replicas verify` must name exactly those.

The copy is also of the next release: 8.0 to 8.4, 8.4 to 9.7, and 10.11 to 11.8. Those rounds have smaller schemas.
Releases with clones then repeat each seed with one. It must be refused until the tables outside InnoDB are gone.

A failure prints the options that repeat it, with only the parts of the schema that it concerns.
"""

import argparse
import itertools
import json
import random
import signal
import subprocess
import sys
import threading
from collections.abc import Collection, Iterable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

from support.forking.client import through_launcher
from support.jobs.archives import wait_gtids_archived
from support.object_stores.object_store import ObjectStore
from support.random_data.dice import TRAITS, install_named_zone
from support.random_data.objects import ACCOUNT_HOST
from support.random_data.oracle import SYSTEM_SCHEMAS, Aspect, Contents, Subject, differences, read_contents
from support.random_data.parts import Part, refusal
from support.random_data.schema import RandomSchema, remove_schema
from support.random_data.session import RawSession, quote_name
from support.testbeds.fixtures import Pool
from support.testbeds.long_runs import Report, progress_printer, temporary_pool

from kingbus_node.binlog.constants import Flavor
from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.fingerprints.model import ObjectName
from kingbus_node.demo.dba import Dba, backup_arguments, restore_arguments
from kingbus_node.demo.servers.releases import RELEASES
from kingbus_node.demo.servers.replication import Upstream, replicate, wait_caught_up
from stress.clones import CLONE_RELEASES, Clones

NEXT_RELEASES = {"mysql-8.0": "mysql-8.4", "mysql-8.4": "mysql-9.7", "mariadb-10.11": "mariadb-11.8"}
_UPGRADE_ROUTINE_GRANTS = (
    "ALTER TABLE mysql.procs_priv MODIFY Routine_type ENUM('FUNCTION', 'PROCEDURE', 'LIBRARY') NOT NULL"
)
_COMMAND_SECONDS = 240
_WRITES = 100
_WRITE_PAUSE = 0.01
_FEWEST_TABLES = 15
"""With fewer, the server has refused too much of a schema for a run to mean anything."""


class Failure(AssertionError):
    """A property that does not hold. `parts` has the numbers of those that show it, if they are known."""

    def __init__(self, message: str, parts: Iterable[int | None] = ()) -> None:
        super().__init__(message)
        self.parts = sorted({number for number in parts if number is not None})


class Copies:
    """A source with a node and an archive, and a second server. Each seed empties both."""

    def __init__(self, pool: Pool, release: str, copy_release: str = "", without: Collection[str] = ()) -> None:
        # No dump can bring the values of those columns to MySQL 9.7, and the restore rightly says that they differ.
        self._without = [*without, "divided-columns"] if copy_release == "mysql-9.7" else without
        self._options = ["--method=dump", f"--release={release}", *(f"--without={trait}" for trait in without)]
        self._options += [f"--copy-release={copy_release}"] if copy_release else []
        self._source, self._copy = pool.server(release), pool.server(copy_release or release)
        for server in (self._source, self._copy):
            install_named_zone(server)
        directory = pool.directory / f"copies-{self._source.server_id}"
        (directory / "bucket").mkdir(parents=True)
        archive = {"url": f"file://{directory}/bucket", "interval": "100ms"}
        self._node = pool.node(self._source, {"archive": archive})
        self._dba = Dba(directory / "dba", self._copy.binaries, archive)
        self._dba.program = through_launcher(self._dba.program)

    def check(self, seed: int, only: Collection[int] = ()) -> str:
        """Check the properties for a seed, or `only` for some parts of it. Return a summary, or raise Failure."""
        self._empty()
        schema = self._schema(seed)
        schema.parts = {number: part for number, part in schema.parts.items() if not only or number in only}
        schema.create(self._source)
        self._copy.sql(schema.copy_settings)
        expected = read_contents(self._source)
        tables = [rows for subject, rows in expected.items() if subject.aspect is Aspect.ROWS]
        assert only or len(tables) >= _FEWEST_TABLES, [part.refused[:1] for part in schema.parts.values()]
        try:
            self._check_restore(schema, expected)
            writes = self._check_equal_under_load(schema)
            changes = self._check_changes_are_found(schema)
        except Failure as failure:
            failure.parts = failure.parts or sorted(only)
            failure.add_note(self._describe(seed, schema, failure.parts))
            raise
        tables = [rows for subject, rows in expected.items() if subject.aspect is Aspect.ROWS]  # those that are left
        rows = sum(table.total() for table in tables)
        return f"{len(tables)} tables with {rows} rows are equal, also under {writes} writes; {changes} changes found"

    def shrink(self, seed: int, failure: Failure) -> Failure:
        """Halve the parts of a seed for as long as one half still fails, and return the last failure."""
        parts = failure.parts or list(self._schema(seed).parts)
        if len(parts) > 1:
            for half in (parts[: len(parts) // 2], parts[len(parts) // 2 :]):
                try:
                    self.check(seed, half)
                except Failure as smaller:
                    return self.shrink(seed, smaller)
        return failure

    @property
    def _crosses_releases(self) -> bool:
        return self._copy.binaries.release != self._source.binaries.release

    def _schema(self, seed: int) -> RandomSchema:
        return RandomSchema(seed, self._source, self._without, is_small=self._crosses_releases)

    def _empty(self) -> None:
        copy, dialect = self._copy, Dialect(self._copy.flavor, self._copy.binaries.version)
        word = "SLAVE" if copy.binaries.release.is_mysql_5 else "REPLICA"
        copy.sql("SET GLOBAL sql_mode = DEFAULT", f"STOP {word}", f"RESET {word} ALL")
        remove_schema(copy, logged=False)
        copy.sql(dialect.reset_binlogs, *(["SET GLOBAL gtid_slave_pos = ''"] if copy.flavor is Flavor.MARIADB else []))
        remove_schema(self._source, logged=True)

    def _copy_differences(self, expected: Contents) -> dict[Subject, str]:
        found = differences(expected, read_contents(self._copy))
        spelled = Aspect.CATALOG if self._crosses_releases else None
        return {subject: text for subject, text in found.items() if subject.aspect is not spelled}

    def _check_restore(self, schema: RandomSchema, expected: Contents) -> None:
        wait_gtids_archived(self._source, self._node)
        backup = self._run([*backup_arguments(self._source), "-o", "json"])
        if backup.returncode != 0:
            raise Failure(f"backup create failed:\n{backup.stderr}")
        restore = self._run(restore_arguments(self._copy, f"--backup={json.loads(backup.stdout)['id']}"))
        output = restore.stdout + restore.stderr
        if restore.returncode != 0 and "--accept-differences" not in output:
            raise Failure(f"restore --into failed:\n{output}")
        if restore.returncode != 0:
            self._copy.sql("FLUSH LOCAL PRIVILEGES")  # the restore has stopped before that
        if self._copy.binaries.release.name == "mysql-9.7" and self._crosses_releases:
            # The restore asks for a restart with --upgrade=FORCE. This is the part of it that DROP USER needs.
            self._copy.sql("SET sql_log_bin = 0", _UPGRADE_ROUTINE_GRANTS)
        if found := self._copy_differences(expected):
            raise _differing(
                f"the copy differs, and restore --into exited with {restore.returncode}:\n{output}", found, schema
            )
        if restore.returncode != 0 or "all are equal" not in output:
            raise Failure(f"the copy is equal, but restore --into does not say so:\n{output}")

    def _check_equal_under_load(self, schema: RandomSchema) -> int:
        replicate(self._copy, Upstream(self._node.port))
        with self._writing([part for part in schema.parts.values() if part.write], schema.dice) as writes:
            code, named, output = self._verify()
        wait_caught_up(self._source, self._copy)
        if found := _without_counters(self._copy_differences(read_contents(self._source))):
            raise _differing("replication itself has changed the copy", found, schema)
        if code != 0:
            parts = (number for number, part in schema.parts.items() if _named(part, named))
            raise Failure(f"the replica is equal, but replicas verify exited with {code}:\n{output}", parts)
        return len(writes)

    @contextmanager
    def _writing(self, parts: list[Part], rng: random.Random) -> Iterator[list[str]]:
        """Write to the source inside the context. Yield the list of the statements that it has accepted."""
        done, writes = threading.Event(), []
        # The same statements over and over, so that the values do not depend on the machine's speed.
        script = [(part, part.write()) for part in rng.choices(parts, k=_WRITES if parts else 0)]

        def write() -> None:
            with RawSession(self._source, logged=True) as session:
                for number, (part, statement) in enumerate(itertools.cycle(script)):
                    part.enter(session)
                    if not refusal(session, statement):
                        writes.append(statement)
                    if done.wait(_WRITE_PAUSE) and number >= _WRITES:
                        return

        with ThreadPoolExecutor(1) as threads:
            client = threads.submit(write)
            try:
                yield writes
            finally:
                done.set()
                client.result()

    def _check_changes_are_found(self, schema: RandomSchema) -> int:
        before = read_contents(self._copy)
        with RawSession(self._copy, logged=False) as session:
            changes = {n: part.change(session) for n, part in schema.parts.items() if n in schema.to_change}
        found = _without_counters(differences(before, read_contents(self._copy)))
        changed = {schema.part_of(subject.name) for subject in found}
        code, named, output = self._verify()
        if code not in (0, 1):
            raise Failure(f"after unlogged changes, replicas verify exited with {code}:\n{output}")
        reported = {number for number, part in schema.parts.items() if _named(part, named)}
        lines = [f"not found: {changes.get(number)}" for number in changed - reported]
        lines += [f"equal, but reported: {schema.parts[number].names}" for number in reported - changed]
        if lines or (code == 0) == bool(changed):
            raise Failure("\n".join([f"replicas verify exited with {code}", *lines, output]), changed ^ reported)
        return len(changed)

    def _verify(self) -> tuple[int, list[str], str]:
        """Run `replicas verify`. Return its exit code, the names of the objects that are not equal, and its output."""
        admin = f"--admin=http://127.0.0.1:{self._node.admin_port}"
        done = self._run(
            ["replicas", "verify", f"127.0.0.1:{self._copy.port}", "--defaults-file=my.cnf", admin, "-ojson"]
        )
        result = json.loads(done.stdout) if done.stdout else {"differences": [], "uncompared": []}
        found = [finding["name"] for finding in (*result["differences"], *result["uncompared"])]
        return done.returncode, found, done.stdout + done.stderr

    def _run(self, arguments: list[str]) -> subprocess.CompletedProcess[str]:
        with self._dba.start(arguments, subprocess.PIPE, subprocess.PIPE) as process:
            try:
                stdout, stderr = process.communicate(timeout=_COMMAND_SECONDS)
            finally:
                process.kill()
        return subprocess.CompletedProcess(arguments, process.returncode, stdout, stderr)

    def _describe(self, seed: int, schema: RandomSchema, parts: list[int]) -> str:
        options = [*self._options, f"--seed={seed}", "--rounds=1", *(f"--only={number}" for number in parts)]
        lines = [f"source: {schema.source_settings}", f"copy: {schema.copy_settings}"]
        for number in parts:
            created = [text for text in schema.parts[number].accepted if not text.startswith("INSERT")]
            lines.append(f"part {number}, without its rows: {'; '.join(created)!r}")
        return "\n".join(
            [*lines, f"To repeat it: make copies ARGS='{' '.join(options)}{'' if parts else ' --shrink'}'"]
        )


class CloneCopies(Copies):
    """The same with a clone as the backup."""

    def __init__(self, pool: Pool, store: ObjectStore, release: str, seed: int, without: Collection[str] = ()) -> None:
        self._without = without
        self._options = ["--method=clone", f"--release={release}", *(f"--without={trait}" for trait in without)]
        self._clones = clones = Clones(pool, store, release, seed)
        self._source, self._copy, self._dba = clones.source(), clones.server(), clones.dba
        for server in (self._source, self._copy):
            install_named_zone(server)
        self._node = pool.node(self._source, {"archive": clones.archive})

    def summary(self) -> str:
        killed, refusals = dict(self._clones.commands.kills), self._clones.refusals
        return "".join([f"killed: {killed}; {len(refusals)} clones were refused", *refusals])

    def _check_restore(self, schema: RandomSchema, expected: Contents) -> None:
        wait_gtids_archived(self._source, self._node)
        self._drop_other_engines(schema, expected)
        try:
            backup = self._clones.back_up(self._source)
            wait_gtids_archived(self._source, self._node)
            self._clones.restore(self._copy, f"--backup={backup}")
        except AssertionError as error:
            raise Failure(str(error)) from error
        self._copy.sql(schema.copy_settings)  # it has restarted
        if found := _without_counters(self._copy_differences(read_contents(self._source))):
            raise _differing("the restored clone differs", found, schema)

    def _drop_other_engines(self, schema: RandomSchema, contents: Contents) -> None:
        """Check that a clone is refused while it would lack rows, and then drop those tables with their parts."""
        with RawSession(self._source, logged=True) as session:
            found = session.texts(
                "SELECT TABLE_SCHEMA, TABLE_NAME FROM information_schema.TABLES WHERE ENGINE <> 'InnoDB'"
            )
            tables = {name: database for database, name in found if database not in SYSTEM_SCHEMAS}
            if any(one.aspect is Aspect.ROWS and one.name in tables and rows for one, rows in contents.items()):
                backup = self._run([*backup_arguments(self._source), "--method=clone"])
                if backup.returncode != 1 or "InnoDB" not in backup.stderr:
                    raise Failure(f"a clone was not refused for {[*tables]}:\n{backup.stderr}")
            for name, database in tables.items():
                session.run(f"DROP TABLE {quote_name(database, name)}")
        for subject in [subject for subject in contents if subject.name in tables]:
            del contents[subject]
        schema.parts = {number: part for number, part in schema.parts.items() if tables.keys().isdisjoint(part.names)}


def _named(part: Part, named: list[str]) -> bool:
    """Return whether one of a part's objects is among the names that a command has printed."""
    ours = {str(ObjectName.of_table(part.database, name)) for name in part.names}
    ours |= {str(ObjectName.of_account(name, ACCOUNT_HOST)) for name in part.names}
    # The names of routines are printed in lower case.
    return not {*map(str.lower, ours)}.isdisjoint(map(str.lower, named))


def _without_counters(found: Mapping[Subject, str]) -> dict[Subject, str]:
    """Leave out the next values of AUTO_INCREMENT, which an INSERT moves even if it adds no row."""
    return {subject: text for subject, text in found.items() if subject.aspect is not Aspect.COUNTER}


def _differing(problem: str, found: Mapping[Subject, str], schema: RandomSchema) -> Failure:
    lines = [
        f"part {schema.part_of(subject.name)}, {subject.aspect} of {subject.name!r}: {text}"
        for subject, text in found.items()
    ]
    return Failure("\n".join([f"{problem}:", *lines]), (schema.part_of(subject.name) for subject in found))


def _run_seeds(args: argparse.Namespace, release: str, copy_release: str, method: str, log: Report) -> int:
    """Check the seeds on one release, and return how many of them failed."""
    failures = 0
    name = f"{release} to {copy_release}" if copy_release else release
    with temporary_pool("copies", lean=True) as pool, ExitStack() as stack:
        if method == "clone":
            store = ObjectStore(pool.directory / "store")
            stack.callback(store.stop)
            copies = CloneCopies(pool, store.start(), release, args.seed, args.without)
        else:
            copies = Copies(pool, release, copy_release, args.without)
        for seed in range(args.seed, args.seed + args.rounds):
            try:
                log(f"{name}, {method}, seed {seed}: {copies.check(seed, args.only)}")
            except Failure as error:
                failure = copies.shrink(seed, error) if args.shrink else error
                log("\n".join([f"{name}, {method}, seed {seed} FAILED: {failure}", *failure.__notes__]))
                failures += 1
        if isinstance(copies, CloneCopies):
            log(copies.summary())
    return failures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=10, help="the number of seeds for each release")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 20), help="the first seed")
    parser.add_argument("--release", action="append", choices=RELEASES, help="can be repeated; default: all")
    parser.add_argument("--copy-release", choices=[*RELEASES, "next"], help="default: the same one, and the next")
    parser.add_argument("--only", type=int, action="append", default=[], help="create only this part of the schema")
    parser.add_argument("--without", action="append", choices=TRAITS, default=[], help="leave this kind of data out")
    parser.add_argument("--shrink", action="store_true", help="look for the fewest parts that show a failure")
    parser.add_argument("--method", choices=("dump", "clone"), help="default: both")
    args, log = parser.parse_args(), progress_printer()
    signal.signal(signal.SIGINT, signal.default_int_handler)  # the commands of a background job would ignore it
    releases = args.release or list(RELEASES)
    runs = []
    if args.method != "clone":
        if args.copy_release != "next":
            runs += [(release, args.copy_release or "", "dump") for release in releases]
        if args.copy_release in (None, "next"):
            runs += [(release, NEXT_RELEASES[release], "dump") for release in releases if release in NEXT_RELEASES]
    if args.method != "dump" and not args.copy_release:
        runs += [(release, "", "clone") for release in releases if release in CLONE_RELEASES]
    if not runs:
        parser.error(
            f"clones need one of {', '.join(CLONE_RELEASES)}, and no --copy-release; "
            f"only {', '.join(NEXT_RELEASES)} have a next release"
        )
    failures = sum(_run_seeds(args, *run, log) for run in runs)
    log(f"{failures} of {args.rounds * len(runs)} seeds failed")
    sys.exit(1 if failures else 0)


if __name__ == "__main__":
    main()
