"""The MySQL and MariaDB releases that the demo and the tests can use, and where their programs are.

`ensure("mysql-8.4")` returns a release's programs. It downloads Debian or conda-forge packages into the cache if
needed, and falls back to PATH. `python -m kingbus_node.demo.servers [NAME...]` downloads them in advance.

The cache is `$KINGBUS_CACHE/servers`, by default `~/.cache/kingbus/servers`. Each release has a directory with `root/`
(the unpacked packages), `bin/` (wrapper scripts) and `complete`. That marker is written last, and a directory without
it is rebuilt. A lock file prevents concurrent builds.
"""

import fcntl
import os
import re
import shutil
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers import conda
from kingbus_node.demo.servers.packages import PackageError, Progress, unpack

# Increase this when the layout of a cached release changes, so that old directories are rebuilt.
_LAYOUT = "1"

# Usual locations of server programs that are not on a user's PATH.
_SERVER_FOLDERS = ("/usr/sbin", "/usr/local/sbin", "/usr/libexec")


@dataclass(frozen=True, slots=True)
class Release:
    """A server release, and the packages that contain it."""

    name: str
    flavor: Flavor
    series: str
    """The start of its version number, such as `10.11`."""
    suite: str
    """A Debian suite, or conda-forge."""
    packages: tuple[str, ...]
    """Packages to unpack with their dependencies."""
    bare: tuple[str, ...] = ()
    """Packages to unpack alone, because only their installation needs the dependencies."""

    @property
    def is_mysql_5(self) -> bool:
        """Whether this is MySQL before 8.0, which has fewer options and says MASTER and SLAVE."""
        return self.flavor is Flavor.MYSQL and self.series.startswith("5.")


RELEASES: Mapping[str, Release] = {
    release.name: release
    for release in (
        # Debian no longer ships these three.
        Release("mysql-5.7", Flavor.MYSQL, "5.7", conda.CHANNEL, ("mysql ==5.7.20",)),
        Release("mysql-8.0", Flavor.MYSQL, "8.0", conda.CHANNEL, ("mysql-server ==8.0.33", "mysql-client ==8.0.33")),
        Release("mysql-8.4", Flavor.MYSQL, "8.4", conda.CHANNEL, ("mysql-server ==8.4.2", "mysql-client ==8.4.2")),
        Release("mysql-9.7", Flavor.MYSQL, "9.7", "sid", ("mysql-server-core", "mysql-client-core")),
        Release(
            "mariadb-10.11", Flavor.MARIADB, "10.11", "bookworm",
            ("mariadb-server-core", "mariadb-client-core"), ("mariadb-server", "mariadb-client"),
        ),
        Release(
            "mariadb-11.8", Flavor.MARIADB, "11.8", "trixie",
            ("mariadb-server-core", "mariadb-client-core", "libmariadb3"), ("mariadb-server", "mariadb-client"),
        ),
    )
}  # fmt: skip

_PROGRAMS: Mapping[Flavor, tuple[str, ...]] = {
    Flavor.MYSQL: ("mysqld", "mysql", "mysqladmin", "mysqlbinlog", "mysqldump", "mysqlslap"),
    Flavor.MARIADB: ("mariadbd", "mariadb", "mariadb-admin", "mariadb-binlog", "mariadb-dump", "mariadb-slap"),
}


@dataclass(frozen=True, slots=True)
class ServerBinaries:
    """The paths of one release's server and client programs on this machine."""

    release: Release
    version: str
    """As the server prints it, such as `9.7.4-2` or `10.11.19-MariaDB-0+deb12u1`."""
    directory: Path
    """A directory for derived files, such as initialised data directories."""
    server: Path
    binlog: Path
    """mysqlbinlog or mariadb-binlog."""
    dump: Path
    """mysqldump or mariadb-dump."""
    bootstrap_sql: Path | None = None
    """For MariaDB, the directory with the SQL scripts that initialise a data directory."""

    @property
    def flavor(self) -> Flavor:
        return self.release.flavor


class ServerMissing(Exception):
    """A server that is neither installed nor downloadable. The message says what to install."""


