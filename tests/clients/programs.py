"""Builds the client programs that read binlogs.

Go dependencies are pinned by go.sum, Java ones by pom.xml, and those of Node.js by package-lock.json. Each program is
built into ``$KINGBUS_CACHE/clients``, and rebuilt when its sources change.
"""

import json
import re
import sys
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from importlib.metadata import version
from pathlib import Path

from support.commands import run
from support.tools.builds import ensure_built

_HERE = Path(__file__).parent
_BUILD_SECONDS = 1800

ReaderSettings = Mapping[str, str | int | bool]
"""The input of a program: where to connect and what to read. See `reading`."""


@dataclass(frozen=True, slots=True)
class Program:
    """A program that reads a binlog, with its display name, version and command line."""

    name: str
    version: str
    command: tuple[str, ...]
    encode: Callable[[ReaderSettings], str]

    def __str__(self) -> str:
        return f"{self.name} {self.version}"


def python_mysql_replication() -> Program:
    """Return the reader that uses the installed python-mysql-replication."""
    command = (sys.executable, str(_HERE / "python" / "reader.py"))
    return Program("python-mysql-replication", version("mysql-replication"), command, _json)


def go_mysql(program: str) -> Program:
    """Return the reader that uses go-mysql's `syncer` (replication.BinlogSyncer) or `canal`."""
    directory = _ensure_built("go", _build_go)
    module = re.search(r"go-mysql (v\S+)", (_HERE / "go" / "go.mod").read_text())
    assert module is not None
    name = {"syncer": "go-mysql syncer", "canal": "go-mysql's canal package"}[program]
    return Program(
        name, module[1], (str(directory / "reader"),), lambda settings: _json({**settings, "program": program})
    )


def mysql_binlog_connector_java() -> Program:
    """Return the reader that uses osheroff/mysql-binlog-connector-java, as Maxwell does."""
    directory = _ensure_built("java/binlog", _build_java)
    found = _version_in_pom("binlog", r"<artifactId>mysql-binlog-connector-java</artifactId>\s*<version>([^<]+)<")
    return Program("mysql-binlog-connector-java", found, _java(directory, "kingbus.clients.BinlogReader"), _properties)


def debezium() -> Program:
    """Return the reader that uses Debezium's embedded engine with its MySQL connector."""
    directory = _ensure_built("java/debezium", _build_java)
    found = _version_in_pom("debezium", r"<debezium.version>([^<]+)<")
    return Program("Debezium MySQL connector", found, _java(directory, "kingbus.clients.DebeziumReader"), _properties)


def java_tool(project: str, main: str, version_property: str) -> tuple[tuple[str, ...], str]:
    """Build a Maven project; return the command that runs its class `main`, and a version from its pom.xml."""
    directory = _ensure_built(f"java/{project}", _build_java)
    return _java(directory, main), _version_in_pom(project, rf"<{version_property}.version>([^<]+)<")


def go_follower() -> tuple[tuple[str, ...], str]:
    """Return the command of go-mysql's program for `followers`, and the library's version."""
    directory = _ensure_built("go", _build_go)
    return (str(directory / "follow"),), go_mysql("syncer").version


def java_follower() -> tuple[tuple[str, ...], str]:
    """Return the command of mysql-binlog-connector-java's program for `followers`, and the library's version."""
    directory = _ensure_built("java/binlog", _build_java)
    return _java(directory, "kingbus.clients.BinlogFollower"), mysql_binlog_connector_java().version


def zongji_follower() -> tuple[tuple[str, ...], str]:
    """Return the command of ZongJi's program for `followers`, and the library's version."""
    directory = _ensure_built("node", _build_node)
    package = json.loads((directory / "package.json").read_text())
    return ("node", str(directory / "follower.js")), package["dependencies"]["zongji"]


def vitess_follower() -> tuple[tuple[str, ...], str]:
    """Return the command of Vitess's program for `followers`, and the version of its Go module."""
    directory = _ensure_built("vitess", _build_vitess)
    module = re.search(r"vitess.io/vitess (v\S+)", (directory / "go.mod").read_text())
    assert module is not None
    return (str(directory / "follow"),), module[1]


def _java(directory: Path, main: str) -> tuple[str, ...]:
    path = f"{directory}/target/classes:{directory}/target/dependency/*"
    options = (
        "-Xmx512m",
        "-XX:+UseSerialGC",
        "-XX:TieredStopAtLevel=1",
        "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
    )
    return ("java", *options, "-cp", path, main)


def _version_in_pom(project: str, pattern: str) -> str:
    found = re.search(pattern, (_HERE / "java" / project / "pom.xml").read_text())
    assert found is not None
    return found[1]


def _json(settings: ReaderSettings) -> str:
    return json.dumps(settings)


def _properties(settings: ReaderSettings) -> str:
    def shown(value: str | int | bool) -> str:
        return str(value).lower() if isinstance(value, bool) else str(value).replace("\\", "\\\\")

    return "".join(f"{key}={shown(value)}\n" for key, value in settings.items())


def _ensure_built(project: str, build: Callable[[Path], None]) -> Path:
    return ensure_built(_HERE / project, project.replace("/", "-"), build)


def _build_go(directory: Path) -> None:
    run("go", "build", "-trimpath", "-o", "reader", ".", cwd=directory, timeout=_BUILD_SECONDS)
    run("go", "build", "-trimpath", "-o", "follow", "./follower", cwd=directory, timeout=_BUILD_SECONDS)


def _build_vitess(directory: Path) -> None:
    unoptimized = ("-gcflags=all=-N -l", "-ldflags=-s -w")  # Vitess is large, and this builds faster
    run("go", "build", *unoptimized, "-o", "follow", ".", cwd=directory, timeout=_BUILD_SECONDS)


def _build_node(directory: Path) -> None:
    run("npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund", cwd=directory, timeout=_BUILD_SECONDS)


def _build_java(directory: Path) -> None:
    run("mvn", "-q", "-B", "package", cwd=directory, timeout=_BUILD_SECONDS)
