"""Servers are found in the cache or on PATH; otherwise the error says what to install."""

import sys
from pathlib import Path

import pytest

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers import conda, releases
from kingbus_node.demo.servers.__main__ import main
from kingbus_node.demo.servers.packages import PackageError
from kingbus_node.demo.servers.releases import RELEASES, ServerMissing, cache_directory, demo_release, ensure


@pytest.fixture
def no_apt(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Set up an empty cache and a PATH with one directory, and return that directory."""
    path = tmp_path / "bin"
    path.mkdir()
    monkeypatch.setenv("KINGBUS_CACHE", str(tmp_path / "cache"))
    monkeypatch.setenv("PATH", str(path))
    monkeypatch.setattr(releases, "_SERVER_FOLDERS", ())
    return path


def program(directory: Path, name: str, version: str) -> None:
    (directory / name).write_text(f"#!/bin/sh\necho '{name}  Ver {version} for Linux on x86_64'\n")
    (directory / name).chmod(0o755)


def test_cache_directory_follows_the_environment() -> None:
    assert cache_directory({"KINGBUS_CACHE": "/a"}) == Path("/a/servers")
    assert cache_directory({"XDG_CACHE_HOME": "/x"}) == Path("/x/kingbus/servers")
    assert cache_directory({}) == Path("~/.cache/kingbus/servers").expanduser()


def test_server_on_path_is_used_if_packages_are_unavailable(no_apt: Path) -> None:
    for name in ("mysqld", "mysqlbinlog", "mysqldump"):
        program(no_apt, name, "9.7.0")
    output: list[str] = []
    binaries = ensure("mysql-9.7", output.append)
    assert binaries.server == no_apt / "mysqld"
    assert binaries.version == "9.7.0"
    assert output == [f"mysql-9.7: using {no_apt}/mysqld from PATH, version 9.7.0"]


def test_a_server_on_path_of_the_other_flavor_is_refused(no_apt: Path) -> None:
    for name in ("mysqld", "mysqlbinlog", "mysqldump"):
        program(no_apt, name, "11.8.2-MariaDB")
    with pytest.raises(ServerMissing, match=r"expected mysql as .*mysqld, found version 11\.8\.2-MariaDB"):
        ensure("mysql-9.7")


def test_missing_server_error_says_what_to_install(no_apt: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert list(no_apt.iterdir()) == []
    assert main(["mariadb-11.8"]) == 1
    output = capsys.readouterr().err
    assert "mariadb-11.8 is not available on this machine" in output
    assert "Install mariadbd and mariadb-binlog, version 11.8, so that they are on PATH" in output


def test_missing_rattler_error_says_how_to_install_it(no_apt: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert list(no_apt.iterdir()) == []
    monkeypatch.setitem(sys.modules, "rattler", None)
    with pytest.raises(ServerMissing, match=r"py-rattler is needed .*: install the `demo` extra"):
        ensure("mysql-8.0")


def test_demo_runs_mysql_8_4_unless_it_cannot_be_downloaded(no_apt: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert list(no_apt.iterdir()) == []
    notes: list[str] = []
    assert demo_release(Flavor.MYSQL, notes.append) == "mysql-8.4"
    monkeypatch.setitem(sys.modules, "rattler", None)
    assert demo_release(Flavor.MARIADB, notes.append) == "mariadb-10.11"
    assert notes == []
    assert demo_release(Flavor.MYSQL, notes.append) == "mysql-9.7"
    assert len(notes) == 1

    (cache_directory() / "mysql-8.4").mkdir(parents=True)
    (cache_directory() / "mysql-8.4/complete").write_text(f"{releases._LAYOUT}\n8.4.2\n")
    assert demo_release(Flavor.MYSQL, notes.append) == "mysql-8.4"


def test_a_channel_that_lacks_a_package_leaves_nothing_behind(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(conda, "CHANNEL", tmp_path.as_uri())
    with pytest.raises(PackageError, match=r"could not get mysql-server ==8\.0\.33 from file:"):
        conda.unpack(["mysql-server ==8.0.33"], tmp_path / "root", lambda _: None)
    assert list(tmp_path.iterdir()) == []


def test_unknown_server_is_a_usage_error(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["oracle-7"]) == 2
    assert "expected one of " + ", ".join(RELEASES) in capsys.readouterr().err