def cache_directory(environ: Mapping[str, str] = os.environ) -> Path:
    """Return the directory of cached servers, which is outside any source tree."""
    if chosen := environ.get("KINGBUS_CACHE"):
        return Path(chosen).expanduser().resolve() / "servers"
    base = environ.get("XDG_CACHE_HOME") or "~/.cache"
    return Path(base).expanduser().resolve() / "kingbus" / "servers"


@contextmanager
def locked(path: Path) -> Iterator[None]:
    """Hold an exclusive lock on the file `path`, creating it if needed. Blocks until the lock is free."""
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("w") as handle:
        fcntl.flock(handle, fcntl.LOCK_EX)
        yield


def demo_release(flavor: Flavor, progress: Progress) -> str:
    """Return the name of the release that the demo runs. Reports a fallback to `progress`."""
    if flavor is Flavor.MARIADB:
        return "mariadb-10.11"
    if conda.can_unpack() or _is_complete(cache_directory() / "mysql-8.4"):
        return "mysql-8.4"
    # py-rattler takes 80 MB, so the `node` extra leaves it out.
    progress("using MySQL 9.7 from Debian; to download MySQL 8.4, install the `demo` extra")
    return "mysql-9.7"


def ensure(name: str, progress: Progress = lambda _text: None) -> ServerBinaries:
    """Return the programs of the release `name`: cached, downloaded, or else from PATH. Raises ServerMissing."""
    release = RELEASES[name]
    directory = cache_directory() / name
    with locked(directory.with_name(name + ".lock")):
        if not _is_complete(directory):
            try:
                _build(release, directory, progress)
            except PackageError as error:
                return _from_path(release, error, progress)
    return _describe(release, directory)


def _is_complete(directory: Path) -> bool:
    marker = directory / "complete"
    return marker.is_file() and marker.read_text().partition("\n")[0] == _LAYOUT


def _build(release: Release, directory: Path, progress: Progress) -> None:
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    root = directory / "root"
    scripts = directory / "bin"

    def report(text: str) -> None:
        progress(f"{release.name}: {text}")

    if release.suite == conda.CHANNEL:
        conda.unpack(release.packages, root, report)
        command = _conda_command
    else:
        unpack(release.suite, release.packages, release.bare, root, report)
        command = _debian_command
    scripts.mkdir()
    for program in _PROGRAMS[release.flavor]:
        _write_script(scripts / program, *command(root, program))
    if release.flavor is Flavor.MARIADB:
        _collect_client_plugins(root)
    version = _version(scripts / _PROGRAMS[release.flavor][0])
    if not version.startswith(release.series + "."):
        progress(f"{release.name}: {release.suite} now has {version}; using that")
    partial = directory / "complete.partial"
    partial.write_text(f"{_LAYOUT}\n{version}\n")
    partial.rename(directory / "complete")
    progress(f"{release.name}: version {version} is ready in {directory}")


def _find(root: Path, *patterns: str) -> Path | None:
    return next((path for pattern in patterns for path in sorted(root.glob(pattern)) if path.exists()), None)


def _conda_command(root: Path, name: str) -> tuple[str, str]:
    """Return the command that runs a conda-forge program, and the options that a server needs."""
    share = f"{root}/share/mysql"
    return f"{root}/bin/{name}", (
        # The 5.7 build does not find these directories by itself.
        f"--plugin-dir={root}/lib/plugin --lc-messages-dir={share} --character-sets-dir={share}/charsets"
        " --character-set-server=utf8mb4"  # MySQL's own default, not that of this build
    )


def _debian_command(root: Path, name: str) -> tuple[str, str]:
    """Return the command that runs a Debian program through the dynamic loader in `root`, and a server's options."""
    program = _find(root, f"usr/sbin/{name}", f"usr/bin/{name}")
    loader = _find(
        root, "usr/lib/*/ld-linux*.so.*", "lib/*/ld-linux*.so.*", "usr/lib*/ld-linux*.so.*", "lib*/ld-linux*.so.*"
    )
    if program is None or loader is None:
        raise PackageError(f"cannot find {name} or the dynamic loader in the unpacked packages: {root}")
    triplet = loader.parent.name
    libraries = [root / "usr/lib" / triplet, root / "lib" / triplet, root / "usr/lib/mysql/private"]
    path = ":".join(str(directory) for directory in libraries if directory.is_dir())
    share = f"{root}/usr/share/mysql"
    return f"{loader} --argv0 {program} --library-path {path} {program}", (
        f"--basedir={root}/usr --plugin-dir={root}/usr/lib/mysql/plugin"
        f" --lc-messages-dir={share} --character-sets-dir={share}/charsets"
    )


def _write_script(script: Path, program: str, server_options: str) -> None:
    """Write a shell script that runs an unpacked program. It uses exec, so its process id is the program's."""
    lines = ["#!/bin/sh"]
    fixed = ""
    if script.name in ("mysqld", "mariadbd"):
        # The server requires --no-defaults or --defaults-file to be the first option.
        lines += ['case "$1" in --no-defaults|--defaults-file=*) first=$1; shift;; *) first=--no-defaults;; esac']
        fixed = f' "$first" {server_options}'
    lines += [f'exec {program}{fixed} "$@"']
    script.write_text("\n".join(lines) + "\n")
    script.chmod(0o755)


def _collect_client_plugins(root: Path) -> None:
    """Put the client library's plugins (caching_sha2_password) where mariadbd's replication client looks."""
    target = root / "usr/lib/mysql/plugin"
    target.mkdir(parents=True, exist_ok=True)
    for plugin in root.glob("usr/lib/*/libmariadb3/plugin/*.so"):
        if not (target / plugin.name).exists():
            shutil.copy2(plugin, target / plugin.name)


def _version(server: Path) -> str:
    """Return the version that a server prints, as in `mysqld  Ver 9.7.4-2 for Linux on x86_64`."""
    try:
        done = subprocess.run(
            [server, "--version"], text=True, capture_output=True, timeout=60, check=False, stdin=subprocess.DEVNULL
        )
    except OSError as error:
        raise PackageError(f"cannot run {server}: {error}") from error
    match = re.search(r"Ver (\S+)", done.stdout)
    if done.returncode != 0 or match is None:
        raise PackageError(
            f"{server} --version failed with {done.returncode}: {(done.stderr or done.stdout).strip()[-1000:]}"
        )
    return match[1]


def _describe(release: Release, directory: Path) -> ServerBinaries:
    server, _, _, binlog, dump, _ = _PROGRAMS[release.flavor]
    scripts = directory / "bin"
    return ServerBinaries(
        release=release,
        version=(directory / "complete").read_text().split("\n")[1],
        directory=directory,
        server=scripts / server,
        binlog=scripts / binlog,
        dump=scripts / dump,
        bootstrap_sql=_bootstrap_sql(release, directory / "root" / "usr"),
    )


def _bootstrap_sql(release: Release, prefix: Path) -> Path | None:
    found = _find(prefix, "share/mysql/m*_system_tables.sql", "share/mariadb/m*_system_tables.sql")
    return found.parent if found and release.flavor is Flavor.MARIADB else None


def _from_path(release: Release, reason: PackageError, progress: Progress) -> ServerBinaries:
    """Find the programs on PATH. Any version of the right flavour is accepted."""
    search = os.pathsep.join([os.environ.get("PATH", os.defpath), *_SERVER_FOLDERS])
    programs = _PROGRAMS[release.flavor]
    found = {program: shutil.which(program, path=search) for program in programs}
    server = found[programs[0]]
    binlog = found[programs[3]]
    dump = found[programs[4]]
    advice = (
        f"Install {programs[0]} and {programs[3]}, version {release.series}, so that they are on PATH.\n"
        f"Downloading {release.name} failed: {reason}"
    )
    if not (server and binlog and dump):
        raise ServerMissing(f"{release.name} is not available on this machine.\n{advice}") from reason
    version = _version(Path(server))
    if (release.flavor is Flavor.MARIADB) != ("MariaDB" in version):
        raise ServerMissing(f"expected {release.flavor} as {server}, found version {version}.\n{advice}") from reason
    progress(f"{release.name}: using {server} from PATH, version {version}")
    directory = cache_directory() / f"{release.name}-from-path"
    directory.mkdir(parents=True, exist_ok=True)
    return ServerBinaries(
        release=release,
        version=version,
        directory=directory,
        server=Path(server),
        binlog=Path(binlog),
        dump=Path(dump),
        bootstrap_sql=_bootstrap_sql(release, Path(server).resolve().parent.parent),
    )
